"""The files in `keys/`: the host keys, the operator token, the owner key and the owner pin.

All of them are private files (`identity.private_files`), and error messages never quote their contents.
"""

import secrets
from pathlib import Path

import msgspec
from nacl.signing import SigningKey

from fleettrio._util.usertext import decode_text
from fleettrio.config.paths import Paths
from fleettrio.errors import ConfigError
from fleettrio.identity.private_files import FLEET_FILE_LIMIT, make_private_folder, read_private, write_private
from fleettrio.ids import FleetId, HostId
from fleettrio.wire.fleet import Fleet, HostKey
from fleettrio.wire.gids import solo_fleet_id


class HostKeyFile(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """`keys/host.json`: the host's current signing key. `solo` is its fleet id until it joins a fleet."""

    host: str
    gen: int
    seed: str
    solo: str

    @property
    def seed_bytes(self) -> bytes:
        return bytes.fromhex(self.seed)


class OldKey(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A replaced host key, and the time from which it is to be revoked."""

    key: HostKeyFile
    retire_at: int


class Rotation(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """`keys/rotation.json`: the state of a key rotation (`identity.rotation`). Exists only while one is unfinished."""

    next: HostKeyFile | None = None
    listed_in: int = 0
    """The first revision of the fleet file in which this host saw `next`."""
    old: tuple[OldKey, ...] = ()
    force: bool = False
    """Switch to `next` without waiting for other hosts."""
    retire: bool = False
    """Revoke the old keys right after the switch."""


class OwnerKeyFile(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """`keys/owner.json`: the key that signs the fleet file and so controls membership. Only the owner has it."""

    fleet: str
    seed: str

    @property
    def seed_bytes(self) -> bytes:
        return bytes.fromhex(self.seed)

    @property
    def public_key(self) -> bytes:
        return bytes(SigningKey(self.seed_bytes).verify_key)


class OwnerPin(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """`keys/owner.pin`: the public key of the only fleet owner that this host trusts."""

    fleet: str
    key: str


def make_host_key(paths: Paths, host: HostId) -> HostKeyFile:
    """Return the host key, creating one for `host` if there is none."""
    make_private_folder(paths.state_dir)
    fresh = HostKeyFile(
        host=host, gen=1, seed=secrets.token_bytes(32).hex(), solo=solo_fleet_id(secrets.token_bytes(16))
    )
    if not write_private(paths.key_file, _to_json(fresh), replace=False):
        existing = read_host_key(paths)
        assert existing is not None  # keys are never deleted
        return existing
    return fresh


def rename_host(paths: Paths, host: HostId) -> HostKeyFile:
    """Change the host's id but keep its key. Allowed only before it has joined a fleet or created a store."""
    key = read_host_key(paths)
    if key is None or key.host == host:
        return make_host_key(paths, host)
    if paths.store.exists() or read_private(paths.fleet_file, FLEET_FILE_LIMIT) is not None:
        raise ConfigError(
            [f"this home is already in use as host {key.host!r}, and a host id cannot be changed"],
            hint=f"omit --host to continue as {key.host!r}, or use another FLEETTRIO_HOME for another host",
        )
    renamed = msgspec.structs.replace(key, host=host)
    write_host_key(paths, renamed)
    return renamed


def read_host_key(paths: Paths) -> HostKeyFile | None:
    data = read_private(paths.key_file)
    return None if data is None else _from_json(data, HostKeyFile, paths.key_file, hex_fields=("seed",))


def write_host_key(paths: Paths, key: HostKeyFile) -> None:
    write_private(paths.key_file, _to_json(key), replace=True)


def read_rotation(paths: Paths, current: HostKeyFile) -> Rotation:
    """Return the state of the rotation. `current` decides whether an interrupted switch took place."""
    file = _rotation_file(paths)
    data = read_private(file)
    if data is None:
        return Rotation()
    found = _from_json(data, Rotation, file, hex_fields=())
    for key in filter(None, (found.next, *(old.key for old in found.old))):
        _from_json(_to_json(key), HostKeyFile, file, hex_fields=("seed",))
    old = tuple(one for one in found.old if one.key.gen < current.gen)
    if found.next is not None and found.next.gen > current.gen:
        return msgspec.structs.replace(found, old=old)
    return Rotation(old=old, retire=found.retire and bool(old))


def write_rotation(paths: Paths, rotation: Rotation) -> None:
    """Store the state of the rotation, or delete its file if no key is left in it."""
    if rotation.next is None and not rotation.old:
        _rotation_file(paths).unlink(missing_ok=True)
    else:
        write_private(_rotation_file(paths), _to_json(rotation), replace=True)


def _rotation_file(paths: Paths) -> Path:
    return paths.keys_dir / "rotation.json"


def read_owner_key(paths: Paths) -> OwnerKeyFile | None:
    """Return the owner key, or None if this is not the owner's host."""
    data = read_private(paths.owner_key_file)
    return None if data is None else _from_json(data, OwnerKeyFile, paths.owner_key_file, hex_fields=("seed",))


def make_operator_token(paths: Paths) -> str:
    """Return the token that authenticates this host's operator, creating it if there is none."""
    make_private_folder(paths.state_dir)
    fresh = secrets.token_urlsafe(32)
    if write_private(paths.token_file, fresh.encode() + b"\n", replace=False):
        return fresh
    existing = read_operator_token(paths)
    assert existing is not None  # the token is never deleted
    return existing


def read_operator_token(paths: Paths) -> str | None:
    data = read_private(paths.token_file)
    if data is None:
        return None
    token = data.decode("ascii", "replace").strip()
    if len(token) < 32:
        raise ConfigError(
            [f"{paths.token_file} contains no valid token"], hint=f"rm {paths.token_file}, then fleettrio init"
        )
    return token


def make_owner_key(paths: Paths, fleet_id: FleetId) -> OwnerKeyFile:
    """Create the key that signs the fleet file of `fleet_id`. Raise `ConfigError` if one already exists."""
    fresh = OwnerKeyFile(fleet=fleet_id, seed=secrets.token_bytes(32).hex())
    if not write_private(paths.owner_key_file, _to_json(fresh), replace=False):
        raise ConfigError([f"an owner key already exists: {paths.owner_key_file}"], hint="fleettrio host list")
    return fresh


def public_key(key: HostKeyFile) -> HostKey:
    """Return the public half of a host key, in the form that the fleet file uses."""
    return HostKey(HostId(key.host), key.gen, bytes(SigningKey(key.seed_bytes).verify_key))


def read_pin(paths: Paths) -> OwnerPin | None:
    data = read_private(paths.owner_pin_file)
    return None if data is None else _from_json(data, OwnerPin, paths.owner_pin_file, hex_fields=("key",))


def write_pin(paths: Paths, fleet: Fleet) -> None:
    pin = OwnerPin(fleet=fleet.fleet_id, key=fleet.owner_key.hex())
    write_private(paths.owner_pin_file, _to_json(pin), replace=True)


def _to_json(value: msgspec.Struct) -> bytes:
    return msgspec.json.format(msgspec.json.encode(value)) + b"\n"


def _from_json[File: msgspec.Struct](data: bytes, kind: type[File], file: Path, *, hex_fields: tuple[str, ...]) -> File:
    """Decode a key file. The error for a damaged file never quotes its contents."""
    try:
        value = msgspec.json.decode(decode_text(data), type=kind)
        if all(len(bytes.fromhex(getattr(value, name))) == 32 for name in hex_fields):
            return value
    except ValueError:  # bad text, bad JSON and bad hex digits alike
        pass
    raise ConfigError([f"{file} is damaged: it is not a valid key file"], hint="restore it from a backup")
