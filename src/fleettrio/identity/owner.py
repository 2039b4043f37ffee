"""Operations of the fleet's owner: create the fleet and change its hosts. Each signs a new revision."""

import contextlib
import time
from collections.abc import Callable, Iterator

import msgspec

from fleettrio._util.files import locked
from fleettrio.config.paths import Paths
from fleettrio.errors import ConfigError
from fleettrio.identity.host import load_fleet
from fleettrio.identity.keys import OwnerKeyFile, make_owner_key, public_key, read_host_key, read_owner_key, write_pin
from fleettrio.identity.private_files import FLEET_FILE_LIMIT, read_private, write_private
from fleettrio.ids import FleetId, HostId, WallMs
from fleettrio.wire.fleet import DEFAULT_GRANTS, OWN_GRANTS, SERIES_SIZE, Fleet, FleetHost, HostKey, series_of
from fleettrio.wire.fleetfile import read_fleet, sign_fleet

FLEET_LIFE_MS = 365 * 24 * 60 * 60 * 1000
"""How long a signed fleet file is valid. Expiry causes warnings, but stops nothing."""


def create_fleet(paths: Paths, fleet_id: FleetId, now: WallMs) -> Fleet:
    """Create an owner key and revision 1 of a fleet whose only member is this host, with the `report` grant."""
    if read_private(paths.fleet_file, FLEET_FILE_LIMIT) is not None:
        raise ConfigError([f"this host is already in a fleet ({paths.fleet_file})"], hint="fleettrio host list")
    key = read_host_key(paths)
    if key is None:
        raise ConfigError(["this host has no key yet"], hint="fleettrio init")
    owner = make_owner_key(paths, fleet_id)
    own = FleetHost(
        host=HostId(key.host),
        keys=(public_key(key),),
        grants=DEFAULT_GRANTS | {"report"},
        not_after=WallMs(now + FLEET_LIFE_MS),
    )
    fleet = Fleet(
        fleet_id=fleet_id,
        rev=1,
        not_after=WallMs(now + FLEET_LIFE_MS),
        hosts={own.host: own},
        revoked=frozenset(),
        owner_key=owner.public_key,
    )
    write_pin(paths, fleet)
    return _install(paths, fleet, owner)


def add_host(
    paths: Paths,
    added: HostKey,
    grants: frozenset[str],
    now: WallMs,
    coord_id: str | None = None,
    *,
    own: bool = False,
    replace: bool = False,
) -> Fleet:
    """Add a host or update its grants, and sign the next revision. Raise `ConfigError` without the owner key.

    In a coordinator's fleet, `coord_id` names the contact on that host. None keeps the current name. With `own`, both
    that host and this one also get `OWN_GRANTS`. With `replace`, a key of a higher series replaces the listed ones.
    """
    with revising(paths, now) as (fleet, sign):
        known = fleet.hosts.get(added.host)
        new_id = "the machine needs another host id: run `fleettrio init --host ID` there with a new FLEETTRIO_HOME"
        if fleet.is_revoked(added.host):
            raise ConfigError([f"host {added.host!r} was revoked"], hint=new_id)
        keys = known.keys if known is not None else (added,)
        if known is not None and fleet.key(added.host, added.gen) != added.key:
            is_newer = series_of(added.gen) > known.series
            if not (replace and is_newer):
                command = "add --replace" if is_newer else f"run `fleettrio invite {added.host} --replace`"
                raise ConfigError(
                    [f"host {added.host!r} is already in the fleet with a different key"],
                    hint=f"to replace that machine, {command}; otherwise {new_id}",
                )
            _refuse_own_host(paths, added.host, "replace")
            keys += (added,)
        entry = FleetHost(
            host=added.host,
            keys=keys,
            grants=grants,
            not_after=_renewed(known, now),
            coord_id=coord_id if coord_id is not None else known.coord_id if known else "",
        )
        paired = fleet.host_of_lead(entry.coord_id)
        if paired not in (None, added.host):
            raise ConfigError(
                [f"coordId {coord_id!r} already belongs to the contact on {paired}"], hint="fleettrio host list"
            )
        revoked = fleet.revoked | entry.replaced_keys()
        changed = msgspec.structs.replace(fleet, hosts={**fleet.hosts, added.host: entry}, revoked=revoked)
        return sign(_with_own(paths, changed, added.host, now) if own else changed)


