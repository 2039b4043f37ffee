"""What a call may take of the messages that wait: each is judged at this very moment, in their order.

Rules:
1. Behind a message that is held, what came later from the same sender with the same `when` waits, too.
2. What is over ends on the way.
3. What the work tree is to be looked at for first is named, and not taken. Once a look is at hand, what came in
   meanwhile unseen holds like any other.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

import msgspec

from fleettrio.core.inbound.drift_check import DriftChecks
from fleettrio.core.inbound.gate import End, Gate, Hold, NeedsDriftCheck
from fleettrio.core.model.actions import Action
from fleettrio.core.model.calls import CallRegistry, HookDeliveryCall, PullCall
from fleettrio.core.model.rows import InboxRow
from fleettrio.core.state.ledger import Ledger
from fleettrio.ids import Gid, Now

__all__ = ("FRAME_ROOM", "Selection", "Selector")

FRAME_ROOM = 700
"""Characters that the frame around a message takes, about."""


class Selection(msgspec.Struct):
    """What may be taken, what is to be looked at first, and the ends on the way."""

    rows: list[InboxRow]
    unseen: list[InboxRow]
    actions: list[Action]


class Selector:
    def __init__(self, ledger: Ledger, gate: Gate, drift_checks: DriftChecks, calls: CallRegistry) -> None:
        self._ledger = ledger
        self._gate = gate
        self._drift_checks = drift_checks
        self._calls = calls

    def among(
        self,
        waiting: Iterable[InboxRow],
        held: Callable[[InboxRow, Hold], None],
        now: Now,
        *,
        most: int | None = None,
        room: int | None = None,
        tasks: int | None = None,
    ) -> Selection:
        """At most `most` of `waiting`, in about `room` characters, but for the first. `held` is told what holds one.

        `tasks` limits the messages that want a reply and can wait for a later turn. Only `now` goes past it.
        """
        picked, behind = Selection([], [], []), set[tuple[Gid, str]]()
        for row in waiting:
            if len(picked.rows) + len(picked.unseen) == most:
                break
            if (row.sender, row.when) in behind:
                continue
            if room is not None and picked.rows and row.size + FRAME_ROOM > room:
                break
            if tasks is not None and row.when != "now" and sum(r.wants_reply for r in picked.rows) >= tasks:
                continue
            verdict, taken = self._gate.take(row, now)
            picked.actions += taken
            match verdict:
                case End(state, reason, detail):
                    picked.actions += self._ledger.finish_undelivered(row, now, state, reason, detail)
                case Hold() as hold:
                    held(row, hold)
                    if not hold.passes:
                        behind.add((row.sender, row.when))
                case NeedsDriftCheck():
                    picked.unseen.append(row)
                    if self._drift_checks.is_at_hand:
                        behind.add((row.sender, row.when))
                case None:
                    picked.rows.append(row)
                    room = None if room is None else room - row.size - FRAME_ROOM
        return picked

    def not_waiting(self, call: PullCall | HookDeliveryCall) -> list[Action]:
        """End a call that does not wait and has nothing, once nothing is being looked at for it."""
        is_over = not call.wait and self._calls.is_open(call.call) and not self._drift_checks.is_under_way(call.gid)
        return self._calls.nothing_there(call.call) if is_over else []
