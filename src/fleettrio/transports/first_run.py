"""Read and answer a question that a program shows before its first prompt, as its harness description says.

A key is pressed only while the question is on the screen, and Enter only while the approving answer is selected.
"""

import re
import textwrap
from collections.abc import Awaitable, Callable

import trio

from fleettrio.transports.harness import Harness
from fleettrio.transports.keys import Keyboard, View
from fleettrio.transports.steering import SteeringError

_STEPS = 7
"""The limit on presses and redraws. A program may discard the keys that come while the question opens."""
_STEADY_S = 0.6
"""The debounce delay before a key press. Claude Code resets its selection soon after it opens a question."""
_REDRAW_S = 1.5
_POLL_S = 0.05


def question_on(view: View, harness: Harness) -> str:
    """Return the question without the marks of its selection, or "" if there is none that keys would reach."""
    return textwrap.dedent(re.sub(r"(?m)^( *)[❯›↑↓]", r"\1 ", _as_shown(view, harness)))


async def answer(keyboard: Keyboard, enter: Callable[[], Awaitable[bool]], harness: Harness, *, allow: bool) -> None:
    """Approve the question, or refuse it with Escape, which may end the program. Raises `SteeringError`."""
    if not (question := question_on(view := await keyboard.view(), harness)):
        raise SteeringError("no-request", "the question was answered in its terminal first")
    is_answered = False
    try:
        for _ in range(_STEPS):
            if later := await _changed(keyboard, view, harness, _STEADY_S):
                view = later
                continue
            if question_on(view, harness) != question:
                break
            is_selected = view.shows(harness.first_run_yes)
            is_answered = is_selected or not allow
            await (enter() if allow and is_selected else keyboard.send_key("Down" if allow else "Escape"))
            view = await _changed(keyboard, view, harness, _REDRAW_S) or view
    except SteeringError:  # the program has exited
        if allow or not is_answered:
            raise
        return
    if not is_answered or question_on(view, harness) == question:
        raise SteeringError("not-decidable", "its client did not take the answer")


def _as_shown(view: View, harness: Harness) -> str:
    found = harness.first_run.search(view.text.rstrip()) if harness.first_run and not view.obstacle else None
    return found[0] if found else ""


async def _changed(keyboard: Keyboard, view: View, harness: Harness, limit_s: float) -> View | None:
    """Wait for the question or its selection to change. The rest of the screen may be animated."""
    deadline = trio.current_time() + limit_s
    while trio.current_time() < deadline:
        await trio.sleep(_POLL_S)
        if _as_shown(later := await keyboard.view(), harness) != _as_shown(view, harness):
            return later
    return None
