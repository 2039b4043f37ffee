"""The recipient's side: from arrival to the one word that is told about a message.

Rules:
1. What comes is taken in (`intake`). What becomes of it is the affair of a lane: `forward` for push entities, and
   `handouts` where they take it themselves; `offers` for pull entities and for what a waiting call waits for.
2. A final row answers every event and never changes. Nothing is delivered after `expiresAt`, by this host's clock.
"""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from fleettrio.core.fleet.roster import Roster
from fleettrio.core.inbound.drift_check import DriftChecks
from fleettrio.core.inbound.gate import Gate
from fleettrio.core.inbound.hook_delivery import POLL, HookDelivery
from fleettrio.core.inbound.intake import Intake
from fleettrio.core.inbound.loop_guard import LoopGuard
from fleettrio.core.inbound.pull import PullDelivery
from fleettrio.core.inbound.push import PushDelivery
from fleettrio.core.inbound.selection import Selector
from fleettrio.core.model.actions import Action
from fleettrio.core.model.calls import CallRegistry, HookDeliveryCall, PullCall
from fleettrio.core.model.events import DriftChecked
from fleettrio.core.model.handlers import CoreCallbacks
from fleettrio.core.model.rows import InboxRow, InboxState, Key
from fleettrio.core.model.timers import Timers, at_wall
from fleettrio.core.state.clock_guard import ClockGuard
from fleettrio.core.state.ledger import Ledger
from fleettrio.core.state.loader import RowLoader
from fleettrio.core.state.outbox import Outbox
from fleettrio.core.state.receipt_queue import ReceiptQueue
from fleettrio.ids import Gid, HostId, Now
from fleettrio.wire.envelope import CONTROL_KINDS, Kind

__all__ = ("ALL_WHENS", "Inbox")

ALL_WHENS = frozenset({"idle", "turn", "now"})
POLL_ROOM = 2**31
"""A poll is bounded by the number of messages."""


