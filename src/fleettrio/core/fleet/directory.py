"""Exchange agent directories with bridged hosts. Presence would expire before it could cross the bridge.

Invariants:
1. A DIRECTORY is one self-contained message, and the highest `(epoch, rosterRev)` wins. Directories may therefore be
   lost, repeated or reordered.
2. It is sent at start-up, weekly, when the way to address an agent changes, and on request. A host requests one
   at start-up and when it has none. It omits the agents' status, which would be out of date on arrival.
3. A bridged host was last seen when it signed its latest message, not when that message arrived.
"""

from collections.abc import Callable

import msgspec

from fleettrio.core.fleet.epochs import Epochs
from fleettrio.core.fleet.link import ForControl
from fleettrio.core.fleet.links import Links
from fleettrio.core.fleet.peers import check_epoch, valid_entities
from fleettrio.core.fleet.presence import entry_of, is_encodable
from fleettrio.core.fleet.roster import BRIDGED, MAX_EPOCH_AHEAD_MS, Roster
from fleettrio.core.model.actions import Action, AppendJournal, RecordPeer, RecordPeerEntities
from fleettrio.core.model.envelopes import control
from fleettrio.core.model.handlers import Refused, TimerHandlers
from fleettrio.core.model.rows import Peer
from fleettrio.core.model.settings import Settings
from fleettrio.core.model.timers import Timers
from fleettrio.errors import MalformedEnvelope
from fleettrio.ids import HostId, Now, Seconds
from fleettrio.wire.bodies import Directory
from fleettrio.wire.envelope import Envelope, Kind
from fleettrio.wire.signing import VerifiedEnvelope

REPEAT_S = 7 * 24 * 60 * 60.0
LAST_SEEN_STEP_MS = 1_000
"""The resolution of a bridged host's last-seen time, which saves a write for each message."""


class Directories:
    """Sends this host's directory to the trusted bridged hosts, and applies theirs to the roster."""

    def __init__(
        self,
        settings: Settings,
        roster: Roster,
        links: Links,
        timers: Timers,
        epochs: Epochs,
        *,
        kinds: tuple[str, ...],
        profiles: Callable[[], tuple[str, ...]],
    ) -> None:
        self._settings = settings
        self._roster = roster
        self._links = links
        self._timers = timers
        self._epochs = epochs
        self._kinds = kinds
        self._profiles = profiles
        self._checked_rev = -1
        self._addresses: list[object] = []
        self._up_to_date: set[HostId] = set()
        self._requested = set(roster.bridged)
        """The hosts whose directory was requested and has not arrived yet."""
        self.timer_handlers: TimerHandlers = {"directory": lambda name, now: self.resend(HostId(name[0]), now)}

    def resend(self, host: HostId, _: Now) -> list[Action]:
        """Send the directory to `host` at the end of the current batch."""
        self._up_to_date.discard(host)
        return []

    def flush(self, now: Now) -> list[Action]:
        """Send the directory to each host that is due one."""
        if self._checked_rev != self._roster.rev:
            self._checked_rev = self._roster.rev
            addresses: list[object] = [
                (e.gid, e.name, e.role, e.takes, e.groups) for e in self._roster.entities.values()
            ]
            if addresses != self._addresses:
                self._addresses = addresses
                self._up_to_date.clear()
        actions: list[Action] = []
        for host in sorted(self._roster.bridged - self._links.bridge.untrusted):
            if host not in self._up_to_date or (self._is_missing(host) and host not in self._requested):
                actions += self._send(host, now)
        return actions

    def _is_missing(self, host: HostId) -> bool:
        peer = self._roster.peers.get(host)
        return peer is None or not peer.heard_at

    def _send(self, host: HostId, now: Now) -> list[Action]:
        settings = self._settings
        self._up_to_date.add(host)
        if self._is_missing(host):
            self._requested.add(host)
        self._timers.set(("directory", host), Seconds(now.mono + REPEAT_S))
        entries = (
            msgspec.structs.replace(
                entry_of(entity), status=BRIDGED, since=0, rev=0, full=False, head="", waits="", unavailable=None
            )
            for entity in self._roster.entities.values()
        )
        directory = Directory(
            epoch=self._epochs.epoch,
            roster_rev=self._roster.rev,
            version=settings.version,
            kinds=self._kinds,
            profiles=self._profiles(),
            entities=tuple(filter(is_encodable, entries)),
            wants_reply=host in self._requested,
        )
        body, listed = _encode(directory)
        envelope = control(settings.me, Kind.DIRECTORY, host, trace_id=settings.trace_id, now=now)
        actions: list[Action] = [self._links.publish(ForControl(), envelope, body)]
        if omitted := len(self._roster.entities) - listed:
            text = f"{omitted} agents do not fit in the directory, so {host} cannot address them"
            actions.append(
                AppendJournal("directory", None, None, settings.trace_id, host, "oversize", text, alarm=True)
            )
        return actions

    def on_directory(self, message: VerifiedEnvelope, now: Now) -> list[Action]:
        """Replace the known agents of a bridged host, unless a newer directory has been applied."""
        host, body = message.envelope.host, Directory.from_bytes(message.body)
        if host not in self._roster.bridged:
            raise Refused("unknown-kind", "DIRECTORY is accepted only from bridged hosts")
        check_epoch(body.epoch, now)
        known = self._roster.peers.get(host, Peer(host=host))
        is_plausible = known.epoch <= now.wall + MAX_EPOCH_AHEAD_MS
        if is_plausible and (body.epoch, body.roster_rev) < (known.epoch, known.roster_rev):
            return []
        self._requested.discard(host)
        if body.wants_reply:
            self._up_to_date.discard(host)
        entities = valid_entities(body.entities, self._settings.me.fleet_id, host)
        self._roster.apply_roster_part(host, body.roster_rev, entities, is_first=True, is_last=False)
        peer = msgspec.structs.replace(
            known,
            epoch=body.epoch,
            seq=0,
            roster_rev=body.roster_rev,
            version=body.version,
            kinds=tuple(body.kinds),
            profiles=tuple(body.profiles),
            has_left=False,
        )
        stored = RecordPeerEntities(host, self._roster.of_host(host), replace=True)
        return [stored, self._record_seen(peer, message.envelope, now)]

    def on_message(self, envelope: Envelope, now: Now) -> list[Action]:
        """Advance the last-seen time of the host that signed a verified parcel."""
        if self._is_missing(envelope.host):
            return []
        peer = self._roster.peers[envelope.host]
        is_later = min(envelope.ts, now.wall) >= peer.heard_at + LAST_SEEN_STEP_MS
        return [self._record_seen(peer, envelope, now)] if is_later else []

    def _record_seen(self, peer: Peer, envelope: Envelope, now: Now) -> RecordPeer:
        """Store `peer`. Only a clock that is ahead can be detected: one that is behind looks like a slow bridge."""
        seen_at, offset_ms = min(max(envelope.ts, peer.heard_at, 1), now.wall), max(0, envelope.ts - now.wall)
        peer = msgspec.structs.replace(peer, heard_at=seen_at, offset_ms=offset_ms, we_refuse="")
        self._roster.put_peer(peer)
        return RecordPeer(peer)


def _encode(directory: Directory) -> tuple[bytes, int]:
    """Encode a directory, dropping agents from its end until it fits. Also return the number that remain."""
    while True:
        count = len(directory.entities)
        try:
            return directory.to_bytes(), count
        except MalformedEnvelope:
            if count == 0:
                raise
            directory = msgspec.structs.replace(directory, entities=directory.entities[: count * 9 // 10])
