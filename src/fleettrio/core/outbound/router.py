"""Route each outgoing message to a local inbox, a broker or the bridge.

Invariants:
1. A local recipient receives the message directly, without a broker. For any other recipient, the message is published
   with the recipient's gid as routing key, on the link that `core.fleet.links` selects.
2. If no route is available, the message is recorded as failed immediately, unless it is durable
   (`core.outbound.backlog`). So is one for a full local inbox, unless it is the reply to an open request.
3. An idempotency key is recorded in the same transaction as its messages.
"""

import msgspec

from fleettrio.core.fleet.links import Links
from fleettrio.core.fleet.roster import Roster, Target
from fleettrio.core.inbound.inbox import Inbox
from fleettrio.core.inbound.loop_guard import LoopGuard
from fleettrio.core.model.actions import Action, Publish, RecordKey, RecordSent
from fleettrio.core.model.calls import CallRegistry, SendCall
from fleettrio.core.model.envelopes import GatewayIdentity, sent_row
from fleettrio.core.model.rows import Key, SentRow, SentState, Source
from fleettrio.core.outbound.backlog import Backlog
from fleettrio.core.outbound.idempotency import IdempotencyKeys
from fleettrio.core.state.outbox import Outbox
from fleettrio.ids import Gid, HostId, Now
from fleettrio.wire.envelope import Envelope, encode_envelope
from fleettrio.wire.signing import VerifiedEnvelope


