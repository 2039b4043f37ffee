"""Tell remote senders why their messages are still queued.

Rules:
1. A receipt is sent when a message's reason changes, including when it no longer has one. An agent that is working,
   blocked or away needs none, because its presence shows that.
2. An inbox is checked 0.5 s after a delivery attempt, so a message that is delivered promptly causes no extra receipt.
3. The reasons are not stored. A sender that restarts asks for them again with QUERY.
"""

from collections.abc import Callable

import msgspec

from fleettrio.core.fleet.roster import Roster
from fleettrio.core.inbound.gate import Hold
from fleettrio.core.inbound.inbox import Inbox
from fleettrio.core.inbound.push import HOLD_TIMER
from fleettrio.core.model.actions import Action
from fleettrio.core.model.handlers import TimerHandlers
from fleettrio.core.model.rows import CALL, InboxRow, InboxState, Key
from fleettrio.core.model.timers import Timers, at_wall
from fleettrio.core.state.receipt_queue import ReceiptQueue
from fleettrio.ids import Gid, Now, WallMs
from fleettrio.wire.envelope import Kind

NOT_READY = "not-ready"
"""Reason code: the message cannot be delivered yet, for the reason given in its detail."""
STEADY_MS = 1_000
"""How long an agent must have been unready for the same reason. Short delays between messages are normal."""


class HoldReports:
    """Explains queued messages, in receipts and in answers to QUERY."""

    def __init__(
        self,
        roster: Roster,
        inbox: Inbox,
        receipts: ReceiptQueue,
        timers: Timers,
        *,
        hold_reason: Callable[[InboxRow], str],
    ) -> None:
        self._roster = roster
        self._inbox = inbox
        self._hold_reason = hold_reason
        self._receipts = receipts
        self._timers = timers
        self._reported: dict[Gid, dict[Key, tuple[str, str]]] = {}
        """The last reason and detail sent for each message, where they differ from those stored in its row."""
        self.timer_handlers: TimerHandlers = {HOLD_TIMER: lambda name, now: self._report(Gid(name[0]), now)}

    def explained(self, row: InboxRow, now: Now) -> InboxRow:
        """Return `row` with `held` and `detail` set to why it is queued. The caller must report it to the sender."""
        if row.state is not InboxState.WAITING or row.gid not in self._roster.entities:
            return row
        reason = self.reason(row, now)
        if reason != (row.held, row.detail):
            self._reported.setdefault(row.gid, {})[row.key] = reason
        return msgspec.structs.replace(row, held=reason[0], detail=reason[1])

    def _report(self, gid: Gid, now: Now) -> list[Action]:
        reported, actions = self._reported.pop(gid, {}), list[Action]()
        for row in self._inbox.ledger.queue(gid) if gid in self._roster.entities else ():
            if self._receipts.is_remote(row.from_host) and row.when != CALL and row.kind != Kind.COORD:
                explained = self.explained(row, now)
                if (explained.held, explained.detail) != reported.get(row.key, (row.held, row.detail)):
                    actions += self._receipts.enqueue(explained, now)
        why, since = self._inbox.push_delivery.wait_reason(gid)
        if why and 0 <= now.wall - since < STEADY_MS:
            self._timers.set_if_unset((HOLD_TIMER, gid), at_wall(WallMs(since + STEADY_MS), now))
        return actions

    def reason(self, row: InboxRow, now: Now) -> tuple[str, str]:
        """Return the reason code and detail of a queued message's hold. The code is empty if it has none."""
        if held := self._hold_reason(row):
            return held, row.detail if held == row.held else ""
        if isinstance(decision := self._inbox.gate.check(row, now), Hold):
            return NOT_READY, decision.reason
        why, since = self._inbox.push_delivery.wait_reason(row.gid)
        if not (why and since and now.wall - since >= STEADY_MS):
            return "", row.detail
        # Otherwise the status that the roster announces explains the delay.
        is_news = self._roster.entities[row.gid].status == "idle" or self._inbox.push_delivery.problem(row.gid)
        return (NOT_READY, why) if is_news else ("", row.detail)
