"""Interrupt a program in a terminal with the keys that its harness description names.

    wait for the turn to show → press the key (again if asked to confirm) → wait for the end → tidy up

Invariants:

1. The key is pressed only while the turn is current, the screen shows work or a dialog, and keys reach the agent.
   If the agent is known to be blocked, any screen without a composer counts as a dialog.
2. A key without effect is repeated only after `RETRY_S`, since programs open a menu or exit on a quick double press.
   Another press is needed if the first one closed a menu, or refused a tool without ending the turn.
3. Text is removed from the composer only if the composer was empty before the key, and the text is a fleet message or
   a paste: the interrupted prompt, which the program has put back.
4. Two presses are sent at once only after separate ones have failed, and never over a draft, which they would delete
   if the turn had just ended.
"""

import re
from collections.abc import Callable
from typing import Protocol

import msgspec
import trio

from fleettrio.panes.terminal import DOUBLE_ESCAPE
from fleettrio.transports.base import AgentState
from fleettrio.transports.harness import Harness
from fleettrio.transports.nonces import carries_frame
from fleettrio.transports.steering import SteeringError

START_S = 3.0
"""Timeout for a turn to show on the screen."""
RETRY_S = 2.5
ATTEMPTS = 3
REDRAW_S = 1.0
"""Timeout for a program to draw the effect of a key."""
RESTORE_S = 3.0
"""Timeout for a program to restore the prompt, after it has recorded the end of the turn."""
SETTLE_S = 0.3
"""Minimum time for which a screen must look idle. It can do so briefly between two steps of a turn."""
POLL_S = 0.05
MAX_CLEAR_PRESSES = 20

_BUSY = (AgentState.WORKING, AgentState.BLOCKED)


class View(msgspec.Struct, frozen=True):
    """An agent's screen. `obstacle` says why keys would not reach the agent, and is empty if they would."""

    state: AgentState
    draft: str | None
    text: str
    obstacle: str = ""

    def shows(self, pattern: re.Pattern[str] | None) -> bool:
        return pattern is not None and pattern.search(self.text) is not None


class Keyboard(Protocol):
    """The screen and keys of one agent."""

    async def view(self) -> View:
        """Read the screen. Raises `SteeringError` if the agent is gone."""

    async def send_key(self, key: str) -> bool:
        """Press `Escape` or a control key such as `C-c`, and return whether it was pressed."""

    async def send_command(self, command: str) -> None:
        """Submit one of the program's own commands through its empty composer."""


class KeyInterrupter:
    """Ends one turn of `harness`. See `Interruptible.interrupt` for `is_running`."""

    def __init__(
        self, keyboard: Keyboard, harness: Harness, is_running: Callable[[], bool], *, is_blocked: bool = False
    ) -> None:
        self._is_blocked = is_blocked
        self._keyboard = keyboard
        self._harness = harness
        self._is_running = is_running
        self._was_empty = False
        """Whether the composer was empty before the first key."""

    async def run(self) -> None:
        """Return once the turn has ended. Raises `SteeringError`, and whatever the keyboard raises."""
        harness = self._harness
        if not harness.interrupt_key:
            raise SteeringError("not-interruptible", f"the description of harness {harness.name} has no interrupt_key")
        first = await self._watch(START_S, lambda view: bool(view.obstacle) or self._is_busy(view) or self._ended())
        if self._ended() or (first.state is AgentState.IDLE and not self._is_busy(first)):
            raise SteeringError("turn-over", "the turn has already ended")
        view, self._was_empty = first, first.draft == ""
        for attempt in range(ATTEMPTS):
            is_double = attempt > 0 and harness.double_escape and view.state is AgentState.WORKING and view.draft == ""
            view = await self._attempt(view, DOUBLE_ESCAPE if is_double else harness.interrupt_key)
            if self._has_ended(view):
                await self._tidy_up(first)
                return
        raise SteeringError("not-interrupted", f"the agent is still working after {harness.interrupt_key} was pressed")

    async def _attempt(self, before: View, key: str) -> View:
        """Press the key, and return the screen once the turn has ended or `RETRY_S` have passed."""
        confirm = self._harness.interrupt_confirm
        await self._press(before, key)
        view = await self._watch(
            RETRY_S, lambda view: self._has_ended(view) or (view.shows(confirm) and not before.shows(confirm))
        )
        if view.shows(confirm) and not self._has_ended(view):
            await self._press(view, self._harness.interrupt_key)
            view = await self._watch(RETRY_S, self._has_ended)
        return view if self._ended() else await self._watch(SETTLE_S, lambda _: self._ended())

    async def _press(self, view: View, key: str) -> None:
        why = view.obstacle or ("" if self._is_busy(view) else "its screen shows neither work nor a known dialog")
        if why or not await self._keyboard.send_key(key):
            raise SteeringError(
                "not-interrupted", f"no key was sent to the agent: {why or 'its pane accepts no input'}"
            )

    async def _tidy_up(self, before: View) -> None:
        """Remove the interrupted prompt from the composer, and end a command that the program has left running."""
        harness = self._harness
        may_restore = bool(harness.clear_key) and self._was_empty
        view = await self._watch(RESTORE_S if may_restore else REDRAW_S, lambda view: view.state not in _BUSY)
        if may_restore:
            view = await self._watch(SETTLE_S, lambda view: bool(view.draft))
            if self._is_restored(view):
                view = await self._clear(view)
        is_free = view.draft == "" and view.state is not AgentState.BLOCKED and not view.obstacle
        if harness.stop_command and before.shows(harness.command_running) and is_free:
            await self._keyboard.send_command(harness.stop_command)

    async def _clear(self, view: View) -> View:
        """Empty the composer. One press may remove only one line, but a second `C-c` would end the program."""
        for _ in range(1 if self._harness.clear_key == "C-c" else MAX_CLEAR_PRESSES):
            if not view.draft or view.obstacle or not await self._keyboard.send_key(self._harness.clear_key):
                break
            view = await self._await_edit(view)
        return view

    async def _await_edit(self, before: View) -> View:
        return await self._watch(SETTLE_S, lambda view: view.draft != before.draft)

    def _is_busy(self, view: View) -> bool:
        if self._is_blocked and view.state is AgentState.UNKNOWN:
            return True
        return view.state in _BUSY or (self._harness.draft_hides_busy and bool(view.draft) and not self._was_empty)

    def _ended(self) -> bool:
        return not self._is_running()

    def _has_ended(self, view: View) -> bool:
        return self._ended() or (view.state is AgentState.IDLE and not self._is_busy(view))

    def _is_restored(self, view: View) -> bool:
        """Return whether the composer holds the interrupted prompt."""
        draft, pasted = view.draft, self._harness.pasted
        if not draft or view.state in _BUSY:
            return False
        text = "\n".join(line.lstrip(self._harness.draft_ornament) for line in draft.split("\n"))
        return carries_frame(text) or (pasted is not None and pasted.match(draft) is not None)

    async def _watch(self, limit_s: float, test: Callable[[View], bool]) -> View:
        """Return the first view that passes `test`, or the latest one after `limit_s`."""
        deadline = trio.current_time() + limit_s
        while not test(view := await self._keyboard.view()) and trio.current_time() < deadline:  # noqa: ASYNC110
            await trio.sleep(POLL_S)
        return view
