"""The files in `keys/`: the host key, the operator token, the owner key and the owner pin.

All of them are private files (`identity.private_files`), and error messages never quote their contents.
"""

from __future__ import annotations

import secrets
from pathlib import Path
from typing import TypeVar

import msgspec
from nacl.signing import SigningKey

from fleettrio.config.paths import Paths
from fleettrio.errors import ConfigError
from fleettrio.identity.private_files import FLEET_FILE_LIMIT, make_private_folder, read_private, write_private
from fleettrio.ids import FleetId, HostId
from fleettrio.usertext import decode_text
from fleettrio.wire.fleet import Fleet, HostKey
from fleettrio.wire.gids import solo_fleet_id

__all__ = (
    "HostKeyFile",
    "OwnerKeyFile",
    "OwnerPin",
    "make_host_key",
    "make_operator_token",
    "make_owner_key",
    "public_key",
    "read_host_key",
    "read_operator_token",
    "read_owner_key",
    "read_pin",
    "rename_host",
    "write_pin",
)

_File = TypeVar("_File", bound=msgspec.Struct)


class HostKeyFile(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """`keys/host.json`: the host's permanent signing key. `solo` is its fleet id until it joins a fleet."""

    host: str
    gen: int
    seed: str
    solo: str

    @property
    def seed_bytes(self) -> bytes:
        return bytes.fromhex(self.seed)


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
    write_private(paths.key_file, _to_json(renamed), replace=True)
    return renamed


def read_host_key(paths: Paths) -> HostKeyFile | None:
    data = read_private(paths.key_file)
    return None if data is None else _from_json(data, HostKeyFile, paths.key_file, hex_fields=("seed",))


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


def _from_json(data: bytes, kind: type[_File], file: Path, *, hex_fields: tuple[str, ...]) -> _File:
    """Decode a key file. The error for a damaged file never quotes its contents."""
    try:
        value = msgspec.json.decode(decode_text(data), type=kind)
        if all(len(bytes.fromhex(getattr(value, name))) == 32 for name in hex_fields):
            return value
    except ValueError:  # bad text, bad JSON and bad hex digits alike
        pass
    raise ConfigError([f"{file} is damaged: it is not a valid key file"], hint="restore it from a backup")