def replacing_generation(fleet: Fleet, host: HostId, now: WallMs) -> int:
    """Return the generation of a key that replaces those of `host`. Raise `ConfigError` if it is not listed.

    The series is the date as YYMMDD, so that it also exceeds any that a restored owner has forgotten.
    """
    today = int(time.strftime("%y%m%d", time.gmtime(now // 1000)))
    return max(today, _entry(fleet, host).series + 1) * SERIES_SIZE + 1


def revoke_host(paths: Paths, host: HostId, now: WallMs) -> Fleet:
    """Revoke every key of `host` and sign the next revision. Raise `ConfigError` without the owner key."""
    with revising(paths, now) as (fleet, sign):
        entry = _entry(fleet, host)
        if not fleet.trusts(host):
            raise ConfigError([f"host {host!r} is already revoked"], hint="fleettrio host list")
        return sign(_revoked(paths, fleet, entry, "revoke"))


def remove_host(paths: Paths, host: HostId, now: WallMs) -> Fleet:
    """Revoke `host` and drop its entry. Its revoked keys stay listed. Sign nothing if it was removed before."""
    with revising(paths, now) as (fleet, sign):
        if host not in fleet.hosts and fleet.is_revoked(host):
            return fleet
        revoked = _revoked(paths, fleet, _entry(fleet, host), "remove")
        return sign(msgspec.structs.replace(revoked, hosts={k: v for k, v in fleet.hosts.items() if k != host}))


def change_grants(
    paths: Paths, host: HostId, grants: frozenset[str], now: WallMs, *, remove: bool = False, own: bool = False
) -> Fleet:
    """Add grants to a trusted host, or remove them. Sign nothing if that changes nothing.

    `own` stands for the grants of `_with_own`. This host gets them as well. With `remove`, it keeps `OWN_GRANTS`, and
    `host` neither manages nor is managed by any other.
    """
    with revising(paths, now) as (fleet, sign):
        entry = _entry(fleet, host)
        if not fleet.trusts(host):
            raise ConfigError([f"cannot change the grants of {host!r}: it is revoked"], hint="fleettrio host list")
        named = grants | OWN_GRANTS if own else grants
        changed = _with_grants(fleet, host, entry.grants - named if remove else entry.grants | named, now)
        if own and not remove:
            changed = _with_own(paths, changed, host, now)
        for other in fleet.hosts if own and remove else ():
            changed = _with_grants(changed, host, changed.grants(host) - {f"manage:{other}"}, now)
            changed = _with_grants(changed, other, changed.grants(other) - {f"manage:{host}"}, now)
        return fleet if changed is fleet else sign(changed)


def _with_own(paths: Paths, fleet: Fleet, host: HostId, now: WallMs) -> Fleet:
    """Add `OWN_GRANTS` to `host` and to the owner's host, and let `host` and every own host manage each other."""
    key = read_host_key(paths)
    if key is None:
        raise ConfigError(["this host has no key yet"], hint="fleettrio init")
    for each in (host, HostId(key.host)):
        fleet = _with_grants(fleet, each, fleet.grants(each) | OWN_GRANTS, now)
    for other in [each for each in fleet.hosts if each != host and fleet.trusts(each) and "own" in fleet.grants(each)]:
        fleet = _with_grants(fleet, host, fleet.grants(host) | {f"manage:{other}"}, now)
        fleet = _with_grants(fleet, other, fleet.grants(other) | {f"manage:{host}"}, now)
    return fleet


def _with_grants(fleet: Fleet, host: HostId, grants: frozenset[str], now: WallMs) -> Fleet:
    """Replace the grants of `host`. Return `fleet` itself if they are the same."""
    entry = _entry(fleet, host)
    if grants == entry.grants:
        return fleet
    changed = msgspec.structs.replace(entry, grants=grants, not_after=_renewed(entry, now))
    return msgspec.structs.replace(fleet, hosts={**fleet.hosts, host: changed})


def _renewed(entry: FleetHost | None, now: WallMs) -> WallMs:
    """Return the expiry time of an entry that changes now. It rises even if the clock has gone back."""
    return WallMs(max(now + FLEET_LIFE_MS, entry.not_after + 1 if entry else 0))


def _install(paths: Paths, fleet: Fleet, owner: OwnerKeyFile) -> Fleet:
    data = sign_fleet(fleet, owner.seed_bytes)
    write_private(paths.fleet_file, data, replace=True)
    return read_fleet(data, pinned_owner=owner.public_key)


def _entry(fleet: Fleet, host: HostId) -> FleetHost:
    if host not in fleet.hosts:
        raise ConfigError([f"no host {host!r} in this fleet (hosts: {' '.join(sorted(fleet.hosts))})"])
    return fleet.hosts[host]


def _refuse_own_host(paths: Paths, host: HostId, action: str) -> None:
    own = read_host_key(paths)
    if own is not None and own.host == host:
        raise ConfigError([f"cannot {action} {host!r}: it is the owner's host"])


def _revoked(paths: Paths, fleet: Fleet, entry: FleetHost, action: str) -> Fleet:
    _refuse_own_host(paths, entry.host, action)
    return msgspec.structs.replace(fleet, revoked=fleet.revoked | {(key.host, key.gen) for key in entry.keys})


def owned_fleet(paths: Paths) -> tuple[OwnerKeyFile, Fleet]:
    """Return the owner key and the current revision. Raise `ConfigError` unless this is the owner's host."""
    owner, fleet = read_owner_key(paths), load_fleet(paths)
    if owner is None or fleet is None:
        raise ConfigError(
            ["only the owner's host can change the fleet, and this host has no owner key"],
            hint="run this command on the owner's host"
            + ("" if fleet else ", or found a fleet with `fleettrio up --with-broker`"),
        )
    return owner, fleet


@contextlib.contextmanager
def revising(paths: Paths, now: WallMs) -> Iterator[tuple[Fleet, Callable[[Fleet], Fleet]]]:
    """Yield the current revision and a function that signs and installs a changed copy as the next one.

    Commands and the daemon both sign revisions. The lock keeps two of them from getting the same number.
    """

    def sign(changed: Fleet) -> Fleet:
        revision = msgspec.structs.replace(changed, rev=fleet.rev + 1, not_after=WallMs(now + FLEET_LIFE_MS))
        return _install(paths, revision, owner)

    with locked(paths.keys_dir):
        owner, fleet = owned_fleet(paths)
        yield fleet, sign
