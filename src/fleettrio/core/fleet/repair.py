"""Decide when to send the fleet file to a peer whose heartbeats keep announcing an older or a conflicting revision.

A new revision normally reaches every host at once, so nothing is sent for the first two heartbeats. After that, the
hosts that have it take turns in the order of their ids, and the first success ends the repair.
"""

from fleettrio.core.fleet.roster import Roster
from fleettrio.ids import HostId, Now

TURN_BEATS = 2
REPEAT_S = 60.0


class RepairSchedule:
    """The time at which each outdated peer is next sent this host's revision."""

    def __init__(self, host: HostId, roster: Roster, beat_s: float) -> None:
        self._host = host
        self._roster = roster
        self._turn_s = TURN_BEATS * beat_s
        self._due_at: dict[tuple[HostId, bytes], float] = {}

    def due(self, now: Now, *, at_once: bool = False) -> list[HostId]:
        """Return the peers to send the file to now. Call this about once per heartbeat.

        The host that has just published the revision sets `at_once`, because other regions have not received it.
        """
        roster = self._roster
        online = [peer for peer in roster.peers.values() if not roster.is_offline(peer.host, now.wall)]
        turn = 1 + sum(not roster.is_outdated(peer) and peer.host < self._host for peer in online)
        outdated = [(peer.host, roster.trust_digest) for peer in online if roster.is_outdated(peer)]
        self._due_at = {key: self._due_at.get(key, now.mono + turn * self._turn_s) for key in outdated}
        due = [key for key, at in self._due_at.items() if at_once or at <= now.mono]
        self._due_at.update(dict.fromkeys(due, now.mono + REPEAT_S))
        return [host for host, _ in due]
