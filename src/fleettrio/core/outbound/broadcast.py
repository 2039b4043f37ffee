"""Send broadcasts: one publish to `broadcast.all` or `broadcast.<group>`, with an outbox row per known member.

    parent row:  accepted ──► written ──► done | outcome-unknown | failed
    member rows: the same states as any other message

Invariants:
1. Membership is taken from this host's roster at send time. A broadcast to an empty group is still published, because
   there may be unknown members. A member that sends a receipt later gets a row then (`late`), provided that the roster
   places it on the host that signed the receipt.
2. The parent row (`is_head`) represents the message itself. It exists even without members and becomes `done` when the
   publish completes.
3. Local members receive the message directly, even when the broker is down, and the broker's copies are dropped as
   duplicates. A member with a full inbox gets a failed ledger row, so that its copy is dropped too. The sender receives
   no copy.
4. One publish result applies to all remote rows. A nack is partial: one inbox was full, but the others have the
   message. No row fails; the members' hosts are queried, and a retry sends identical bytes.
5. A worker may not broadcast. Each receiving host decides whether the sending host may (the `broadcast` grant).
6. Each bridged host gets one parcel, which it delivers to its own members. That result applies only to their rows.
"""

import msgspec

from fleettrio.core.fleet.link import ForSent
from fleettrio.core.fleet.links import Links
from fleettrio.core.fleet.roster import HOST_OUTDATED, Roster, Target
from fleettrio.core.inbound.inbox import Inbox
from fleettrio.core.model.actions import Action, Fail, RecordSent, with_body
from fleettrio.core.model.calls import AWAITING_CONFIRM, CallRegistry, SendCall, not_attached
from fleettrio.core.model.delegates import WORKER_ROLES
from fleettrio.core.model.envelopes import GatewayIdentity, message, sent_row
from fleettrio.core.model.handlers import Handlers
from fleettrio.core.model.requests import BroadcastRequested, BroadcastRetryRequested
from fleettrio.core.model.rows import Entity, Key, SentRow, SentState, Source
from fleettrio.core.model.topology import ALL_GROUP, broadcast_key
from fleettrio.core.outbound.send import Sender, not_resent
from fleettrio.core.state.outbox import PARTLY, Outbox, failed_attempt_changes, may_have_copy
from fleettrio.core.state.outcomes import is_refusal
from fleettrio.errors import EXPIRED, FAILED, USAGE
from fleettrio.ids import HostId, Now
from fleettrio.wire.envelope import (
    Envelope,
    Kind,
    decode_envelope,
    default_lifetime_ms,
    encode_envelope,
    longest_lifetime_ms,
)
from fleettrio.wire.gids import is_name
from fleettrio.wire.kinds import format_duration_ms
from fleettrio.wire.signing import VerifiedEnvelope

_RETRYABLE_STATES = AWAITING_CONFIRM | {SentState.OUTCOME_UNKNOWN, SentState.UNKNOWN}


