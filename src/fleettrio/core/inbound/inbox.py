"""Manage incoming messages from arrival to their terminal status.

`Intake` records each message. Push entities then receive it through `PushDelivery`, or through `HookDelivery` if they
fetch it themselves. `PullDelivery` serves pull entities and calls that are waiting for a reply.

A row in a terminal state tolerates every event and never changes. No message is delivered after its `expiresAt`, by
this host's clock.
"""

from collections.abc import Callable, Iterable

import msgspec

from fleettrio.core.fleet.roster import Roster
from fleettrio.core.inbound.drift_check import DriftChecks
from fleettrio.core.inbound.gate import End, Gate
from fleettrio.core.inbound.hook_delivery import POLL, HookDelivery
from fleettrio.core.inbound.intake import Intake
from fleettrio.core.inbound.loop_guard import LoopGuard
from fleettrio.core.inbound.pull import PullDelivery
from fleettrio.core.inbound.push import PushDelivery
from fleettrio.core.inbound.selection import Selector
from fleettrio.core.model.actions import Action
from fleettrio.core.model.calls import CallRegistry, HookDeliveryCall, PullCall
from fleettrio.core.model.endings import SESSION_ENDED
from fleettrio.core.model.events import DriftChecked, MessagesUnreadable
from fleettrio.core.model.handlers import CoreCallbacks
from fleettrio.core.model.rows import ERASED, InboxRow, InboxState, Key
from fleettrio.core.model.timers import Timers, at_wall
from fleettrio.core.state.clock_guard import LEDGER_LOST, ClockGuard
from fleettrio.core.state.ledger import Ledger
from fleettrio.core.state.loader import RowLoader
from fleettrio.core.state.outbox import Outbox
from fleettrio.core.state.receipt_queue import ReceiptQueue
from fleettrio.ids import Gid, HostId, Now
from fleettrio.wire.envelope import CONTROL_KINDS, Kind

ALL_WHENS = frozenset({"idle", "turn", "now"})
CRASHED = "crashed"
POLL_MAX_CHARS = 2**31
"""Effectively unlimited: a poll is bounded by its message count, not by size."""


