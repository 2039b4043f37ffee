"""A question before the first prompt gets the intended answer, and no key reaches the next screen."""

import math

import pytest
import trio

from fleettrio.transports.base import AgentState
from fleettrio.transports.first_run import answer
from fleettrio.transports.harness import load_harness
from fleettrio.transports.keys import View
from fleettrio.transports.steering import SteeringError

OPENING_S = 0.15


class Question:
    """Like Claude Code 2.1.358, it animates its logo, and ignores answers and resets its selection while it opens."""

    def __init__(self, lag_s, *, is_preselected=True, hint=""):
        self.lag_s = lag_s
        self.is_preselected = is_preselected
        """In 2.1.359, no answer is selected until an arrow key is pressed."""
        self.hint = hint
        """In 2.1.361, the footer ends with the arrow keys."""
        self.keys = []
        self.open_at = trio.current_time() + OPENING_S

    def replay(self, until):
        """Return whether the approving answer is selected, and the answers that have arrived."""
        is_yes = False
        answers = []
        for at, key in sorted([*self.keys, (self.open_at, "reset")]):
            if at > until:
                break
            if key in ("Down", "reset"):
                is_yes = key == "Down" and not is_yes
            elif at > self.open_at:
                answers.append(key == "Enter" and is_yes)
        return is_yes, answers

    async def view(self):
        is_yes, answers = self.replay(trio.current_time())
        no, yes = " ❯" if is_yes else "❯ " if self.is_preselected else "↑↓"
        text = f" Trust this folder?\n {no} No, exit\n {yes} Yes, I trust this folder\n"
        text += f" {'↑/↓ to choose' if no == '↑' else 'enter to confirm'} · esc to cancel{self.hint}"
        return View(AgentState.BLOCKED, None, f"logo {trio.current_time()}\n{'' if answers else text}")

    async def send_key(self, key="Enter"):
        self.keys.append((trio.current_time() + self.lag_s, key))
        return True


@pytest.mark.parametrize("lag_s", [0.01, 0.08, 0.3, 1.8])
@pytest.mark.parametrize("allow", [True, False])
async def test_question_is_answered_once(autojump_clock, lag_s, allow):
    for is_preselected, hint in (True, ""), (False, ""), (True, " · ↑/↓ to choose"):
        question = Question(lag_s, is_preselected=is_preselected, hint=hint)
        await answer(question, question.send_key, load_harness("claude"), allow=allow)
        assert question.replay(math.inf)[1] == [allow]


@pytest.mark.parametrize("allow", [True, False])
async def test_client_that_takes_no_keys_is_reported(autojump_clock, allow):
    question = Question(math.inf)
    with pytest.raises(SteeringError) as raised:
        await answer(question, question.send_key, load_harness("claude"), allow=allow)
    assert raised.value.reason == "not-decidable"
