"""Make the managed broker's logins match the fleet file and the open invitations.

| Login | Result |
|---|---|
| Of a revoked host, or of an invitation that is not open | Deleted, and its connections closed |
| Of a trusted host | Gets the permissions that its grants call for |
| Of a host that the fleet file does not mention | Kept and reported |

The last kind exists after the owner was restored from an older fleet file. That host may hold the only newer file, and
its password hash exists nowhere else. For the same reason, a missing login cannot be created, only reported.

The supervisor, the daemon and commands all call `reconcile`. Each reads the files under one lock, so none acts on an
older decision than the one before it. All calls block.
"""

from collections.abc import Iterable

import msgspec

from fleettrio._util.files import locked
from fleettrio.config.paths import Paths
from fleettrio.core.model.topology import Permissions, permissions_of
from fleettrio.deploy.broker.admin import ManagedBroker
from fleettrio.identity.host import load_fleet
from fleettrio.identity.invitations import list_invitations
from fleettrio.ids import HostId, WallMs
from fleettrio.wire.fleet import Fleet

_TEMPORARY_PREFIX = "invitation."
"""No host id contains a dot."""


class Mismatches(msgspec.Struct, frozen=True):
    """The differences that only the operator can resolve."""

    unlisted: tuple[str, ...] = ()
    """Logins that the fleet file neither lists nor revokes."""
    missing: tuple[str, ...] = ()
    """Trusted hosts with neither a login nor an open invitation. Empty if hosts may use another region's broker."""


def reconcile(paths: Paths, broker: ManagedBroker, now: WallMs) -> Mismatches:
    """Apply the fleet file and the invitations to the running broker. May raise `FleetTrioError` or `OSError`."""
    with locked(broker.folder):
        logins = broker.list_logins()  # first, because an invitation is recorded before its login is created
        fleet = load_fleet(paths)
        invited = {record.login: record.host for record in list_invitations(paths) if record.is_open(now)}
        temporary = {user for user in logins if user.startswith(_TEMPORARY_PREFIX)}
        revoked = _revoked(fleet, logins) - {broker.own_login}
        if ended := revoked | (temporary - invited.keys()):
            broker.remove_logins(*sorted(ended))
        if fleet is None:
            return Mismatches()
        trusted = {str(host) for host in fleet.hosts if fleet.trusts(host)}
        relays = {user for user in logins if "report" in fleet.grants(user) and is_for_relay(logins[user].write)}
        for host in sorted((trusted & logins.keys()) - relays):
            if logins[host] != (wanted := _permissions(fleet, host)):
                # The broker checks permissions only when a consumer starts, so losing one must end the connections.
                broker.set_permissions(host, wanted, disconnect=logins[host] != permissions_of(host))
    missing = () if relays else trusted - logins.keys() - set(invited.values())
    unlisted = logins.keys() - trusted - revoked - temporary - {broker.own_login}
    return Mismatches(tuple(sorted(unlisted)), tuple(sorted(missing)))


def set_host_login(paths: Paths, broker: ManagedBroker, host: HostId, password_hash: str) -> None:
    """Create the login of a host that has joined, or replace its password, unless it has been revoked meanwhile."""
    with locked(broker.folder):
        if (fleet := load_fleet(paths)) and fleet.trusts(host):
            broker.set_login(host, password_hash, _permissions(fleet, host))


def ended_logins(paths: Paths, now: WallMs) -> set[str]:
    """Return the logins that must no longer work, as far as the files name them. May raise `ConfigError`."""
    fleet = load_fleet(paths)
    temporary = {record.login for record in list_invitations(paths) if record.login and not record.is_open(now)}
    return temporary | _revoked(fleet, (host for host, _ in fleet.revoked) if fleet else ())


def _revoked(fleet: Fleet | None, users: Iterable[str]) -> set[str]:
    return {user for user in users if fleet and fleet.is_revoked(user)}


def _permissions(fleet: Fleet, host: str) -> Permissions:
    return permissions_of(host, is_reporter="report" in fleet.grants(host))


def is_for_relay(write_pattern: str) -> bool:
    """Return whether a login with this permission is for a relay or a link, which the fleet file does not record."""
    return r"fleet\.relay" in write_pattern
