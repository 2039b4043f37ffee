"""Track other hosts and their agents from the presence messages that they send.

Invariants:
1. A host's `(epoch, seq)` only increases. A lower number is refused as `stale-epoch`, and the refusal reports the known
   number. An epoch more than a day ahead of our clock is refused and not stored.
2. If a heartbeat's `rosterRev` differs from the known one, the host's roster is requested after up to 3 s of jitter.
   The request is repeated while the response is missing and the host is online.
3. A host and its agents are forgotten after 31 days without a heartbeat, or at the operator's request. Its next
   heartbeat adds it again. A bridged host is forgotten only on request.
4. A host can announce only its own gids. An entry for any other gid is acknowledged and ignored.
"""

import hashlib
from collections.abc import Callable, Iterable

from fleettrio._util.answers import shorten
from fleettrio.core.fleet.epochs import STALE_EPOCH, format_number
from fleettrio.core.fleet.link import BrokerLink, ForControl
from fleettrio.core.fleet.offsets import ClockOffsets
from fleettrio.core.fleet.peer_records import PeerRecords
from fleettrio.core.fleet.presence import HeartbeatSender
from fleettrio.core.fleet.roster import MAX_EPOCH_AHEAD_MS, Roster
from fleettrio.core.model.actions import Ack, Action, Fail, ForgetPeer, RecordPeer, RecordPeerEntities, Resolve
from fleettrio.core.model.envelopes import GatewayIdentity, control
from fleettrio.core.model.handlers import Handlers, Refused, TimerHandlers
from fleettrio.core.model.outage import MAX_TEXT, Outage
from fleettrio.core.model.requests import ForgetRequested
from fleettrio.core.model.rows import Peer, PeerEntity, Renewal, Waits
from fleettrio.core.model.timers import Timers, at_wall
from fleettrio.errors import FAILED
from fleettrio.ids import FleetId, Gid, HostId, Now, Seconds, Tag, TraceId, WallMs
from fleettrio.limits import MAX_ROOM
from fleettrio.wire.bodies import EntityPresence, GatewayPresence, RosterPart
from fleettrio.wire.envelope import Kind
from fleettrio.wire.gids import HUMAN_SALT, is_name
from fleettrio.wire.signing import VerifiedEnvelope

ROSTER_JITTER_S = 3.0
ROSTER_RETRY_S = 6.0
FORGET_AFTER_S = 31 * 24 * 60 * 60.0
FUTURE_EPOCH = "future-epoch"


