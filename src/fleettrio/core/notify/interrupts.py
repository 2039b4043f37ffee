"""Warn the sender of a task that someone else has interrupted, so that it does not wait for a reply in vain.

The warning is a message from the gateway, which wakes an idle agent. There is none if a call of the sender was waiting
for the task, since that call returns the outcome.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from fleettrio.core.fleet.roster import Roster
from fleettrio.core.model.actions import Action, RecordSent, StoreAction
from fleettrio.core.model.depth import HopContext
from fleettrio.core.model.handlers import TimerHandlers
from fleettrio.core.model.rows import Answer, SentRow
from fleettrio.core.model.timers import Timers
from fleettrio.core.notify.operator import reported_keys
from fleettrio.core.tasks.states import END_DETAILS
from fleettrio.ids import Gid, Now, TraceId, short_id

__all__ = ("InterruptWarnings",)

_TIMER = "interrupted"


class InterruptWarnings:
    """Watches for sent tasks that end with an interrupt."""

    def __init__(
        self,
        roster: Roster,
        timers: Timers,
        *,
        is_own_interrupt: Callable[[SentRow, Now], bool],
        warn: Callable[[Gid, str, str, HopContext, Now], list[Action]],
    ) -> None:
        self._roster = roster
        self._timers = timers
        self._is_own_interrupt = is_own_interrupt
        self._warn = warn
        self.timer_handlers: TimerHandlers = {_TIMER: self._on_due}

    def observe(self, records: Sequence[StoreAction], effects: Sequence[Action], now: Now) -> None:
        """Schedule the warnings that a batch of actions calls for. They are sent in a batch of their own."""
        for action in records:
            if type(action) is RecordSent and action.row.answer is Answer.ENDED and _is_new_interrupt(action):
                row = action.row
                if row.key not in reported_keys(effects) and not self._is_own_interrupt(row, now):
                    recipient = self._roster.address(row.gid, row.to_host)
                    self._timers.set((_TIMER, row.sender, row.msg_id, recipient, row.trace_id), now.mono)

    def _on_due(self, name: tuple[str, ...], now: Now) -> list[Action]:
        sender, msg_id, recipient, trace_id = name
        text = f"{recipient} was interrupted while working on your task {short_id(msg_id)}; do not expect a reply"
        return self._warn(Gid(sender), " ".join((_TIMER, *name)), text, HopContext(1, TraceId(trace_id)), now)


def _is_new_interrupt(action: RecordSent) -> bool:
    row, before = action.row, action.before
    return (
        row.detail == END_DETAILS["interrupt"]
        and not row.answered_by
        and (before is None or before.answer is not Answer.ENDED)
    )
