"""Count refused messages and report each refusal to the host that signed the message.

Invariants:
1. If the signature is valid, the signing host receives FAILED (`refused: <reason> at <host>`). If the key is unknown or
   untrusted, the claimed host receives it, at most once a second. That host accepts the receipt only for a message in
   its own outbox.
2. Refusals of receipts, heartbeats, roster traffic, PONG and TRACED are never reported, or two hosts would refuse each
   other's refusals endlessly. Unknown kinds are reported. So is a heartbeat with a stale epoch: its host is sent the
   known epoch, at most once a second, and continues above it.
3. A roster request from an untrusted host is not answered. This host repeats its public announcement instead: the other
   host needs names to send to, or it would never discover that the trust is one-way.
4. The delivery is then rejected to the dead-letter queue. A refusal leaves no ledger row, so the same bytes are
   accepted once trust is fixed.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable

from fleettrio.core.fleet.epochs import STALE_EPOCH
from fleettrio.core.fleet.link import ForControl
from fleettrio.core.fleet.links import Links
from fleettrio.core.fleet.offsets import ClockOffsets
from fleettrio.core.fleet.roster import Roster
from fleettrio.core.model.actions import Ack, Action, AppendJournal, RecordPeer, Reject
from fleettrio.core.model.envelopes import GatewayIdentity, control
from fleettrio.core.model.events import RefusedArrival
from fleettrio.core.model.topology import InboxQueue, QueueOwner, RosterQueue
from fleettrio.core.receipts.incoming import TRUST_REASONS
from fleettrio.core.state.outcomes import REFUSED
from fleettrio.ids import BRIDGE_EPOCH, Gid, HostId, Leaf, Now, Seconds, Tag, TraceId
from fleettrio.wire.bodies import Failed
from fleettrio.wire.envelope import RECEIPT_KINDS, Envelope, Kind
from fleettrio.wire.signing import Refusal

__all__ = ("Refusals",)

_NEVER_REPORTED = RECEIPT_KINDS | {Kind.PRESENCE, Kind.PONG, Kind.TRACED, Kind.ROSTER, Kind.ROSTER_ASK, Kind.DIRECTORY}
_SHORT_LIVED = frozenset({Kind.PING, Kind.PONG, Kind.QUERY, Kind.TRACE, Kind.TRACED, Kind.RPC})
UNTRUSTED_INTERVAL_S = 1.0
MAX_UNKNOWN_HOSTS = 64
"""Maximum number of peers known only through refusals. Anyone with a broker login can invent host names."""


class Refusals:
    """Journals, counts and reports refused deliveries.

    `on_untrusted_request` is called for each roster request from an untrusted host. If `roster` is None, nothing is
    recorded about refused hosts.
    """

    def __init__(
        self,
        me: GatewayIdentity,
        links: Links,
        roster: Roster | None,
        on_untrusted_request: Callable[[Now], None] | None,
        offsets: ClockOffsets | None = None,
    ) -> None:
        self._on_untrusted_request = on_untrusted_request
        self._offsets = offsets
        self._me = me
        self._links = links
        self._roster = roster
        self._last_reported: dict[str, Seconds] = {}
        self.by_reason: Counter[str] = Counter()

    def refused(self, event: RefusedArrival, now: Now) -> list[Action]:
        return self.refuse(event.tag, event.owner, event.refusal, now)

    def refuse(self, tag: Tag, owner: QueueOwner, refusal: Refusal, now: Now) -> list[Action]:
        self.by_reason[refusal.reason] += 1
        envelope = refusal.envelope
        if tag.epoch == BRIDGE_EPOCH and refusal.reason == "expired" and envelope and envelope.kind in _SHORT_LIVED:
            return [Ack(tag)]  # nothing waits for it any more, and a broker would have discarded it
        note = AppendJournal(
            "refused",
            envelope.msg_id if envelope else None,
            owner.gid if isinstance(owner, InboxQueue) else None,
            TraceId(refusal.trace_id) if refusal.trace_id else None,
            refusal.host,
            refusal.reason,
            refusal.detail,
            alarm=True,
        )
        actions: list[Action] = [note, *self._update_peer(refusal, now)]
        is_untrusted = envelope is not None and envelope.kind == Kind.ROSTER_ASK and refusal.reason in TRUST_REASONS
        if is_untrusted and self._on_untrusted_request:
            self._on_untrusted_request(now)
        if envelope is not None and refusal.leaf is not None and self._should_report(tag, refusal, envelope, now):
            # Name the inbox that received it, so that a misrouted copy cannot fail the original message.
            gid = owner.gid if isinstance(owner, InboxQueue) else self._me.gid
            if refusal.reason == STALE_EPOCH:
                gid = envelope.sender
            actions.append(self._report(envelope, gid, refusal.leaf, refusal.reason, refusal.detail, now))
        return [*actions, Ack(tag) if isinstance(owner, RosterQueue) else Reject(tag)]

    def _update_peer(self, refusal: Refusal, now: Now) -> list[Action]:
        """Record what the refusal reveals about the peer: missing trust or clock skew."""
        envelope = refusal.envelope
        if self._roster is None or envelope is None or envelope.host == self._me.host:
            return []
        if envelope.host in self._roster.removed_hosts:
            return []
        if refusal.reason in TRUST_REASONS:
            known = self._roster.peers.get(envelope.host)
            if known and known.we_refuse == refusal.reason:
                return []
            if known is None and len(self._roster.unseen_peers()) >= MAX_UNKNOWN_HOSTS:
                return []
            return [RecordPeer(self._roster.note_refusal(envelope.host, by_us=refusal.reason))]
        is_mistimed = refusal.signature_good and refusal.reason in ("expired", "future")
        if is_mistimed and envelope.kind == Kind.PRESENCE and self._offsets:
            offset_ms, probe = self._offsets.estimate(envelope, now)
            return [RecordPeer(self._roster.note_offset(envelope.host, offset_ms)), *probe]
        return []

    def _should_report(self, tag: Tag, refusal: Refusal, envelope: Envelope, now: Now) -> bool:
        is_stale = refusal.reason == STALE_EPOCH
        if envelope.host == self._me.host or not self._links.link_for(envelope.host, Kind.FAILED).is_open:
            return False
        if envelope.host in self._links.bridge.hosts and tag.epoch != BRIDGE_EPOCH:
            return False  # otherwise any broker login could fill the spool by naming a bridged host
        if envelope.kind in _NEVER_REPORTED and not is_stale:
            return False
        if (refusal.signature_good and not is_stale) or tag.epoch == BRIDGE_EPOCH:  # the bridge key proves the host
            return True
        last = self._last_reported.get(envelope.host)
        if last is not None and now.mono - last < UNTRUSTED_INTERVAL_S:
            return False
        if len(self._last_reported) > 1_000:
            self._last_reported.clear()
        self._last_reported[envelope.host] = now.mono
        return True

    def _report(self, envelope: Envelope, gid: Gid, leaf: Leaf, reason: str, detail: str, now: Now) -> Action:
        body = Failed(
            gid=gid,
            leaf=leaf,
            reason=f"{REFUSED}{reason} at {self._me.host}"[:64],
            detail=detail[:1024],
            at=now.wall,
        )
        receipt = control(
            self._me, Kind.FAILED, HostId(envelope.host), trace_id=envelope.trace_id, now=now, re=envelope.msg_id
        )
        return self._links.publish(ForControl(), receipt, body.to_bytes())