class PeerTracker:
    """Applies incoming heartbeats, entity entries and roster responses to the roster."""

    def __init__(
        self,
        me: GatewayIdentity,
        roster: Roster,
        link: BrokerLink,
        timers: Timers,
        presence: HeartbeatSender,
        offsets: ClockOffsets,
        *,
        trace_id: TraceId,
        on_heartbeat: Callable[[Peer, Now], Iterable[Action]],
        on_peer_online: Callable[[HostId, Now], list[Action]],
    ) -> None:
        self._me = me
        self._roster = roster
        self._link = link
        self._timers = timers
        self.records = PeerRecords(roster, timers)
        self._on_new_heartbeat = on_heartbeat
        self._on_peer_online = on_peer_online
        self._presence = presence
        self._offsets = offsets
        self._trace_id = trace_id
        self._next_part: dict[HostId, tuple[int, int]] = {}
        """The revision and index of the roster part expected next from each host."""
        self.handlers: Handlers = {ForgetRequested: self._forget_requested}
        self.timer_handlers: TimerHandlers = {
            "forget": lambda _, now: self._forget_old(now),
            "roster": lambda name, now: self.request_roster(HostId(name[0]), now),
            "roster-again": lambda name, now: self._roster_still_missing(HostId(name[0]), now),
            **self.records.timer_handlers,
        }

    def start(self, now: Now) -> list[Action]:
        self.records.start(now)
        return self._forget_old(now)

    def session_opened(self, now: Now) -> list[Action]:
        """Request the roster of every host whose agents are unknown, including hosts that have never been seen."""
        self._roster.session_opened()
        self._next_part.clear()
        outdated = [peer.host for peer in self._roster.peers.values() if peer.roster_rev < 0 and peer.heard_at]
        return [
            action for host in [*outdated, *self._roster.unseen_hosts()] for action in self.request_roster(host, now)
        ]

    def session_closed(self, now: Now) -> None:
        self._roster.session_closed()
        self.records.session_closed(now)

    # --- presence

    def arrive(self, tag: Tag, message: VerifiedEnvelope, now: Now) -> list[Action]:
        """Handle a heartbeat or an entity entry. Raises `Refused` if a heartbeat is stale or too far in the future."""
        envelope = message.envelope
        host = envelope.host
        is_heartbeat = envelope.to.endswith("._gateway")
        if host == self._me.host:
            heartbeat = GatewayPresence.from_bytes(message.body) if is_heartbeat else None
            return [*self._presence.on_own_presence(heartbeat, envelope.ts, now), Ack(tag)]
        if is_heartbeat:
            return [*self._on_heartbeat(host, message, now), Ack(tag)]
        return [*self._on_entry(host, EntityPresence.from_bytes(message.body)), Ack(tag)]

    def _on_entry(self, host: HostId, entry: EntityPresence) -> list[Action]:
        if not _is_valid_entry(entry, self._me.fleet_id, host):
            return []
        entity = _peer_entity(host, entry)
        changed, peer = self._roster.apply_entry(entity)
        actions: list[Action] = []
        if changed and entity.status == "gone":
            actions.append(RecordPeerEntities(host, self._roster.of_host(host), replace=True))
        elif changed:
            actions.append(RecordPeerEntities(host, (entity,), replace=False))
            actions += self._roster.inactive.put(entity.gid, entry.inactive_since)
        return [*actions, *([RecordPeer(peer)] if peer else [])]

    def _on_heartbeat(self, host: HostId, message: VerifiedEnvelope, now: Now) -> list[Action]:
        body = GatewayPresence.from_bytes(message.body)
        self._check_number(host, body, now)
        before = self._roster.peers.get(host)
        was_offline = self._roster.is_offline(host, now.wall)
        offset_ms, probe = self._offsets.estimate(message.envelope, now)
        peer = Peer(
            host=host,
            epoch=body.epoch,
            seq=body.seq,
            roster_rev=body.roster_rev,
            trust_rev=body.trust_rev,
            version=body.version,
            kinds=tuple(body.kinds),
            profiles=tuple(body.profiles),
            heard_at=now.wall,
            offset_ms=offset_ms,
            has_left=body.leaving,
        )
        backdated = self.records.backdate(peer, message.envelope.ts)
        update = self._roster.apply_heartbeat(backdated or peer)
        if update is None:
            return probe
        known, is_first, rev_differs = update
        if message.is_relayed:
            self._roster.on_this_broker.discard(host)
        else:
            self._roster.on_this_broker.add(host)
        self._roster.note_digest(host, body.trust_digest)
        self._roster.note_pauses(host, body.pauses)
        self._timers.set_if_unset(("forget",), Seconds(now.mono + FORGET_AFTER_S))
        actions = [*self.records.on_heartbeat(before, known, now), *probe]
        if backdated is None:
            self._roster.note_seen(host)
            actions += self._on_new_heartbeat(known, now)
        if known.has_left:
            return actions
        if rev_differs:
            digest = hashlib.blake2b(f"{self._me.host} {host} {body.roster_rev}".encode(), digest_size=2).digest()
            jitter = int.from_bytes(digest, "big") / 65536 * ROSTER_JITTER_S
            self._timers.set_if_unset(("roster", host), Seconds(now.mono + (0 if is_first else jitter)))
        if is_first or was_offline:
            actions += self._on_peer_online(host, now)
        return actions

    def _check_number(self, host: HostId, body: GatewayPresence, now: Now) -> None:
        """Enforce invariant 1. A stored epoch that is too far ahead was accepted under a wrong clock and is ignored."""
        max_epoch = now.wall + MAX_EPOCH_AHEAD_MS
        check_epoch(body.epoch, now)
        known = self._roster.peers.get(host)
        if known and known.epoch <= max_epoch and (body.epoch, body.seq) < (known.epoch, known.seq):
            raise Refused(STALE_EPOCH, format_number(known.epoch, known.seq))

    # --- forgetting hosts

    def _forget_old(self, now: Now) -> list[Action]:
        peers = (peer for peer in self._roster.peers.values() if peer.host not in self._roster.bridged)
        last_seen = {peer.host: peer.heard_at for peer in peers if peer.heard_at}
        old = [host for host, at in last_seen.items() if now.wall - at >= FORGET_AFTER_S * 1000]
        if rest := [at for host, at in last_seen.items() if host not in old]:
            self._timers.set(("forget",), Seconds(at_wall(min(rest), now) + FORGET_AFTER_S))
        return [action for host in old for action in self._forget(host)]

    def _forget_requested(self, event: ForgetRequested, now: Now) -> list[Action]:
        if event.host in self._roster.peers:
            return [*self._forget(event.host), Resolve(event.call, None)]
        text = f"unknown host {event.host!r}"
        return [Fail(event.call, FAILED, "no-such-host", text, "fleettrio list", tool_hint="fleet_list")]

    def _forget(self, host: HostId) -> list[Action]:
        self._roster.forget(host)
        for name in ("roster", "roster-again"):
            self._timers.cancel((name, host))
        return [ForgetPeer(host)]

    # --- rosters

    def request_roster(self, host: HostId, now: Now) -> list[Action]:
        """Send ROSTER_ASK, and schedule a retry in case the host stays online but does not respond."""
        if not self._link.is_open or host in self._roster.bridged:
            return []
        self._timers.set(("roster-again", host), Seconds(now.mono + ROSTER_RETRY_S))
        envelope = control(self._me, Kind.ROSTER_ASK, host, trace_id=self._trace_id, now=now)
        return [self._link.publish(ForControl(), envelope, b"")]

    def _roster_still_missing(self, host: HostId, now: Now) -> list[Action]:
        peer = self._roster.peers.get(host)
        if peer is None or peer.roster_rev >= 0 or self._roster.is_offline(host, now.wall):
            return []
        return self.request_roster(host, now)

    def on_roster(self, message: VerifiedEnvelope, now: Now) -> list[Action]:
        """Apply one part of a roster.

        An out-of-order part is dropped, and the whole roster is requested again later.
        """
        body = RosterPart.from_bytes(message.body)
        host = message.envelope.host
        if (known := self._roster.peers.get(host)) and body.roster_rev < known.epoch <= known.roster_rev:
            return []  # a late copy from an earlier daemon, since revisions start at the epoch
        is_first, is_last = body.part == 0, body.part + 1 >= body.parts
        if not is_first and self._next_part.get(host) != (body.roster_rev, body.part):
            return []
        self._next_part[host] = (body.roster_rev, body.part + 1)
        entities = valid_entities(body.entities, self._me.fleet_id, host)
        if is_last:
            del self._next_part[host]
            self._timers.cancel(("roster-again", host))
        peer = self._roster.apply_roster_part(host, body.roster_rev, entities, is_first=is_first, is_last=is_last)
        accepted = tuple(entity for entity in entities if self._roster.remote_entities.get(entity.gid) is entity)
        actions: list[Action] = [RecordPeerEntities(host, accepted, replace=is_first)]
        inactive_since = {entry.gid: entry.inactive_since for entry in body.entities}
        for entity in accepted:
            actions += self._roster.inactive.put(entity.gid, inactive_since[entity.gid])
        return [*actions, RecordPeer(peer)] if peer else actions