class Inbox:
    def __init__(
        self,
        ledger: Ledger,
        roster: Roster,
        receipts: ReceiptQueue,
        calls: CallRegistry,
        timers: Timers,
        clock_guard: ClockGuard,
        loop_guard: LoopGuard,
        loader: RowLoader,
        outbox: Outbox,
        *,
        seq: int,
        gate: Gate,
        callbacks: CoreCallbacks,
    ) -> None:
        self.ledger = ledger
        self.gate = gate
        self.drift_checks = looks = DriftChecks(roster)
        self.push_delivery = PushDelivery(
            ledger,
            self.gate,
            roster,
            timers,
            clock_guard,
            loop_guard.landed,
            serve_hooks=self._serve_hooks,
            has_hook_delivery=self._has_hook_delivery,
        )
        self.selector = picks = Selector(ledger, self.gate, looks, calls)
        self.pull_delivery = PullDelivery(ledger, self.gate, looks, calls, timers, picks, loop_guard.landed)
        self.hook_delivery = HookDelivery(
            ledger,
            self.gate,
            roster,
            looks,
            calls,
            timers,
            picks,
            self.push_delivery,
            loop_guard.landed,
            self.pull_delivery.next_cursor,
            callbacks=callbacks,
        )
        self.loop_guard = loop_guard
        self.intake = Intake(
            ledger,
            self.gate,
            roster,
            receipts,
            calls,
            timers,
            clock_guard,
            loop_guard,
            self.push_delivery,
            self.pull_delivery,
            loader,
            outbox,
            seq=seq,
        )
        self._unrecorded: dict[Key, InboxRow] = {}
        """What came of writes whose result the store could not take."""
        self._roster = roster
        self._receipts = receipts
        self._calls = calls
        self._timers = timers

    def _serve_hooks(self, gid: Gid, now: Now) -> list[Action]:
        return self.hook_delivery.give_all(gid, now)

    def _has_hook_delivery(self, gid: Gid) -> bool:
        return self.hook_delivery.is_on_its_way(gid)

    @property
    def rows(self) -> dict[Key, InboxRow]:
        return self.ledger.rows

    def start(self, rows: Iterable[InboxRow], now: Now) -> list[Action]:
        """Take over what the store holds: half-typed messages are never typed again, offers are made again."""
        actions: list[Action] = []
        for row in sorted(rows, key=lambda r: r.seq):
            if row.state is InboxState.INJECTING:
                actions += self.ledger.finish(row, now, InboxState.UNCONFIRMED, reason="crashed")
            elif row.state is InboxState.OFFERED:
                actions += self.ledger.back_to_waiting(row, now, repeat=True)
            elif row.state is InboxState.WAITING:
                self.ledger.wait(row, now)
            if not row.notified and row.state is not InboxState.INJECTING:
                actions += self._receipts.owe(self.ledger.rows.get(row.key, row), now)
        for gid in list(self._roster.entities):
            actions += [*self.ledger.check_full(gid, now), *self.push_delivery.pump(gid, now)]
        return actions

    # --- calls

    def pull(self, call: PullCall, now: Now) -> list[Action]:
        """A client fetches. An agent that messages are pushed into is offered questions, and takes the rest."""
        entity = self._roster.entities.get(call.gid)
        call.only_questions = entity is not None and entity.takes == "push"
        actions = self.pull_delivery.pull(call, now)
        if call.only_questions and self._calls.is_pulling(call.call):
            handout = HookDeliveryCall(
                call.call, call.session, call.gid, ALL_WHENS, POLL_ROOM, call.limit, POLL, call.sender, call.wait
            )
            actions += self.hook_delivery.begin(handout, now)
        return actions

    def seen_answered(self, row: InboxRow, now: Now) -> list[Action]:
        """The agent answered a message: it has it, however it came to it."""
        pulled = self.pull_delivery.answered(row, now)
        return [*pulled, *self.hook_delivery.answered(row, now), *self.push_delivery.seen_answered(row, now)]

    def looked(self, event: DriftChecked, now: Now) -> list[Action]:
        """The calls that waited for a look at the work tree go on."""
        with self.drift_checks.using(event):
            actions = [*self.hook_delivery.looked(event.gid, now), *self.pull_delivery.looked(event.gid, now)]
        return [*actions, *self.ledger.check_full(event.gid, now)]

    def lease_over(self, cursor: int, now: Now) -> list[Action]:
        """An offer was not confirmed in time."""
        gids = self.pull_delivery.gids_in(cursor)
        return [*self.pull_delivery.lease_over(cursor, now), *self.pump_all(gids, now)]

    def session_gone(self, session: str, now: Now) -> list[Action]:
        """A client's connection died: what it was offered waits again, for its agent too."""
        gids = self.pull_delivery.gids_of(session)
        return [*self.pull_delivery.session_gone(session, now), *self.pump_all(gids, now)]

    def pump_all(self, gids: Iterable[Gid], now: Now) -> list[Action]:
        return [action for gid in gids for action in self.push_delivery.pump(gid, now)]

    # --- ends

    def expired(self, gid: Gid, now: Now) -> list[Action]:
        """The timer of the earliest `expiresAt` of an inbox went off; the wall clock decides."""
        lane, actions = self.ledger.lane(gid), list[Action]()
        for row in [row for row in lane if row.expires_at <= now.wall]:
            actions += self.ledger.finish_undelivered(row, now, InboxState.EXPIRED)
        if lane.count:
            self._timers.set(("expiry", gid), at_wall(min(row.expires_at for row in lane), now))
        return [*actions, *self.ledger.check_full(gid, now)]

    def recall(self, row: InboxRow, now: Now) -> tuple[InboxRow, list[Action]]:
        """Its sender's host calls it back: only what was never shown to anybody can be `recalled`."""
        row = self.ledger.get(row.key) or row
        if row.kind in CONTROL_KINDS:
            return row, []  # being done; another request undoes it
        if row.state is InboxState.OFFERED:
            self.pull_delivery.end_with_lease(row)
        if row.state is not InboxState.WAITING:
            return row, []
        state, reason = (InboxState.UNCONFIRMED, "offered") if row.repeat else (InboxState.RECALLED, "")
        actions = self.ledger.finish(row, now, state, reason=reason, tell=False)
        after = msgspec.structs.replace(row, state=state, reason=reason, at=now.wall, notified=True)
        return after, [*actions, *self.ledger.check_full(row.gid, now)]

    def close(self, gid: Gid, reason: str, now: Now) -> list[Action]:
        """The entity is gone for good: what waits for it ends. That is told before anything is said of the agent."""
        actions: list[Action] = []
        for row in list(self.ledger.lane(gid)):
            actions += self.ledger.finish_undelivered(row, now, InboxState.FAILED, reason)
        actions += self.hook_delivery.close(gid, now)
        actions += self.pull_delivery.end([row for row in self.rows.values() if row.gid == gid], now)
        self.ledger.forget_lane(gid)
        self.push_delivery.forget(gid)
        self.pull_delivery.forget_client(gid)
        return [*actions, *self._receipts.tell(now)]

    def revoke(self, host: HostId, now: Now, *, is_coordinator: bool = False) -> list[Action]:
        """The key of `host` is no longer trusted (by the coordinator): nothing of it that still waits is delivered."""
        rows = [row for row in self.rows.values() if (row.kind == Kind.COORD) is is_coordinator]
        theirs = [row for row in rows if row.from_host == host]
        actions = self.pull_delivery.end(theirs, now)
        for row in [row for row in theirs if row.state is InboxState.WAITING]:
            actions += self.ledger.finish_undelivered(row, now, InboxState.FAILED, "revoked")
        for gid in {row.gid for row in theirs}:
            actions += self.ledger.check_full(gid, now)
        return actions

    def undo(self, row: InboxRow, before: InboxRow | None, now: Now) -> None:
        """The store could not record `row`: it is what it was. What came of a write is remembered all the same."""
        self.ledger.undo(row, before, now)
        self.push_delivery.interrupted(row, now)
        self.pull_delivery.undo(row, before, now)
        self.hook_delivery.undo(row)
        if before is not None and before.state is InboxState.INJECTING:
            self._unrecorded[row.key] = row

    def recovered(self, now: Now) -> list[Action]:
        """The store takes writes again: what came of the writes meanwhile is recorded, and deliveries go on."""
        actions: list[Action] = []
        for key, result in self._unrecorded.items():
            row = self.rows.get(key)
            if row is None or row.state is not InboxState.INJECTING:
                continue
            if result.state is InboxState.WAITING:
                actions += self.ledger.back_to_waiting(row, now, repeat=row.repeat)
            else:
                actions += self.ledger.finish(
                    row, now, result.state, reason=result.reason, detail=result.detail, via=result.via
                )
        self._unrecorded.clear()
        return [*actions, *self.pump_all(list(self._roster.entities), now)]
