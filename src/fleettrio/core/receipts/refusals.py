"""Count refused messages and report each refusal to the host that signed the message.

Invariants:
1. If the signature is valid, the signing host receives FAILED (`refused: <reason> at <host>`). If the key is unknown or
   untrusted, the claimed host receives it, and accepts it only for a message in its own outbox. Anyone can cause such
   reports, so after the first they wait in a bounded backlog, which is sent as OUTCOME batches once a second.
2. Refusals of receipts, heartbeats, roster traffic, PONG and TRACED are never reported, or two hosts would refuse each
   other's refusals endlessly. Unknown kinds are reported. So is a heartbeat with a stale epoch: its host is sent the
   known epoch, at most once a second, and continues above it.
3. A roster request from an untrusted host is not answered. This host repeats its public announcement instead: the other
   host needs names to send to, or it would never discover that the trust is one-way.
4. The delivery is then rejected to the dead-letter queue. A refusal leaves no ledger row, so a retry is accepted once
   the cause is fixed. A mere duplicate is refused again (`core.receipts.refused_copies`).
5. An authentic message that predates this store may have been delivered before the store was restored or the machine
   replaced. Whatever the refusal, it is reported as `unconfirmed(ledger-lost)`, as in the answer to a QUERY.
"""

from collections import Counter
from collections.abc import Callable, Iterable

import msgspec

from fleettrio._util.answers import shorten
from fleettrio.core.fleet.epochs import STALE_EPOCH
from fleettrio.core.fleet.link import ForControl
from fleettrio.core.fleet.links import Links
from fleettrio.core.fleet.offsets import ClockOffsets
from fleettrio.core.fleet.roster import Roster
from fleettrio.core.model.actions import Ack, Action, AppendJournal, RecordPeer, Reject
from fleettrio.core.model.envelopes import GatewayIdentity, report
from fleettrio.core.model.events import RefusedArrival
from fleettrio.core.model.handlers import TimerHandlers
from fleettrio.core.model.kinds import NEVER_REPORTED, RECEIPTED_KINDS, SHORT_LIVED
from fleettrio.core.model.rows import Key
from fleettrio.core.model.timers import Timers
from fleettrio.core.model.topology import InboxQueue, QueueOwner, RosterQueue
from fleettrio.core.receipts.incoming import TRUST_REASONS
from fleettrio.core.receipts.refused_copies import (
    FLEET_FILE_REASONS,
    RETRY_MARK,
    RefusedCopies,
    RefusedCopy,
    must_be_remembered,
)
from fleettrio.core.state.clock_guard import LEDGER_LOST
from fleettrio.core.state.outcomes import BLOCKED, NOT_REMEMBERED, REFUSED
from fleettrio.core.state.receipt_queue import MAX_BATCH_DETAIL, MAX_SINGLE_DETAIL
from fleettrio.ids import BRIDGE_EPOCH, Gid, HostId, Leaf, MsgId, Now, Seconds, Tag, TraceId, WallMs
from fleettrio.wire.bodies import MAX_OUTCOMES, Failed, Outcome, OutcomeEntry, QuestionItem
from fleettrio.wire.envelope import RECEIPT_KINDS, Envelope, Kind
from fleettrio.wire.signing import Parsed, Refusal

UNTRUSTED_INTERVAL_S = 1.0
MAX_PER_INTERVAL = 4 * MAX_OUTCOMES
MAX_BACKLOG = 32_768
"""Maximum number of waiting reports for all hosts. Beyond it, a sender's QUERY finds its message `absent`."""
MAX_UNKNOWN_HOSTS = 64
"""Maximum number of peers known only through refusals. Anyone with a broker login can invent host names."""
_MAILBOX = Gid("")
"""The recipient under which the coordinator's realm remembers its refusals, whichever agent is the lead."""