def check_epoch(epoch: int, now: Now) -> None:
    """Refuse an epoch that is more than a day ahead of this host's clock."""
    if epoch > now.wall + MAX_EPOCH_AHEAD_MS:
        raise Refused(FUTURE_EPOCH, "the sender's epoch is more than a day ahead of this host's clock")


def valid_entities(entries: Iterable[EntityPresence], fleet_id: FleetId, host: HostId) -> tuple[PeerEntity, ...]:
    """Convert the entries that `host` may announce, and ignore the others."""
    return tuple(_peer_entity(host, entry) for entry in entries if _is_valid_entry(entry, fleet_id, host))


def _is_valid_entry(entry: EntityPresence, fleet_id: FleetId, host: HostId) -> bool:
    """Return whether the entry's gid belongs to `host` and its name is valid. Only the operator is named `human`."""
    if not entry.lives_on(fleet_id, host):
        return False
    return entry.salt == HUMAN_SALT if entry.name == "human" else is_name(entry.name)


def _peer_entity(host: HostId, entry: EntityPresence) -> PeerEntity:
    outage = entry.unavailable
    return PeerEntity(
        gid=Gid(entry.gid),
        host=host,
        name=entry.name,
        role=entry.role,
        takes=entry.takes,
        groups=tuple(entry.groups),
        status=entry.status,
        since=WallMs(entry.since),
        harness=entry.harness,
        wakes=entry.wakes,
        full=entry.full,
        repo=entry.repo,
        head=entry.head,
        rev=entry.rev,
        waits=Waits(entry.waits) if entry.waits in ("", Waits.REQUESTS) else Waits.WORK,
        unavailable=Outage(outage.reason, shorten(outage.text, MAX_TEXT), WallMs(outage.until)) if outage else None,
        fresh=entry.fresh,
        renewal=Renewal(entry.renewal) if entry.renewal in ("", Renewal.ABLE) else Renewal.DOUBTFUL,
        disconnected=entry.disconnected,
        room=min(entry.room, MAX_ROOM),
    )
