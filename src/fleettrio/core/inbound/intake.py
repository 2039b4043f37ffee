"""Record incoming messages, start their delivery and report those that stay queued.

Invariants:
1. A message is committed before it is acknowledged to the broker. From then on the store is the source of truth.
2. The messages of a batch are recorded one by one (`receive`), then each inbox is served once (`end_batch`).
3. A message that predates this store is not injected, because it may have been injected already (`ledger-lost`).
"""

from collections import deque
from collections.abc import Callable, Iterable, Sequence

import msgspec

from fleettrio.core.fleet.roster import Roster
from fleettrio.core.inbound.control_summary import summarise_request
from fleettrio.core.inbound.gate import End, Gate, Hold, is_barred, is_withheld
from fleettrio.core.inbound.loop_guard import LoopGuard
from fleettrio.core.inbound.pull import FETCHING_S, PullDelivery
from fleettrio.core.inbound.push import PushDelivery
from fleettrio.core.inbound.tombstones import SupersedeHandler
from fleettrio.core.model.actions import Action, AppendJournal, RecordInbox, StoreMessage
from fleettrio.core.model.calls import CallRegistry
from fleettrio.core.model.rows import Answer, InboxRow, InboxState, Key, SentRow
from fleettrio.core.model.timers import Timers
from fleettrio.core.state.clock_guard import LEDGER_LOST, ClockGuard
from fleettrio.core.state.ledger import Ledger
from fleettrio.core.state.loader import RowLoader
from fleettrio.core.state.outbox import Outbox
from fleettrio.core.state.outcomes import RECIPIENT_GONE, REPLY_FAILED
from fleettrio.core.state.receipt_queue import ReceiptQueue
from fleettrio.ids import Gid, HostId, Leaf, Now, Seconds, WallMs
from fleettrio.wire.causal import read_causal
from fleettrio.wire.envelope import FRESH, Envelope, Kind
from fleettrio.wire.signing import VerifiedEnvelope

DEFAULT_PRIORITY = 4
MAX_RECENT_REPLIES = 512
_UNDELIVERED = (InboxState.FAILED, InboxState.EXPIRED, InboxState.RECALLED, InboxState.SUPERSEDED)


