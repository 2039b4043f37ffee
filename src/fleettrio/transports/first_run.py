"""Read and answer a question that a program shows before its first prompt, as its harness description says.

A key is pressed only while the question is on the screen, and Enter only while the approving answer is selected.
"""

from __future__ import annotations

import re
import textwrap
from collections.abc import Awaitable, Callable

import trio

from fleettrio.transports.harness import Harness
from fleettrio.transports.keys import Keyboard, View
from fleettrio.transports.steering import SteeringError

__all__ = ("answer", "question_on")

_KEYS = 6
"""The limit on presses. A program may discard those that come while the question opens."""
_REDRAW_S, _POLL_S = 1.5, 0.05


def question_on(view: View, harness: Harness) -> str:
    """Return the question without the mark of the selected answer, or "" if there is none that keys would reach."""
    found = harness.first_run.search(view.text.rstrip()) if harness.first_run and not view.obstacle else None
    return textwrap.dedent(re.sub(r"(?m)^( *)[❯›]", r"\1 ", found[0])) if found else ""


async def answer(keyboard: Keyboard, enter: Callable[[], Awaitable[bool]], harness: Harness, *, allow: bool) -> None:
    """Approve the question, or refuse it with Escape, which may end the program. Raises `SteeringError`."""
    if not (question := question_on(view := await keyboard.view(), harness)):
        raise SteeringError("no-request", "the question was answered in its terminal first")
    for _ in range(_KEYS):
        is_selected, before = view.shows(harness.first_run_yes), view.text
        await (enter() if allow and is_selected else keyboard.send_key("Down" if allow else "Escape"))
        deadline = trio.current_time() + _REDRAW_S
        try:
            while (view := await keyboard.view()).text == before and trio.current_time() < deadline:  # noqa: ASYNC110
                await trio.sleep(_POLL_S)
        except SteeringError:  # the program has exited
            if allow:
                raise
            return
        if question_on(view, harness) != question:
            if is_selected or not allow:
                return
            break
    raise SteeringError("not-decidable", "its client did not take the answer")