class Refusals:
    """Journals, counts and reports refused deliveries.

    `on_untrusted_request` is called for each roster request from an untrusted host. If `roster` is None, nothing is
    recorded about refused hosts: that is the coordinator's realm.
    """

    def __init__(
        self,
        me: GatewayIdentity,
        links: Links,
        timers: Timers,
        roster: Roster | None,
        on_untrusted_request: Callable[[Now], None] | None,
        offsets: ClockOffsets | None = None,
        *,
        timer: str = "refusals",
        predates_store: Callable[[int, HostId], bool] = lambda *_: False,
        on_refused_response: Callable[[HostId, Now], None] = lambda *_: None,
        copies: RefusedCopies,
    ) -> None:
        self.copies = copies
        self._predates_store = predates_store
        self._on_refused_response = on_refused_response
        self._on_untrusted_request = on_untrusted_request
        self._offsets = offsets
        self._me = me
        self._links = links
        self._roster = roster
        self._timers = timers
        self._timer = timer
        self._backlogs: dict[HostId, list[OutcomeEntry]] = {}
        """The waiting reports of each host that must get no unproven report before its timer fires."""
        self._backlog_size = 0
        self.timer_handlers: TimerHandlers = {timer: lambda name, now: self._report_backlog(HostId(name[0]), now)}
        self.by_reason: Counter[str] = Counter()

    def refused(self, event: RefusedArrival, now: Now) -> list[Action]:
        return self.refuse(event.tag, event.owner, event.refusal, now)

    def refuse(self, tag: Tag, owner: QueueOwner, refusal: Refusal, now: Now) -> list[Action]:
        self.by_reason[refusal.reason] += 1
        envelope = refusal.envelope
        if tag.epoch == BRIDGE_EPOCH and refusal.reason == "expired" and envelope and envelope.kind in SHORT_LIVED:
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
        # Name the inbox that received it, so that a misrouted copy cannot fail the original message.
        gid = owner.gid if isinstance(owner, InboxQueue) else self._me.gid
        may_pass = envelope and (self._roster is not None or envelope.kind == Kind.COORD)  # in this realm, ever
        if envelope and may_pass and (leaf := refusal.wire_leaf or refusal.leaf) and must_be_remembered(refusal):
            key = envelope.msg_id, _MAILBOX if self._roster is None else gid
            actions += (recorded := self.copies.record(key, leaf, refusal, envelope.expires_at, now))
            refusal = refusal if recorded else msgspec.structs.replace(refusal, detail=NOT_REMEMBERED)
        is_untrusted = envelope is not None and envelope.kind == Kind.ROSTER_ASK and refusal.reason in TRUST_REASONS
        if is_untrusted and self._on_untrusted_request:
            self._on_untrusted_request(now)
        if envelope is not None and (envelope.kind in RECEIPT_KINDS or envelope.kind == Kind.REPLY):
            self._on_refused_response(envelope.host, now)
        if envelope is not None and refusal.leaf is not None and self._should_report(tag, refusal, envelope):
            if refusal.reason == STALE_EPOCH:
                gid = envelope.sender
            actions += self._report(tag, refusal, envelope, gid, refusal.leaf, now)
        return [*actions, Ack(tag) if isinstance(owner, RosterQueue) else Reject(tag)]

    def report_again(self, host: HostId, keys: Iterable[Key], now: Now) -> list[Action]:
        """Repeat the refusals of these messages from `host` that were due to differing fleet files."""
        known = filter(None, map(self.copies.latest, keys))
        copies = [copy for copy in known if copy.host == host and copy.reason in FLEET_FILE_REASONS]
        return self._report_batches(host, [self._entry(*copy.key, copy, copy.leaf, copy.at) for copy in copies], now)

    def block(self, host: HostId, item: QuestionItem, now: Now) -> list[Action]:
        """Refuse the copy that a QUERY from `host` names, should it arrive. Return nothing if there is no room."""
        if item.block is None:
            return []
        refusal = Refusal(BLOCKED, "its sender was told that the broker had lost it", signature_good=True, host=host)
        return self.copies.record((item.msg_id, item.gid), item.block, refusal, item.expires_at, now)

    def standing_refusal(self, key: Key, item: Parsed, *, is_redelivered: bool) -> Refusal | None:
        """Return the refusal that this very copy got before, unless an operator may have retried the copy."""
        key = (key[0], _MAILBOX) if item.envelope.kind == Kind.COORD else key
        copy = self.copies.find(key, item.envelope.host, item.leaf)
        if copy is None or (item.headers.dead == RETRY_MARK and not is_redelivered):
            return None
        return Refusal.of(item.envelope, item.leaf, copy.reason, copy.detail, signature_good=True)

    def _update_peer(self, refusal: Refusal, now: Now) -> list[Action]:
        """Record what the refusal reveals about the peer: missing trust or clock skew."""
        envelope = refusal.envelope
        if self._roster is None or envelope is None or envelope.host == self._me.host:
            return []
        if envelope.host in self._roster.removed_hosts:
            return []
        if refusal.reason == "revoked" and envelope.host not in self._roster.revoked_hosts:
            return []  # only an earlier key of that host
        if refusal.reason in TRUST_REASONS and not refusal.signature_good:
            known = self._roster.peers.get(envelope.host)
            if known and known.we_refuse == refusal.reason:
                return []
            if known is None and len(self._roster.unseen_peers()) >= MAX_UNKNOWN_HOSTS:
                return []
            return [RecordPeer(self._roster.note_refusal(envelope.host, by_us=refusal.reason))]
        is_mistimed = refusal.signature_good and refusal.reason in ("expired", "future")
        if is_mistimed and envelope.kind == Kind.PRESENCE and self._offsets:
            offset_ms, probe = self._offsets.estimate(envelope, now)
            if not offset_ms and envelope.host in self._roster.peers:
                return probe  # it may be late or replayed, so the known offset stands until the probe is answered
            return [RecordPeer(self._roster.note_offset(envelope.host, offset_ms)), *probe]
        return []

    def _should_report(self, tag: Tag, refusal: Refusal, envelope: Envelope) -> bool:
        if envelope.host == self._me.host or refusal.reason == BLOCKED or not self._can_reach(envelope.host):
            return False
        if envelope.host in self._links.bridge.hosts and tag.epoch != BRIDGE_EPOCH:
            return False  # otherwise any broker login could fill the spool by naming a bridged host
        return envelope.kind not in NEVER_REPORTED or refusal.reason == STALE_EPOCH

    def _can_reach(self, host: HostId) -> bool:
        return self._links.link_for(host, Kind.FAILED).is_open

    def _report(self, tag: Tag, refusal: Refusal, envelope: Envelope, gid: Gid, leaf: Leaf, now: Now) -> list[Action]:
        """Report a refusal now, or add it to the backlog if its origin is unproven and had a report this second."""
        host, is_stale = envelope.host, refusal.reason == STALE_EPOCH
        if refusal.signature_good and envelope.kind in RECEIPTED_KINDS and self._predates_store(envelope.ts, host):
            lost = OutcomeEntry(
                msg_id=envelope.msg_id, gid=gid, leaf=leaf, state="unconfirmed", reason=LEDGER_LOST, at=now.wall
            )
            receipt = report(self._me, Kind.OUTCOME, host, trace_id=envelope.trace_id, now=now, re=envelope.msg_id)
            return [self._links.publish(ForControl(), receipt, Outcome(fates=(lost,)).to_bytes())]
        is_proven = (refusal.signature_good and not is_stale) or tag.epoch == BRIDGE_EPOCH  # by the bridge's key
        if not is_proven and host in self._backlogs:
            if not is_stale and self._backlog_size < MAX_BACKLOG:  # a stale heartbeat is followed by another
                self._backlogs[host].append(self._entry(envelope.msg_id, gid, refusal, leaf, now.wall))
                self._backlog_size += 1
            return []
        if not is_proven:
            self._hold_back(host, [], now)
        detail = shorten(refusal.detail, MAX_SINGLE_DETAIL)
        body = Failed(gid=gid, leaf=leaf, reason=self._reason(refusal), detail=detail, at=now.wall)
        receipt = report(self._me, Kind.FAILED, host, trace_id=envelope.trace_id, now=now, re=envelope.msg_id)
        return [self._links.publish(ForControl(), receipt, body.to_bytes())]

    def _reason(self, refusal: Refusal | RefusedCopy) -> str:
        return f"{REFUSED}{refusal.reason} at {self._me.host}"[:64]

    def _entry(self, msg_id: MsgId, gid: Gid, refusal: Refusal | RefusedCopy, leaf: Leaf, at: WallMs) -> OutcomeEntry:
        reason, detail = self._reason(refusal), shorten(refusal.detail, MAX_BATCH_DETAIL)
        return OutcomeEntry(msg_id=msg_id, gid=gid, leaf=leaf, state="failed", reason=reason, detail=detail, at=at)

    def _hold_back(self, host: HostId, backlog: list[OutcomeEntry], now: Now) -> None:
        self._backlogs[host] = backlog
        self._timers.set((self._timer, host), Seconds(now.mono + UNTRUSTED_INTERVAL_S))

    def flush(self, now: Now) -> list[Action]:
        """Report the backlogs without waiting for their timers, because the daemon is about to stop."""
        return [action for host in list(self._backlogs) for action in self._report_backlog(host, now)]

    def _report_backlog(self, host: HostId, now: Now) -> list[Action]:
        backlog = self._backlogs.pop(host, [])
        if not backlog:
            return []
        count = min(len(backlog), MAX_PER_INTERVAL) if self._can_reach(host) else 0
        self._hold_back(host, backlog[count:], now)
        self._backlog_size -= count
        return self._report_batches(host, backlog[:count], now)

    def _report_batches(self, host: HostId, entries: list[OutcomeEntry], now: Now) -> list[Action]:
        actions: list[Action] = []
        for start in range(0, len(entries), MAX_OUTCOMES):
            batch = tuple(entries[start : start + MAX_OUTCOMES])
            # A batch gets a trace of its own: under that of a clock probe, it would only count as the probe's response.
            trace_id = TraceId(batch[0].leaf[:16].hex())
            receipt = report(self._me, Kind.OUTCOME, host, trace_id=trace_id, now=now, re=batch[0].msg_id)
            actions.append(self._links.publish(ForControl(), receipt, Outcome(fates=batch).to_bytes()))
        return actions