class Intake:
    """Turns verified messages into ledger rows and queues them for delivery."""

    def __init__(
        self,
        ledger: Ledger,
        gate: Gate,
        roster: Roster,
        receipts: ReceiptQueue,
        calls: CallRegistry,
        timers: Timers,
        clock_guard: ClockGuard,
        loop_guard: LoopGuard,
        push_delivery: PushDelivery,
        pull_delivery: PullDelivery,
        loader: RowLoader,
        outbox: Outbox,
        *,
        seq: int,
    ) -> None:
        self._ledger = ledger
        self._gate = gate
        self._roster = roster
        self._receipts = receipts
        self._calls = calls
        self._timers = timers
        self._clock_guard = clock_guard
        self._loop_guard = loop_guard
        self._push_delivery = push_delivery
        self._pull_delivery = pull_delivery
        self._supersedes = SupersedeHandler(ledger, pull_delivery, receipts, loader)
        self._loader = loader
        self._outbox = outbox
        self._seq = seq
        self._batch: dict[Gid, list[Key]] = {}
        """Messages received in the current batch, by recipient."""
        self._recent_replies = deque[InboxRow](maxlen=MAX_RECENT_REPLIES)

    def receive(
        self,
        message: VerifiedEnvelope,
        gid: Gid,
        now: Now,
        sender: Gid | None = None,
        *,
        subject: str = "",
        is_published: bool = False,
    ) -> list[Action]:
        """Store and queue a verified message for `gid`.

        Delivery starts in `end_batch`, except that a reply goes immediately to a call that is waiting for it. Pass
        `sender` if this host knows the sender by a different gid from the one in the header.
        """
        entity = self._roster.entities[gid]
        is_push = entity.takes == "push"
        row, guard_actions = self._loop_guard.on_received(
            self._row_for(
                message, gid, now, skip_receipt=is_push, sender=sender, subject=subject, is_published=is_published
            ),
            message.envelope,
            message.body,
            now,
        )
        commit = StoreMessage(row, message.header, message.body, message.sig, message.proof)
        if is_push and row.repeat:
            lost = self._ledger.finish(row, now, InboxState.UNCONFIRMED, reason=LEDGER_LOST)
            return [commit, *guard_actions, *lost, *self._mark_answered(row, now)]
        actions: list[Action] = [commit, *guard_actions]
        if message.envelope.causal is not None and not row.has_causal:
            detail = "the `causal` field is malformed; delivering without a drift check"
            actions.append(AppendJournal("causal", row.msg_id, gid, row.trace_id, row.from_host, "malformed", detail))
        if row.supersedes is not None:
            actions += self._supersedes.supersede(row.supersedes, row, now)
        self._ledger.enqueue(row, now)
        self._batch.setdefault(gid, []).append(row.key)
        if row.re and row.kind == Kind.REPLY and self._may_answer(row, now):
            # Offer the reply before marking the original answered, which would end the waiting call.
            wait = self._calls.answer_wait(gid, row.re, row.sender)
            actions += self._pull_delivery.offer_replies(wait, [row], now) if wait else []
            actions += self._mark_answered(row, now)
        elif row.re and is_barred(decision := self._gate.check(row, now)):
            actions += self.reply_failed(row, decision.reason, now)
        return actions

    def end_batch(self, now: Now) -> list[Action]:
        """Start delivering the current batch, once per inbox, and send receipts for messages that stay queued."""
        batch, self._batch = self._batch, {}
        actions: list[Action] = []
        for gid, keys in batch.items():
            entity = self._roster.entities.get(gid)
            is_push = entity is not None and entity.takes == "push"
            for pull in [] if is_push else self._calls.pulls_of(gid):
                actions += self._pull_delivery.pull(pull, now)
            actions += self._push_delivery.pump(gid, now)
            for key in keys:
                row = self._ledger.rows.get(key)
                if row is not None and row.state is InboxState.WAITING:
                    actions += self._report_queued(row, now, is_push=is_push)
            actions += self._ledger.check_full(gid, now)
        self._push_delivery.end_batch()
        return actions

    def _report_queued(self, row: InboxRow, now: Now, *, is_push: bool) -> list[Action]:
        """Finish a message that was not delivered on arrival if the gate ends it, or else send a `held` receipt.

        The receipt is skipped or delayed if the message is about to be fetched or injected.
        """
        gid, decision = row.gid, self._gate.check(row, now)
        if isinstance(decision, End):
            return self._ledger.finish_undelivered(row, now, decision.state, decision.reason, decision.detail)
        is_held = row.held != "" if is_push else isinstance(decision, Hold)
        if not is_held:
            if is_push or self._calls.pull_for(gid, row.sender) is not None:
                return []
            if self._receipts.is_remote(row.from_host) and self._pull_delivery.is_fetching(gid, now):
                self._timers.set_if_unset(("held", gid), Seconds(now.mono + FETCHING_S))
                return []
        return self._receipts.enqueue(row, now)

    def report_held(self, gid: Gid, now: Now) -> list[Action]:
        """Send the delayed `held` receipts for messages that the client did not fetch after all."""
        return [
            action for row in self._ledger.queue(gid) if not row.notified for action in self._receipts.enqueue(row, now)
        ]

    def release(self, gids: Iterable[Gid], now: Now) -> list[Action]:
        """Restart delivery to `gids` after a hold was lifted. Pending calls are served first."""
        actions: list[Action] = []
        for gid in gids:
            released = [
                row for row in self._ledger.queue(gid) if row.kind == Kind.REPLY and not self._is_held(row, now)
            ]
            for wait in self._calls.answer_waits_of(gid):
                actions += self._pull_delivery.offer_queued_replies(wait, now)
            for pull in self._calls.pulls_of(gid):
                actions += self._pull_delivery.pull(pull, now)
            actions += self._push_delivery.pump(gid, now)
            actions += [action for row in released for action in self._mark_answered(row, now)]
        return actions

    def _mark_answered(self, reply: InboxRow, now: Now) -> list[Action]:
        """Mark the sent message that `reply` refers to as answered. An explicit reply overrides an automatic one."""

        def mark(row: SentRow, now: Now) -> list[Action]:
            if row.answered_by and (row.answer is not Answer.AUTO or reply.auto):
                return []
            return self._outbox.answered(row, reply.msg_id, now, auto=reply.auto)

        self._recent_replies.append(reply)
        return self._with_original(reply, mark, now)

    def mark_stored(self, replies: Iterable[InboxRow], now: Now) -> list[Action]:
        """Mark the requests that stored replies answer. If one had to be loaded, its own commit may have been lost."""
        rows = [self._ledger.get(reply.key) or reply for reply in replies]
        free = (row for row in rows if row.state is not InboxState.WAITING or not self._is_held(row, now))
        return [action for row in free if row.state not in _UNDELIVERED for action in self._mark_answered(row, now)]

    def on_store_recovered(self, now: Now) -> list[Action]:
        replies = [reply for reply in self._recent_replies if self._ledger.get(reply.key)]
        self._recent_replies.clear()
        return self.mark_stored(replies, now)

    def reply_failed(self, reply: InboxRow, reason: str, now: Now) -> list[Action]:
        """End the waits for a reply that has arrived but cannot be delivered."""

        def give_up(row: SentRow, now: Now) -> list[Action]:
            return [] if row.answered_by else self._outbox.end_request(row, REPLY_FAILED, reason, now)

        return self._with_original(reply, give_up, now)

    def _with_original(self, reply: InboxRow, apply: Callable[[SentRow, Now], list[Action]], now: Now) -> list[Action]:
        """Call `apply` with the sent message that `reply` answers, if it is a reply and there is one."""
        re = reply.re
        if reply.kind != Kind.REPLY or re is None:
            return []

        def then(_: Sequence[InboxRow | None], sent: Sequence[SentRow | None], now: Now) -> list[Action]:
            return apply(sent[0], now) if sent[0] is not None and sent[0].sender == reply.gid else []

        return self._loader.look_up((), ((re, reply.sender),), then, now)

    def requester_of(self, reply: Envelope) -> Gid | None:
        """Return the local entity that awaits `reply` as the first one to its request. That passes a full inbox."""
        if reply.kind != Kind.REPLY or reply.re is None:
            return None
        key = reply.re, reply.sender
        if (request := self._outbox.get(key)) is None:
            gid = self._outbox.requests.sender_of(reply.host, key)
        else:
            gid = request.sender if request.wants_reply and not request.answered_by else None
        entity = self._roster.entities.get(gid) if gid else None
        return (
            gid
            if entity and entity.status != "stopping" and key not in self._ledger.queue(entity.gid).replies
            else None
        )

    def why_no_reply(self, gid: Gid, delivered_at: WallMs) -> str:
        """Return why a local entity will not answer a message that it got at `delivered_at`, or "" if it may."""
        if self.predates_restore(delivered_at):
            return LEDGER_LOST
        return "" if gid in self._roster.entities else RECIPIENT_GONE

    def predates_restore(self, at: WallMs) -> bool:
        """Return whether a time that this host recorded is from before its store was restored."""
        return at < self._clock_guard.store_created_at

    def _is_held(self, row: InboxRow, now: Now) -> bool:
        return is_withheld(self._gate.check(row, now))

    def _may_answer(self, reply: InboxRow, now: Now) -> bool:
        decision = self._gate.check(reply, now)
        return decision is None or not (isinstance(decision, End) or is_withheld(decision))

    def predates_store(self, ts: int, host: HostId, *, is_published: bool = False) -> bool:
        """Return whether a message sent at `ts` predates this store and so may have been delivered already.

        For the creation time, `ts` is corrected for the clock offset of `host`. Local messages are written straight to
        this store, so one qualifies only if it `is_published`: the broker returns a broadcast to its sender's host too.
        """
        if not (is_published or self._receipts.is_remote(host)):
            return False
        peer, guard = self._roster.peers.get(host), self._clock_guard
        return ts <= guard.received_until or ts - (peer.offset_ms if peer else 0) < guard.store_created_at

    def end_possibly_injected(self, gid: Gid, now: Now) -> list[Action]:
        """Finish the queued messages that predate the store, because their recipient has changed to push delivery."""
        created_at = self._clock_guard.store_created_at
        rows = [row for queue in self._ledger.queue(gid).queues() for row in queue if row.repeat]
        actions: list[Action] = []
        for row in rows:
            is_broadcast = row.kind == Kind.BROADCAST
            if row.arrived_at < created_at or self.predates_store(row.ts, row.from_host, is_published=is_broadcast):
                actions += self._ledger.finish(row, now, InboxState.UNCONFIRMED, reason=LEDGER_LOST)
        return [*actions, *self._ledger.check_full(gid, now)]

    def record_rejection(self, message: VerifiedEnvelope, gid: Gid, reason: str, now: Now) -> list[Action]:
        """Record that an inbox rejected a local message, so that the broker's copy is dropped as a duplicate."""
        row = self._row_for(message, gid, now, skip_receipt=True)
        row = msgspec.structs.replace(row, state=InboxState.FAILED, reason=reason)
        self._ledger.recent.put((row.msg_id, gid), row)
        return [RecordInbox(row)]

    def apply_tombstone(
        self, message: VerifiedEnvelope, gid: Gid, tombstone: InboxRow, now: Now
    ) -> list[Action] | None:
        """Apply a tombstone to the message that has now arrived. Return None if the tombstone does not match it."""
        return self._supersedes.apply_tombstone(self.control_row(message, gid, now), tombstone, now)

    def control_row(self, message: VerifiedEnvelope, gid: Gid, now: Now) -> InboxRow:
        """Build the ledger row for a control request addressed to this gateway."""
        about = summarise_request(message.envelope.kind, message.body, self._roster)
        return msgspec.structs.replace(self._row_for(message, gid, now, skip_receipt=True), about=about)

    def _row_for(
        self,
        message: VerifiedEnvelope,
        gid: Gid,
        now: Now,
        *,
        skip_receipt: bool,
        sender: Gid | None = None,
        subject: str = "",
        is_published: bool = False,
    ) -> InboxRow:
        """Build the ledger row for `message`. Set `skip_receipt` if its initial state needs no receipt."""
        envelope = message.envelope
        self._seq += 1
        fresh = envelope.when == FRESH
        return InboxRow(
            msg_id=envelope.msg_id,
            gid=gid,
            leaf=Leaf(message.leaf),
            state=InboxState.WAITING,
            kind=envelope.kind,
            sender=sender or envelope.sender,
            from_host=envelope.host,
            trace_id=envelope.trace_id,
            ts=envelope.ts,
            expires_at=envelope.expires_at,
            arrived_at=now.wall,
            at=now.wall,
            seq=self._seq,
            size=len(message.body),
            re=envelope.re,
            when="idle" if fresh else envelope.when or "idle",
            priority=DEFAULT_PRIORITY if envelope.priority is None else envelope.priority,
            intent=envelope.intent or "directive",
            wants_reply=envelope.expects_reply,
            auto=bool(envelope.auto),
            depth=envelope.depth or 0,
            repeat=self.predates_store(envelope.ts, envelope.host, is_published=is_published),
            notified=skip_receipt or not self._receipts.is_remote(envelope.host),
            to=envelope.spawn_id or ("" if envelope.to == gid else envelope.to),
            turn_id=envelope.turn_id or "",
            has_causal=read_causal(envelope.causal) is not None,
            on_stale=envelope.on_stale or "",
            supersedes=envelope.supersedes,
            claim=envelope.claim or "",
            files=envelope.files or b"",
            subject=subject,
            fresh=fresh,
        )
