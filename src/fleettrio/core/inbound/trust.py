"""Apply changes to the fleet file immediately, including to messages that are already queued."""

from fleettrio.core.fleet.links import Links
from fleettrio.core.fleet.roster import Roster
from fleettrio.core.inbound.gate import Hold
from fleettrio.core.inbound.inbox import Inbox
from fleettrio.core.model.actions import Action, ForgetPeer, RecordPeer
from fleettrio.core.model.endings import HOST_REVOKED
from fleettrio.core.model.events import FleetFileChecked, TrustChanged
from fleettrio.core.model.handlers import CoreCallbacks, Handlers, TimerHandlers
from fleettrio.core.model.rows import InboxRow
from fleettrio.core.model.settings import Settings
from fleettrio.core.model.timers import Timers
from fleettrio.core.state.outbox import Outbox
from fleettrio.ids import HostId, Now, Seconds
from fleettrio.wire.fleet import Fleet

LAST_RECEIPTS_S = 30.0
"""How long a revoked host waits for the outcomes of its messages. It can no longer ask for them."""


class Trust:
    """Holds the current fleet file, which lists the trusted hosts and their grants."""

    def __init__(
        self,
        settings: Settings,
        roster: Roster,
        inbox: Inbox,
        outbox: Outbox,
        links: Links,
        timers: Timers,
        *,
        callbacks: CoreCallbacks,
    ) -> None:
        fleet = settings.fleet
        self.awaits_fleet_file = settings.awaits_fleet_file
        self.allows_steering = settings.allows_steering
        self._outbox = outbox
        self._fleet_id = fleet.fleet_id
        self.fleet = fleet
        self._roster = roster
        self._inbox = inbox
        self._links = links
        self._timers = timers
        self._callbacks = callbacks
        self._host = settings.me.host
        self._apply()
        self.handlers: Handlers = {TrustChanged: self.changed, FleetFileChecked: self._checked}
        self.timer_handlers: TimerHandlers = {"revoked": self._end_sent}

    def _apply(self) -> None:
        self._roster.set_fleet(self.fleet)
        self._links.set_fleet(self.fleet, self._host)
        self._links.bridge.set_trusted(self._trusted_hosts())

    def start(self, now: Now) -> list[Action]:
        """Apply the revocations and removals that were installed while the daemon was stopped or its store failed."""
        return self._cut_off(sorted(self.fleet.revoked_hosts()), now)

    def check(self, row: InboxRow, now: Now) -> Hold | None:
        """Hold another host's message until the first check for a revocation. This is a delivery policy."""
        if self.awaits_fleet_file and not self._roster.is_local(row.from_host):
            return Hold("checking for a newer fleet file", allows_overtaking=True)
        return None

    def _checked(self, _: FleetFileChecked, now: Now) -> list[Action]:
        self.awaits_fleet_file = False
        return self._inbox.intake.release(list(self._roster.entities), now)

    def _cut_off(self, revoked: list[HostId], now: Now) -> list[Action]:
        """Fail the queued messages from `revoked`, finish those to them, and forget the removed hosts.

        If this host is among them, the messages from all others fail. Those between local agents do not depend on its
        key, so they outlive its revocation. Messages to a bridged host stay open, because they can still be recalled.
        """
        actions: list[Action] = []
        for host in revoked:
            if not self._roster.is_local(host):
                actions += self._inbox.revoke(host, now)
        for host in sorted(self.fleet.hosts.keys() - {self._host}) if self._host in revoked else ():
            actions += self._inbox.revoke(host, now, reason=HOST_REVOKED)
            self._timers.set_if_unset(("revoked", host), Seconds(now.mono + LAST_RECEIPTS_S))
        for host in sorted(self._roster.removed_hosts | (self._roster.revoked_hosts - self._roster.bridged)):
            actions += self._outbox.host_removed(host, now)
        for host in sorted(self._roster.removed_hosts):
            if host in self._roster.peers:
                self._roster.forget(host)
                actions.append(ForgetPeer(host))
        return [*actions, *self._callbacks.hosts_revoked(now)] if revoked else actions

    def _end_sent(self, name: tuple[str, ...], now: Now) -> list[Action]:
        host = HostId(name[0])
        if host in self._roster.bridged:
            return []
        return [*self._outbox.host_removed(host, now), *self._callbacks.hosts_revoked(now)]

    def grants(self, host: HostId) -> frozenset[str]:
        """Return the grants of `host` that apply on this one."""
        return self.fleet.grants_on(host, self._host)

    def may_steer(self, host: HostId, grant: str) -> bool:
        """Return whether the operator of `host` may `peek` at, `interrupt` or `approve` for this host's agents."""
        return (self.allows_steering or host == self._host) and self.fleet.may_steer(host, self._host, grant)

    def is_managed_by(self, host: HostId) -> bool:
        """Return whether the operator of `host` may do here what this host's own may do to its agents."""
        return (self.allows_steering or host == self._host) and self.fleet.manages(host, self._host)

    def lack_of(self, grant: str, host: HostId) -> tuple[str, str]:
        """Return the reason and the text for an operator who may not steer."""
        if self.allows_steering:
            return "not-granted", f"{host} does not have the `{grant}` grant"
        return "steering-off", f"{self._host} refuses steering from other hosts"

    def rights(self) -> dict[HostId, list[str]]:
        """Return what other hosts may do to this host's agents besides messaging them."""
        return rights_over(self.fleet, self._host, steering=self.allows_steering)

    def _trusted_hosts(self) -> list[HostId]:
        """Return the trusted hosts. There are none if this host joined the fleet after the daemon started."""
        has_joined = self.fleet.fleet_id == self._fleet_id
        return [host for host in self.fleet.hosts if has_joined and self.fleet.trusts(host)]

    def changed(self, event: TrustChanged, now: Now) -> list[Action]:
        """Adopt a new fleet file: fail queued messages from revoked hosts and clear outdated refusals.

        The fleet id never changes while the daemon is running.
        """
        before, self.fleet = self.fleet, event.fleet
        self._apply()
        actions = self._cut_off(revoked_hosts(before, self.fleet), now)
        for peer in list(self._roster.peers.values()):
            if peer.we_refuse and self.fleet.trusts(peer.host):
                actions.append(RecordPeer(self._roster.note_refusal(peer.host, by_us="")))
        return [*actions, *self._callbacks.fleet_changed(now)]


def rights_over(fleet: Fleet, target: HostId, *, steering: bool) -> dict[HostId, list[str]]:
    """Return what other hosts may do to the agents on `target` besides messaging them, with or without steering."""
    found = {}
    for host in sorted(filter(fleet.trusts, fleet.hosts.keys() - {target})):
        rights = [one for one in ("peek", "interrupt", "approve") if steering and fleet.may_steer(host, target, one)]
        rights += ["manage"] if steering and fleet.manages(host, target) else []
        grants = fleet.grants_on(host, target)
        found[host] = rights + sorted(one for one in grants if one.startswith(("pause", "stop", "spawn:")))
    return {host: rights for host, rights in found.items() if rights}


def revoked_hosts(before: Fleet, after: Fleet) -> list[HostId]:
    """Return the hosts that are trusted in `before` but not in `after`."""
    return [host for host in before.hosts if before.trusts(host) and not after.trusts(host)]
