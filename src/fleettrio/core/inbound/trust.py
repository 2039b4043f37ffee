"""Apply changes to the fleet file immediately, including to messages that are already queued."""

from __future__ import annotations

from fleettrio.core.fleet.links import BridgeLink
from fleettrio.core.fleet.roster import Roster
from fleettrio.core.inbound.inbox import Inbox
from fleettrio.core.model.actions import Action, RecordPeer
from fleettrio.core.model.events import TrustChanged
from fleettrio.core.model.handlers import Handlers
from fleettrio.ids import HostId, Now
from fleettrio.wire.fleet import Fleet

__all__ = ("Trust", "revoked_hosts")


class Trust:
    """Holds the current fleet file, which lists the trusted hosts and their grants."""

    def __init__(self, fleet: Fleet, roster: Roster, inbox: Inbox, bridge: BridgeLink) -> None:
        self._fleet_id = fleet.fleet_id
        self.fleet = fleet
        self._roster = roster
        self._inbox = inbox
        self._bridge = bridge
        roster.set_fleet(fleet.rev, fleet.hosts)
        bridge.set_trusted(self._trusted_hosts())
        self.handlers: Handlers = {TrustChanged: self.changed}

    def grants(self, host: HostId) -> frozenset[str]:
        return self.fleet.grants(host)

    def _trusted_hosts(self) -> list[HostId]:
        """Return the trusted hosts. There are none if this host joined the fleet after the daemon started."""
        has_joined = self.fleet.fleet_id == self._fleet_id
        return [host for host in self.fleet.hosts if has_joined and _is_trusted(self.fleet, host)]

    def changed(self, event: TrustChanged, now: Now) -> list[Action]:
        """Adopt a new fleet file: fail queued messages from revoked hosts and clear outdated refusals.

        The fleet id never changes while the daemon is running.
        """
        before, self.fleet = self.fleet, event.fleet
        self._roster.set_fleet(event.fleet.rev, event.fleet.hosts)
        self._bridge.set_trusted(self._trusted_hosts())
        actions: list[Action] = []
        for host in revoked_hosts(before, self.fleet):
            actions += self._inbox.revoke(host, now)
        for peer in list(self._roster.peers.values()):
            if peer.we_refuse and _is_trusted(self.fleet, peer.host):
                actions.append(RecordPeer(self._roster.note_refusal(peer.host, by_us="")))
        return actions


def revoked_hosts(before: Fleet, after: Fleet) -> list[HostId]:
    """Return the hosts that are trusted in `before` but not in `after`."""
    return [host for host in before.hosts if _is_trusted(before, host) and not _is_trusted(after, host)]


def _is_trusted(fleet: Fleet, host: HostId) -> bool:
    entry = fleet.hosts.get(host)
    return entry is not None and any((host, key.gen) not in fleet.revoked for key in entry.keys)
