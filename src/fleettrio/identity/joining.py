"""The progress of this host's `fleettrio join`, in `keys/join.json`.

The key and password are saved before the request is sent, and the fleet file before anything is installed. An
interrupted join therefore continues with the key that the owner may already have accepted.
"""

import secrets
from pathlib import Path

import msgspec

from fleettrio.config.paths import Paths
from fleettrio.errors import ConfigError
from fleettrio.identity.host import import_fleet, load_fleet
from fleettrio.identity.keys import HostKeyFile, make_operator_token, public_key, read_host_key, write_host_key
from fleettrio.identity.private_files import FLEET_FILE_LIMIT, read_private, write_private
from fleettrio.ids import Gid
from fleettrio.wire.fleet import Fleet
from fleettrio.wire.fleetfile import read_fleet
from fleettrio.wire.fleetmerge import is_news
from fleettrio.wire.gids import solo_fleet_id
from fleettrio.wire.invitation import Invitation, JoinRefused


class JoinProgress(msgspec.Struct, frozen=True):
    """A join that was begun. Once it is finished, only `invitation` remains."""

    invitation: str
    key: HostKeyFile | None = None
    password: str = ""
    fleet_file: bytes = b""
    former_gids: tuple[Gid, ...] = ()
    """The agents of the machine that this one replaces (`daemon.fleet.adoption`)."""


def read_progress(paths: Paths) -> JoinProgress | None:
    data = read_private(_file(paths), 2 * FLEET_FILE_LIMIT)
    try:
        return None if data is None else msgspec.json.decode(data, type=JoinProgress)
    except msgspec.DecodeError:
        raise ConfigError([f"{_file(paths)} is damaged"], hint="delete it and join again") from None


def save_progress(paths: Paths, progress: JoinProgress | None) -> None:
    if progress is None:
        _file(paths).unlink(missing_ok=True)
    else:
        write_private(_file(paths), msgspec.json.encode(progress), replace=True)


def begin_join(paths: Paths, invitation: Invitation, earlier: JoinProgress | None) -> JoinProgress:
    """Choose the key and password to join with. Writes nothing. Raise `JoinRefused` if the host is in another fleet."""
    key, fleet = read_host_key(paths), load_fleet(paths)
    hint = "a host belongs to one fleet under one id; set FLEETTRIO_HOME to another directory to run a second host"
    if fleet is not None and (fleet.fleet_id, fleet.owner_key) != (invitation.fleet_id, invitation.owner):
        raise JoinRefused("other-fleet", f"this host already belongs to another fleet ({fleet.fleet_id})", hint)
    if fleet is not None and key is not None and key.host != invitation.host:
        raise JoinRefused("other-host", f"the invitation is for {invitation.host}, but this is host {key.host}", hint)
    resumed = earlier if earlier is not None and earlier.invitation == invitation.id else None
    if earlier is not None and earlier.key is not None and (fleet is None or (resumed and invitation.new_gen)):
        key = earlier.key if key is None else msgspec.structs.replace(earlier.key, solo=key.solo)
    if key is None:
        key = HostKeyFile(invitation.host, 1, secrets.token_hex(32), solo_fleet_id(secrets.token_bytes(16)))
    key = msgspec.structs.replace(key, host=invitation.host)
    if resumed:
        return msgspec.structs.replace(resumed, key=key)
    if invitation.new_gen:
        key = msgspec.structs.replace(key, gen=invitation.new_gen, seed=secrets.token_bytes(32).hex())
    return JoinProgress(invitation.id, key, secrets.token_urlsafe(32))


def install_identity(paths: Paths, invitation: Invitation, key: HostKeyFile, fleet_file: bytes) -> Fleet:
    """Install the host key, the owner pin and the fleet file. The daemon must not be running."""
    fleet, current = read_fleet(fleet_file, pinned_owner=invitation.owner), load_fleet(paths)
    if fleet.fleet_id != invitation.fleet_id or fleet.key(key.host, key.gen) != public_key(key).key:
        raise ConfigError(["the fleet file that the owner sent does not list this host's key"])
    make_operator_token(paths)
    write_host_key(paths, key)
    return current if current and not is_news(fleet, current) else import_fleet(paths, fleet_file, lambda _: True)


def _file(paths: Paths) -> Path:
    return paths.keys_dir / "join.json"
