"""This host's identity and the hosts that it trusts, loaded from its keys (`identity.keys`) and the fleet file.

Invariants:
- A host's id cannot change once it is in a fleet. The id is stored with its key, not taken from the machine.
- Trust derives from one owner key, pinned at the first import.
- Installing a fleet file never loses a revocation: a revision is dropped only for one that supersedes it. The owner's
  host signs the merge of conflicting revisions at once, and every other host keeps them all until that arrives.
- A host that has joined no fleet is the only member of its own fleet, named `solo-…`.
"""

import dataclasses
from collections.abc import Callable

import msgspec

from fleettrio._util.files import locked
from fleettrio.config.paths import Paths
from fleettrio.config.settings import Config
from fleettrio.errors import ConfigError
from fleettrio.identity.keys import (
    HostKeyFile,
    make_host_key,
    make_operator_token,
    public_key,
    read_host_key,
    read_owner_key,
    read_pin,
    write_pin,
)
from fleettrio.identity.private_files import FLEET_FILE_LIMIT, read_private, write_private
from fleettrio.ids import FleetId, HostId
from fleettrio.wire.fleet import Fleet, solo_fleet
from fleettrio.wire.fleetfile import combine_files, read_fleet, sign_fleet
from fleettrio.wire.fleetmerge import is_news


@dataclasses.dataclass(frozen=True, slots=True)
class Identity:
    """This host's id and signing key, and the fleet that it trusts."""

    host: HostId
    fleet_id: FleetId
    key_gen: int
    seed: bytes = dataclasses.field(repr=False)
    fleet: Fleet
    is_solo: bool
    problem: str = ""
    """Why peers will refuse this host's messages, and how to fix it. Empty if the fleet file trusts its key."""


def load_identity(paths: Paths, config: Config) -> Identity:
    """Return this host's identity, creating a solo one if there is none. May raise `ConfigError`."""
    make_operator_token(paths)
    make_host_key(paths, config.host_id)
    identity = find_identity(paths, config)
    assert identity is not None  # the key was just created, and keys are never deleted
    return identity


def find_identity(paths: Paths, config: Config) -> Identity | None:
    """Return this host's identity, or None if it has no key yet. Writes nothing. May raise `ConfigError`."""
    key = read_host_key(paths)
    if key is None:
        return None
    if config.host.id and config.host.id != key.host:
        raise ConfigError(
            [f"host.id: is {config.host.id!r}, but this home's key was created for host {key.host!r}"],
            hint=f'set host.id = "{key.host}", or use another FLEETTRIO_HOME for another host',
        )
    fleet = load_fleet(paths)
    if fleet is None:
        return Identity(
            host=HostId(key.host),
            fleet_id=FleetId(key.solo),
            key_gen=key.gen,
            seed=key.seed_bytes,
            fleet=solo_fleet(FleetId(key.solo), public_key(key)),
            is_solo=True,
        )
    return Identity(
        host=HostId(key.host),
        fleet_id=fleet.fleet_id,
        key_gen=key.gen,
        seed=key.seed_bytes,
        fleet=fleet,
        is_solo=False,
        problem=_membership_problem(fleet, key),
    )


def load_fleet(paths: Paths) -> Fleet | None:
    """Return the fleet that this host has joined, if any. Raise `ConfigError` unless the pinned owner signed it."""
    data = read_private(paths.fleet_file, FLEET_FILE_LIMIT)
    if data is None:
        return None
    pin = read_pin(paths)
    if pin is None:
        raise ConfigError(
            [f"{paths.fleet_file} exists, but no owner key is pinned"],
            hint=f"rm {paths.fleet_file}, then `fleettrio host import FILE`",
        )
    return read_fleet(data, pinned_owner=bytes.fromhex(pin.key))


def import_fleet(paths: Paths, data: bytes, accept_owner: Callable[[Fleet], bool]) -> Fleet:
    """Verify and install a fleet file. If no owner is pinned yet, `accept_owner` must approve it first.

    Return the fleet that results. Raise `ConfigError`, without writing anything, if the file has another fleet or
    owner, is superseded by the installed one, or is not approved.
    """
    with locked(paths.keys_dir):
        pin = read_pin(paths)
        fleet = read_fleet(data, pinned_owner=None if pin is None else bytes.fromhex(pin.key))
        if pin is not None and fleet.fleet_id != pin.fleet:
            raise ConfigError([f"the file is for fleet {fleet.fleet_id!r}, but this host is in fleet {pin.fleet!r}"])
        current = load_fleet(paths) if pin is not None else None
        if current is not None and fleet.rev < current.rev and not is_news(fleet, current):
            raise ConfigError(
                [f"the fleet file is revision {fleet.rev}, but this host already has revision {current.rev}"],
                hint="export it again on the owner's host: fleettrio host export > fleet.cbor",
            )
        if pin is None:
            if not accept_owner(fleet):
                raise ConfigError(["the owner was not accepted; nothing was changed"])
            write_pin(paths, fleet)
        return _install(paths, data, fleet.owner_key)


def update_fleet(paths: Paths, data: bytes) -> None:
    """Install what a fleet file that arrived unrequested adds to the pinned owner's fleet.

    Raise `ConfigError` if another key signed it. A host that has joined no fleet installs nothing.
    """
    with locked(paths.keys_dir):
        current = load_fleet(paths)
        if current is None:
            return
        fleet = read_fleet(data, pinned_owner=current.owner_key)
        if fleet.fleet_id == current.fleet_id and is_news(fleet, current):
            _install(paths, data, current.owner_key)


def _install(paths: Paths, data: bytes, owner_key: bytes) -> Fleet:
    """Combine a verified fleet file with the installed one. The caller holds the lock."""
    installed = read_private(paths.fleet_file, FLEET_FILE_LIMIT)
    data = combine_files(installed or data, data, pinned_owner=owner_key)
    fleet = read_fleet(data, pinned_owner=owner_key)
    if fleet.conflicts and (owner := read_owner_key(paths)) and owner.public_key == owner_key:
        data = sign_fleet(msgspec.structs.replace(fleet, rev=fleet.rev + 1), owner.seed_bytes)
    if data != installed:
        write_private(paths.fleet_file, data, replace=True)
    return read_fleet(data, pinned_owner=owner_key)


def _membership_problem(fleet: Fleet, key: HostKeyFile) -> str:
    entry = fleet.hosts.get(HostId(key.host))
    if (HostId(key.host), key.gen) in fleet.revoked:
        return f"this host's key was revoked in fleet {fleet.fleet_id}; other hosts will refuse its messages"
    if entry is None:
        return (
            f"host {key.host!r} is not in the fleet file (revision {fleet.rev}): on the owner's host, "
            "run `fleettrio host add LINE` with the line that `fleettrio init` prints here, then import the new file"
        )
    if public_key(key) not in entry.keys:
        return f"the fleet file lists a different key for host {key.host!r}; other hosts will refuse its messages"
    return ""