class Inbox:
    """Owns the inbound components and routes the events that concern more than one of them."""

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
        self.drift_checks = drift_checks = DriftChecks(roster)
        self.selector = selector = Selector(ledger, self.gate, drift_checks, calls)
        self.push_delivery = PushDelivery(
            ledger,
            self.gate,
            roster,
            timers,
            clock_guard,
            selector,
            loop_guard.on_delivered,
            serve_hooks=self._serve_hooks,
            has_hook_delivery=self._has_hook_delivery,
        )
        self.pull_delivery = PullDelivery(
            ledger, self.gate, drift_checks, calls, timers, selector, loop_guard.on_delivered
        )
        self.hook_delivery = HookDelivery(
            ledger,
            self.gate,
            roster,
            drift_checks,
            calls,
            timers,
            selector,
            self.push_delivery,
            loop_guard.on_delivered,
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
        """Injection outcomes that the store failed to record. They are written when it recovers."""
        self._crashed: dict[Gid, Key] = {}
        self._roster = roster
        self._receipts = receipts
        self._calls = calls
        self._timers = timers

    def _serve_hooks(self, gid: Gid, now: Now) -> list[Action]:
        return self.hook_delivery.serve_calls(gid, now)

    def _has_hook_delivery(self, gid: Gid) -> bool:
        return self.hook_delivery.has_in_flight(gid)

    @property
    def rows(self) -> dict[Key, InboxRow]:
        return self.ledger.rows

    def start(self, rows: Iterable[InboxRow], was_received: Callable[[InboxRow], bool], now: Now) -> list[Action]:
        """Restore the stored rows at start-up.

        Interrupted injections are never repeated; a restored store marks its queued messages as such. Unacknowledged
        offers are queued again. The open tasks in a restored store end.
        """
        actions: list[Action] = []
        for row in sorted(rows, key=lambda r: r.seq):
            if row.state is InboxState.INJECTING or (row.reason == CRASHED and not row.answer):
                self._crashed[row.gid] = row.key
            if row.state is InboxState.INJECTING and row.wants_reply and was_received(row):
                actions += self.ledger.finish(row, now, InboxState.INJECTED)
            elif row.state is InboxState.INJECTING:
                reason = LEDGER_LOST if row.reason == LEDGER_LOST else CRASHED
                actions += self.ledger.finish(row, now, InboxState.UNCONFIRMED, reason=reason)
            elif row.state is InboxState.OFFERED:
                actions += self.ledger.requeue(row, now, repeat=True)
            elif row.state is InboxState.WAITING:
                self.ledger.enqueue(row, now)
            if not row.notified and row.state is not InboxState.INJECTING:
                actions += self._receipts.enqueue(self.ledger.rows.get(row.key, row), now)
            if row.wants_reply and self.intake.predates_restore(row.arrived_at):
                task = self.ledger.get(row.key) or row
                if task.state in (InboxState.INJECTED, InboxState.UNCONFIRMED) and not task.answer:
                    actions += self.ledger.end_restored_task(task, now)
        for gid in list(self._roster.entities):
            actions += [*self.ledger.check_full(gid, now), *self.push_delivery.pump(gid, now)]
        return actions

    def take_crashed_write(self, gid: Gid) -> InboxRow | None:
        """Return, once, the message that was being written to an agent when a daemon died, if it is still in doubt."""
        row = self.ledger.get(self._crashed.pop(gid)) if gid in self._crashed else None
        return row if row and row.state is InboxState.UNCONFIRMED and row.reason == CRASHED else None

    # --- calls

    def pull(self, call: PullCall, now: Now) -> list[Action]:
        """Serve a pull call.

        A push agent receives only questions by pull delivery. Its other messages go through at-most-once hook delivery.
        """
        entity = self._roster.entities.get(call.gid)
        call.only_questions = entity is not None and entity.takes == "push"
        actions = self.pull_delivery.pull(call, now)
        if call.only_questions and self._calls.is_pulling(call.call):
            hook_call = HookDeliveryCall(
                call.call, call.session, call.gid, ALL_WHENS, POLL_MAX_CHARS, call.limit, POLL, call.sender, call.wait
            )
            actions += self.hook_delivery.begin(hook_call, now)
        return actions

    def confirm_by_reply(self, row: InboxRow, now: Now) -> list[Action]:
        """Treat a reply to `row` as proof of delivery, whichever path delivered it."""
        pulled = self.pull_delivery.confirm_by_reply(row, now)
        return [*pulled, *self.hook_delivery.confirm_by_reply(row, now), *self.push_delivery.confirm_by_reply(row, now)]

    def on_drift_checked(self, event: DriftChecked, now: Now) -> list[Action]:
        """Resume the calls that were waiting for a drift check."""
        with self.drift_checks.using(event):
            actions = [
                *self.hook_delivery.on_drift_checked(event.gid, now),
                *self.pull_delivery.on_drift_checked(event.gid, now),
            ]
        return [*actions, *self.ledger.check_full(event.gid, now)]

    def end_lease(self, cursor: int, now: Now) -> list[Action]:
        """Requeue an offer that the client did not acknowledge in time."""
        gids = self.pull_delivery.offer_recipients(cursor)
        return [*self.pull_delivery.on_lease_due(cursor, now), *self.pump_all(gids, now)]

    def session_gone(self, session: str, now: Now, *, hung_up: bool) -> list[Action]:
        """Requeue the messages offered to a disconnected client, and restart push delivery to their recipients."""
        gids = self.pull_delivery.session_recipients(session)
        return [*self.pull_delivery.session_gone(session, now, hung_up=hung_up), *self.pump_all(gids, now)]

    def pump_all(self, gids: Iterable[Gid], now: Now) -> list[Action]:
        return [action for gid in gids for action in self.push_delivery.pump(gid, now)]

    # --- expiry, cancellation and recovery

    def check_expiry(self, row: InboxRow, now: Now) -> End | None:
        """End an expired message. This is a delivery policy."""
        return End(InboxState.EXPIRED) if row.expires_at <= now.wall and self.ledger.has_expired(row, now) else None

    def expire(self, gid: Gid, now: Now) -> list[Action]:
        """Handle an inbox's expiry timer: finish the messages that have expired by the wall clock, then re-arm it."""
        queue, actions = self.ledger.queue(gid), list[Action]()
        for row in [row for row in queue if self.ledger.has_expired(row, now)]:
            actions += self.ledger.finish_undelivered(row, now, InboxState.EXPIRED)
        if later := [row.expires_at for row in queue if row.expires_at > now.wall]:
            self._timers.set(("expiry", gid), at_wall(min(later), now))
        return [*actions, *self.ledger.check_full(gid, now)]

    def recall(self, row: InboxRow, now: Now) -> tuple[InboxRow, list[Action]]:
        """Apply a recall from the sender's host, and return the resulting row and actions.

        Only a message that the recipient cannot have seen becomes `recalled`.
        """
        row = self.ledger.get(row.key) or row
        if row.kind in CONTROL_KINDS:
            return row, []  # already executing; only another control request can undo it
        is_overdue = row.expires_at <= now.wall and self._receipts.is_remote(row.from_host)
        if is_overdue and not self.ledger.has_expired(row, now):
            return row, []  # a sender's host recalls by itself what it takes for expired
        if row.state is InboxState.OFFERED:
            self.pull_delivery.withdraw(row)
            self.pull_delivery.recall_if_returned(row)
        if row.state is not InboxState.WAITING:
            return row, []
        state, reason = (InboxState.UNCONFIRMED, "offered") if row.repeat else (InboxState.RECALLED, "")
        actions = self.ledger.finish(row, now, state, reason=reason, send_receipt=False)
        after = msgspec.structs.replace(row, state=state, reason=reason, at=now.wall, notified=True)
        return after, [*actions, *self.ledger.check_full(row.gid, now)]

    def withdraw_deserted(self, row: InboxRow, now: Now) -> list[Action]:
        """End a task that a client fetched and did not acknowledge, if that client is still disconnected."""
        entity = self._roster.entities.get(row.gid)
        if not (entity and entity.disconnected and row.state is InboxState.WAITING and row.repeat):
            return []
        return [*self._end_deserted(row, now), *self.ledger.check_full(row.gid, now)]

    def _end_deserted(self, row: InboxRow, now: Now) -> list[Action]:
        detail = "its client fetched it, disconnected and did not return"
        return self.ledger.finish(row, now, InboxState.UNCONFIRMED, reason=SESSION_ENDED, detail=detail)

    def close(self, gid: Gid, reason: str, now: Now) -> list[Action]:
        """Finish all open messages of a permanently removed entity.

        Their receipts are sent immediately, so that they precede the announcement of the removal.
        """
        actions: list[Action] = []
        entity = self._roster.entities.get(gid)
        has_left = entity is not None and (entity.hung_up or entity.disconnected)
        for row in list(self.ledger.queue(gid)):
            if has_left and row.repeat and row.wants_reply and row.kind != Kind.ASK:
                actions += self._end_deserted(row, now)
            else:
                actions += self.ledger.finish_undelivered(row, now, InboxState.FAILED, reason)
        actions += self.hook_delivery.close(gid, now)
        actions += self.pull_delivery.finish_offered([row for row in self.rows.values() if row.gid == gid], now)
        self.ledger.drop_queue(gid)
        self.push_delivery.forget(gid)
        return [*actions, *self.pull_delivery.close(gid), *self._receipts.flush(now)]

    def revoke(self, host: HostId, now: Now, *, is_coordinator: bool = False, reason: str = "revoked") -> list[Action]:
        """Finish all queued and offered messages from a host whose key is no longer trusted.

        `is_coordinator` means that the coordinator's fleet file revoked the key, which affects only COORD messages.
        """
        rows = [row for row in self.rows.values() if (row.kind == Kind.COORD) is is_coordinator]
        revoked = [row for row in rows if row.from_host == host]
        actions = self.pull_delivery.finish_offered(revoked, now)
        for row in [row for row in revoked if row.state is InboxState.WAITING]:
            actions += self.ledger.finish_undelivered(row, now, InboxState.FAILED, reason)
        for gid in {row.gid for row in revoked}:
            actions += self.ledger.check_full(gid, now)
        return actions

    def on_unreadable(self, event: MessagesUnreadable, now: Now) -> list[Action]:
        """Fail the messages that are damaged in the store, end the erased ones, and continue with the next ones."""
        actions: list[Action] = []
        for row in filter(None, map(self.rows.get, event.keys)):
            self.pull_delivery.forget(row)
            end = self.gate.check(row, now)
            end = end if isinstance(end, End) and end.reason == ERASED else End(InboxState.FAILED, "damaged")
            actions += self.ledger.finish_undelivered(row, now, end.state, end.reason)
            actions += [*self.hook_delivery.drop(row, now), *self.ledger.check_full(row.gid, now)]
        return actions

    def undo(self, row: InboxRow, before: InboxRow | None, now: Now) -> None:
        """Roll `row` back to `before` after a failed store write, but keep any injection outcome to record later."""
        self.ledger.undo(row, before, now)
        if before is not None and before.state is row.state is InboxState.INJECTING:  # only its task had changed
            return
        self.push_delivery.undo(row, now)
        self.pull_delivery.undo(row, before, now)
        self.hook_delivery.undo(row)
        if before is not None and before.state is InboxState.INJECTING:
            self._unrecorded[row.key] = row

    def on_store_recovered(self, now: Now) -> list[Action]:
        """Record the injection outcomes that were kept while the store was failing, and restart delivery."""
        actions: list[Action] = []
        for key, result in self._unrecorded.items():
            row = self.rows.get(key)
            if row is None or row.state is not InboxState.INJECTING:
                continue
            if result.state is InboxState.WAITING:
                actions += self.ledger.requeue(row, now, repeat=row.repeat)
            else:
                actions += self.ledger.finish(
                    row, now, result.state, reason=result.reason, detail=result.detail, via=result.via
                )
        self._unrecorded.clear()
        for gid in list(self._roster.entities):  # a rollback may have filled or emptied an inbox
            actions += self.ledger.check_full(gid, now)
        return [*actions, *self.intake.on_store_recovered(now), *self.pump_all(list(self._roster.entities), now)]
