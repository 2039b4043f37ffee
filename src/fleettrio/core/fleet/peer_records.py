"""Decide when a heartbeat is stored, so that an idle fleet causes one commit a minute.

Invariants:
1. A heartbeat is stored at once if it changes more than `seq`, `heard_at` and, by up to a second, the clock offset. In
   particular, a new epoch and a shutdown are never lost.
2. The stored `heard_at` is less than a minute behind. The peers that are behind share one commit.
3. The store catches up at shutdown, at the end of a session and after a failed write, so only a crash loses heartbeats.
4. After a restart, a peer may have been seen until `Roster.maybe_seen_until`. Claims lapse from that time. A heartbeat
   written before it may be the replay of a lost one, so it counts as received when it was written.
"""

import msgspec

from fleettrio.core.fleet.roster import Roster
from fleettrio.core.model.actions import Action, RecordPeer
from fleettrio.core.model.handlers import TimerHandlers
from fleettrio.core.model.rows import Peer
from fleettrio.core.model.timers import Timers, at_wall
from fleettrio.ids import HostId, Now, WallMs
from fleettrio.wire.signing import SKEW_MS

MAX_LAG_MS = 60_000
MAX_OFFSET_ERROR_MS = 1_000
_TIMER = ("store-peers",)


class PeerRecords:
    """Tracks the peers whose stored record is behind the roster."""

    def __init__(self, roster: Roster, timers: Timers) -> None:
        self._roster = roster
        self._timers = timers
        self._behind: dict[HostId, Peer] = {}
        """The record of each peer before its first heartbeat that was not stored."""
        self.timer_handlers: TimerHandlers = {_TIMER[0]: lambda _, __: self.flush()}

    def start(self, now: Now) -> None:
        """Allow for the heartbeats that the previous process may not have stored."""
        for peer in self._roster.peers.values():
            if peer.heard_at and not peer.has_left and peer.host not in self._roster.bridged:
                until = min(peer.heard_at + MAX_LAG_MS, now.wall)
                self._roster.note_maybe_seen(peer.host, WallMs(max(peer.heard_at, until)))

    def backdate(self, peer: Peer, sent_at: WallMs) -> Peer | None:
        """Return the record for a heartbeat that may be a replay (invariant 4), or None if it is certainly new."""
        until = self._roster.maybe_seen_until.get(peer.host)
        if until is None:
            return None
        known = self._roster.peers[peer.host]
        offset_ms = known.offset_ms if known.offset_ms <= SKEW_MS else 0  # a larger one comes from refused heartbeats
        written_at = sent_at - offset_ms
        if peer.epoch != known.epoch or peer.has_left or written_at > until + MAX_OFFSET_ERROR_MS:
            return None
        heard_at = min(max(written_at, known.heard_at), peer.heard_at)
        return msgspec.structs.replace(peer, heard_at=heard_at, offset_ms=offset_ms)

    def on_heartbeat(self, before: Peer | None, peer: Peer, now: Now) -> list[Action]:
        """Store a peer that a heartbeat has updated, now or within a minute."""
        if before is not None and _is_routine(before, peer):
            stored = self._behind.get(peer.host)
            if stored is None:
                self._behind[peer.host] = before
                self._timers.set_if_earlier(_TIMER, at_wall(WallMs(before.heard_at + MAX_LAG_MS), now))
            if stored is None or _is_close(stored, peer):
                return []
        self._behind.pop(peer.host, None)
        return [RecordPeer(peer)]

    def flush(self) -> list[Action]:
        """Store every peer that is behind."""
        behind, self._behind, peers = self._behind, {}, self._roster.peers
        self._timers.cancel(_TIMER)
        return [RecordPeer(peers[host]) for host in behind if host in peers]

    def session_closed(self, now: Now) -> None:
        """Catch up in a separate batch, whose failure cannot change the results of the session's calls."""
        if self._behind:
            self._timers.set(_TIMER, now.mono)

    def on_store_recovered(self, _: Now) -> list[Action]:
        """Store every peer, because no later heartbeat repeats a change whose write failed."""
        self._behind = dict(self._roster.peers)
        return self.flush()


def _is_close(old: Peer, new: Peer) -> bool:
    return 0 <= new.heard_at - old.heard_at < MAX_LAG_MS and abs(new.offset_ms - old.offset_ms) <= MAX_OFFSET_ERROR_MS


def _is_routine(before: Peer, peer: Peer) -> bool:
    same = msgspec.structs.replace(before, seq=peer.seq, heard_at=peer.heard_at, offset_ms=peer.offset_ms)
    return same == peer and _is_close(before, peer)