class Broadcasts:
    """Handles requests to send or retry a broadcast."""

    def __init__(
        self,
        me: GatewayIdentity,
        roster: Roster,
        links: Links,
        inbox: Inbox,
        outbox: Outbox,
        outbound: Sender,
        calls: CallRegistry,
    ) -> None:
        self._me = me
        self._roster = roster
        self._links = links
        self._inbox = inbox
        self._outbox = outbox
        self._outbound = outbound
        self._calls = calls
        self.handlers: Handlers = {BroadcastRequested: self.send, BroadcastRetryRequested: self.retry}

    def send(self, event: BroadcastRequested, now: Now) -> list[Action]:
        """Deliver a broadcast to the local members of its group and publish it for the remote ones."""
        to = broadcast_key(event.group)
        sender = self._roster.entities.get(event.sender)
        if error := self._validate(event, sender):
            return [error]
        assert sender is not None
        if (replayed := self._outbound.keys.replay_by_address(event, to)) is not None:
            return replayed
        step = self._outbound.next_hop(sender)
        envelope = message(
            self._me,
            Kind.BROADCAST,
            sender,
            to,
            msg_id=event.msg_id,
            trace_id=step.trace_id or event.trace_id,
            expires_in_ms=event.expires_in_ms or default_lifetime_ms(Kind.BROADCAST),
            now=now,
            depth=step.depth,
            when=event.when,
            intent=event.intent,
            priority=event.priority,
            wants_reply=event.wants_reply,
        )
        header = encode_envelope(envelope)
        parent = sent_row(envelope, header, event.body, self._me.gid, HostId(""))
        members = [target for target in self._roster.members(to) if target.gid != sender.gid]
        local = [self._member_row(parent, target) for target in members if target.host == self._me.host]
        remote = [parent, *(self._member_row(parent, target) for target in members if target.host != self._me.host)]
        actions = [action for row in local for action in self._deliver_locally(row, envelope, header, event.body, now)]
        actions += with_body(self._publish(tuple(remote), envelope, event.body, now), event.body)
        rows: dict[Key, SentRow] = {}
        for row in [*remote, *local]:
            key = row.key
            rows[key] = self._outbox.latest(row)
        if keyed := self._outbound.keys.register(event.key, event.sender, rows):
            actions.insert(0, keyed)
        self._calls.add_send(SendCall(event.call, rows))
        return actions

    def retry(self, event: BroadcastRetryRequested, now: Now) -> list[Action]:
        """Resend identical bytes to the same routing key. Members that already have the message drop the duplicate."""
        rows = {r.key: self._outbox.latest(r) for r in event.rows}
        parent = next(row for row in rows.values() if row.is_head)
        if parent.expires_at <= now.wall:
            if any(may_have_copy(row) for row in rows.values()):
                return [not_resent(event.call, "expired", "the broadcast has expired")]
            return [Fail(event.call, EXPIRED, "expired", "the broadcast has expired", "send a new broadcast")]
        missing = [
            row for row in rows.values() if not row.is_head and (_needs_retry(row) or self._outbox.is_absent(row))
        ]
        if parent.state is SentState.DONE and not missing:
            text = "nothing to retry: every known member has received the broadcast or can no longer receive it"
            hint = "run `fleettrio show ID` to see each member's status"
            tool_hint = "call fleet_trace to see each member's status"
            return [Fail(event.call, USAGE, "not-retryable", text, hint, tool_hint=tool_hint)]
        reopened = [self._outbox.reopen(row, now) for row in (parent, *missing)]
        local = [row for row in reopened if row.to_host == self._me.host]
        remote = [row for row in reopened if row.to_host != self._me.host]
        envelope, actions = decode_envelope(parent.header), list[Action]()
        resent = {row.key for row in reopened}
        for key, row in rows.items():
            if key not in resent and row.to_host != self._me.host:
                actions += self._outbox.mark_copied(row, now)
        for row in local:
            actions += self._deliver_locally(row, envelope, parent.header, event.body, now)
        actions += self._publish(tuple(remote), envelope, event.body, now)
        latest = {key: self._outbox.latest(row) for key, row in rows.items()}
        self._calls.add_send(SendCall(event.call, latest))
        return actions

    # --- internals

    def _validate(self, event: BroadcastRequested, sender: Entity | None) -> Fail | None:
        if sender is None:
            return not_attached(event.call)
        if event.group != ALL_GROUP and not is_name(event.group):
            text = f"invalid group name {event.group!r}: use at most 32 characters from a-z, 0-9 and -"
            hint = "run `fleettrio list` to see the groups"
            return Fail(event.call, USAGE, "bad-group", text, hint, tool_hint="call fleet_list to see the groups")
        if sender.role in WORKER_ROLES:
            text = f"{sender.name} is a worker, and workers may not broadcast"
            return Fail(event.call, FAILED, "not-authorised", text, "send the message to each agent by name")
        max_ms = longest_lifetime_ms(Kind.BROADCAST)
        if event.expires_in_ms is not None and not 0 < event.expires_in_ms <= max_ms:
            text = f"the maximum lifetime of a broadcast is {format_duration_ms(max_ms)}"
            return Fail(
                event.call, USAGE, "lifetime", text, "use a shorter --expires", tool_hint="use a shorter expires_s"
            )
        return self._outbound.recipients.check_body(event.call, event.body)

    def _member_row(self, parent: SentRow, target: Target) -> SentRow:
        return msgspec.structs.replace(parent, gid=target.gid, to_host=target.host)

    def _deliver_locally(self, row: SentRow, envelope: Envelope, header: bytes, body: bytes, now: Now) -> list[Action]:
        verified = VerifiedEnvelope.of_neighbour(envelope, header, body)
        if row.gid not in self._roster.entities:
            return self._fail(row, "recipient-gone", now)
        if self._inbox.ledger.is_full(row.gid):
            return [
                *self._fail(row, "inbox-full", now),
                *self._inbox.intake.record_rejection(verified, row.gid, "inbox-full", now),
            ]
        confirmed = msgspec.structs.replace(row, state=SentState.CONFIRMED)
        self._outbox.accept(confirmed, now)
        return [RecordSent(confirmed), *self._inbox.intake.receive(verified, row.gid, now)]

    def _publish(self, rows: tuple[SentRow, ...], envelope: Envelope, body: bytes, now: Now) -> list[Action]:
        """Record the parent and remote rows, in the same transaction as the local rows, and then publish."""
        hosts = {row.to_host for row in rows}
        outdated = {host: (HOST_OUTDATED, text) for host in hosts if (text := self._roster.outdated(host, now.wall))}
        apart = {
            *self._roster.bridged,
            *outdated,
            *(host for host in hosts if self._links.barrier(host, envelope.kind)),
        }
        shared = tuple(row for row in rows if row.to_host not in apart)
        actions = self._to_broker(shared, envelope, body, tuple(sorted(outdated)), now)
        for host in sorted(apart):
            members = tuple(row for row in rows if row.to_host == host)
            link = self._links.link_for(host, envelope.kind)
            if error := link.send_error() or outdated.get(host):
                actions += [action for row in members for action in self._fail(row, error[0], now, error[1])]
            else:
                actions += [*(self._record(row, now) for row in members), link.publish_sent(members, envelope, body)]
        return actions

    def _to_broker(
        self, rows: tuple[SentRow, ...], envelope: Envelope, body: bytes, excluded: tuple[HostId, ...], now: Now
    ) -> list[Action]:
        broker = self._links.broker
        if (broker.is_standalone or self._roster.is_revoked) and len(rows) == 1:  # no member needs the broker
            done = msgspec.structs.replace(rows[0], state=SentState.DONE, said_by=Source.OWN, at=now.wall)
            return [self._record(done, now)]
        if unavailable := broker.send_error():
            return [action for row in rows for action in self._fail(row, unavailable[0], now, unavailable[1])]
        records = [self._record(row, now) for row in rows]
        near = tuple(row.gid for row in rows if not (row.is_head or self._roster.is_behind_relay(row.to_host)))
        purpose = ForSent(tuple(row.key for row in rows), body, excluded, near)
        return [*records, broker.publish_for(purpose, rows, envelope)]

    def _fail(self, row: SentRow, reason: str, now: Now, detail: str = "") -> list[Action]:
        failed = msgspec.structs.replace(row, **failed_attempt_changes(row, reason, detail), at=now.wall)
        return [self._record(failed, now)]

    def _record(self, row: SentRow, now: Now) -> RecordSent:
        before = self._outbox.rows.get(row.key)  # of a retry, and still open if this write fails
        self._outbox.accept(row, now)
        return RecordSent(row, before)


def _needs_retry(row: SentRow) -> bool:
    """Return whether the member may not have received the broadcast."""
    return (
        row.state in _RETRYABLE_STATES
        or row.reason == PARTLY
        or (row.state is SentState.FAILED and row.said_by is not Source.PEER)
        or is_refusal(row)
    )