class Router:
    """Creates the outbox rows of outgoing messages and dispatches them."""

    def __init__(
        self,
        me: GatewayIdentity,
        roster: Roster,
        links: Links,
        inbox: Inbox,
        outbox: Outbox,
        calls: CallRegistry,
        loop_guard: LoopGuard,
        keys: IdempotencyKeys,
        backlog: Backlog,
    ) -> None:
        self._me = me
        self._roster = roster
        self._links = links
        self._inbox = inbox
        self._outbox = outbox
        self._calls = calls
        self._loop_guard = loop_guard
        self._keys = keys
        self._backlog = backlog

    def dispatch(
        self,
        call: int,
        messages: list[tuple[Target, Envelope]],
        body: bytes,
        keyed: RecordKey | None,
        now: Now,
        *,
        is_durable: bool = False,
        stores: bool = False,
    ) -> list[Action]:
        """Send each envelope to its target.

        `call` resolves once every message has a publish result. The idempotency key in `keyed` covers all of them.
        With `stores`, the actions store each message, which the publisher otherwise does in a later transaction.
        """
        actions: list[Action] = []
        rows: dict[Key, SentRow] = {}
        is_single = len(messages) == 1
        for target, unstamped in messages:
            envelope = self._loop_guard.stamp(unstamped, target.host, body, now)
            row = sent_row(envelope, encode_envelope(envelope), body, target.gid, target.host)
            if stores and row.to_host != self._me.host:
                row, more = self._backlog.add(row, body, now)
            else:
                row, more = self._route(row, envelope, body, keyed if is_single else None, now, is_durable=is_durable)
            if keyed and not is_single and row.state is SentState.ACCEPTED:
                more = [RecordSent(row), *more]  # store the key and all its rows in one transaction
            rows[row.key] = row
            actions += more
        if keyed:
            self._keys.remember(keyed, rows)
            if not any(isinstance(action, Publish) and action.key_record for action in actions):
                actions.insert(0, keyed)
        latest = {key: self._outbox.get(key) or row for key, row in rows.items()}
        self._calls.add_send(SendCall(call, latest))
        return actions

    def release(
        self, unsent: SentRow, target: Target, envelope: Envelope, body: bytes, now: Now, *, is_durable: bool
    ) -> list[Action]:
        """Send a message that has waited on this host for its time, a pool member or a spawn.

        Its row moves to `target`, and the calls that wait for it follow.
        """
        envelope = self._loop_guard.stamp(envelope, target.host, body, now)
        row = sent_row(envelope, encode_envelope(envelope), body, target.gid, target.host)
        if unsent.pool:
            state = SentState.CONFIRMED if target.host == self._me.host else SentState.ACCEPTED
            row = msgspec.structs.replace(row, state=state, pool=unsent.pool, ts=unsent.ts, handoffs=unsent.handoffs)
        moved = self._outbox.move(unsent, row, now, body=body if unsent.state is SentState.SCHEDULED else b"")
        if is_durable and self._backlog.covers(row):  # stored at once, since no caller would learn of a crash
            sent, actions = self._backlog.add(row, body, now)
        else:
            sent, actions = self._route(row, envelope, body, None, now, is_durable=False)
        if sent.state is SentState.FAILED:
            actions = self._outbox.end_queued(row, SentState.FAILED, now, sent.reason, sent.detail)
        return [*moved, *actions]

    def send_answer(self, envelope: Envelope, host: HostId, body: bytes, now: Now) -> list[Action]:
        """Send an automatic reply. No client would retry it, so it is stored at once, even for a full inbox."""
        envelope = self._loop_guard.stamp(envelope, host, body, now)
        row = sent_row(envelope, encode_envelope(envelope), body, Gid(envelope.to), host)
        if host == self._me.host:
            return self._queue_locally(row, envelope, row.header, body, now)[1]
        if barrier := self._links.barrier(host, row.kind):
            self._outbox.accept(row, now)
            return [RecordSent(row, body=body), *self._outbox.fail(row.key, *barrier, now)]
        return self._backlog.add(row, body, now)[1]

    def _route(
        self, row: SentRow, envelope: Envelope, body: bytes, keyed: RecordKey | None, now: Now, *, is_durable: bool
    ) -> tuple[SentRow, list[Action]]:
        is_kept = is_durable and self._backlog.covers(row)
        if row.to_host == self._me.host:
            routed = self.deliver_locally(row, envelope, row.header, body, now)
        elif (is_kept and self._backlog.must_wait(row)) or (row.re and self._backlog.meets_full_inbox(row)):
            routed = self._backlog.add(row, body, now)
        else:
            if is_kept:
                self._backlog.watch(row.key, body)
            routed = self.publish(row, envelope, body, keyed, now)
        if routed[0].state is SentState.FAILED:
            self._loop_guard.not_sent(row.key)
        return routed

    def publish(
        self, row: SentRow, envelope: Envelope, body: bytes, keyed: RecordKey | None, now: Now
    ) -> tuple[SentRow, list[Action]]:
        """Publish the message, or record it as failed if its broker is unavailable."""
        link = self._links.link_for(row.to_host, row.kind)
        if unavailable := link.send_error():
            return _failed(row, body, unavailable[0], now, unavailable[1])
        self._outbox.accept(row, now)
        publish = link.publish_sent((row,), envelope, body, keyed)
        return row, [publish]

    def deliver_locally(
        self, row: SentRow, envelope: Envelope, header: bytes, body: bytes, now: Now
    ) -> tuple[SentRow, list[Action]]:
        """Queue the message in a local inbox, or record it as failed if the inbox is full or its agent is stopping."""
        if self._inbox.ledger.is_full(row.gid) and self._inbox.intake.requester_of(envelope) != row.gid:
            return _failed(row, body, "inbox-full", now)
        if self._roster.entities[row.gid].status == "stopping":
            return _failed(row, body, "recipient-gone", now)
        return self._queue_locally(row, envelope, header, body, now)

    def _queue_locally(
        self, row: SentRow, envelope: Envelope, header: bytes, body: bytes, now: Now
    ) -> tuple[SentRow, list[Action]]:
        confirmed = msgspec.structs.replace(row, state=SentState.CONFIRMED)
        self._outbox.accept(confirmed, now)
        arrived = self._inbox.intake.receive(VerifiedEnvelope.of_neighbour(envelope, header, body), row.gid, now)
        return confirmed, [RecordSent(confirmed), *arrived]


def _failed(row: SentRow, body: bytes, reason: str, now: Now, detail: str = "") -> tuple[SentRow, list[Action]]:
    """Record a message as failed without sending it."""
    changes = {"reason": reason, "detail": detail, "said_by": Source.OWN, "at": now.wall}
    failed = msgspec.structs.replace(row, state=SentState.FAILED, **changes)
    return failed, [RecordSent(failed, body=body)]
