"""The names and the encoding of the files in a backup.

A name is `AREA/PATH`, with a path that is relative to the area's folder, so a backup does not depend on the location
or the layout of its home. Only names that match `_NAME` are saved or restored. Invitations are left out, because a
restore would reopen those that were used after the backup.

| Area | Folder |
|---|---|
| `config`, `state` | The configuration folder and the state folder |
| `bridge` | `bridge/` in the daemon's bridge root |
| `external` | The keys folder, for a copy of a password or CA file that is outside the home |
"""

import os
import re
from collections.abc import Iterator, Mapping, MutableMapping, MutableSequence
from pathlib import Path
from typing import Any

import msgspec

from fleettrio.bridge.amq.root import Root
from fleettrio.config.paths import Paths
from fleettrio.deploy.broker.settings import BrokerFiles
from fleettrio.errors import FleetTrioError

SETTINGS, BRIDGE_SETTINGS = "config/fleettrio.toml", "bridge/bridge.toml"
HOST_KEY, ROTATION = "state/keys/host.json", "state/keys/rotation.json"

_FILE = r"[^./\0][^/\0]{0,254}"
_BROKER_FILES = "|".join(re.escape(file.name) for file in BrokerFiles(Path()).portable_files)
_NAME = re.compile(
    rf"config/(?!(state|run|harness)$)(harness/)?{_FILE}"
    rf"|state/keys/(?!invitations$){_FILE}"
    r"|state/(coordinator-)?fleet\.cbor"
    rf"|state/broker/({_BROKER_FILES})"
    rf"|bridge/(bridge\.toml|host-id|identity|trusted/{_FILE})"
    r"|external/(password|ca)_file-[0-9a-f]{8}"
)


class Contents(msgspec.Struct, frozen=True):
    """The files of one host."""

    files: dict[str, bytes]
    references: dict[str, dict[str, str]]
    """For `SETTINGS` and `BRIDGE_SETTINGS`, each setting that holds a path, and that path as `AREA/PATH`."""
    links: bytes = b""
    """The saved ssh links. They are not among `files`, where release 0.3.0 refuses a name that it does not know."""
    link_socket: str = ""
    """Where a link offered the broker in that home. The run folder need not be in the home."""

    def encode(self) -> bytes:
        return msgspec.msgpack.encode(self)


def decode_contents(data: bytes, source: Path) -> Contents:
    """Decode the files of the backup `source`. Raise `FleetTrioError` if they are not what `backup` writes."""
    hint = "name a file that `fleettrio backup` wrote; if a newer release wrote this one, upgrade first"
    try:
        contents = msgspec.msgpack.decode(data, type=Contents)
    except ValueError as error:
        raise FleetTrioError(f"cannot read the keys and settings in {source}: {error}", hint=hint) from None
    targets = [target for settings in contents.references.values() for target in settings.values()]
    refused = [name for name in contents.files if not is_saved(name)]
    refused += [name for name in targets if name not in contents.files and not _is_in_home(name)]
    if refused:
        raise FleetTrioError(f"{source} names a file that is no part of a host: {refused[0][:200]!a}", hint=hint)
    if HOST_KEY not in contents.files:
        raise FleetTrioError(f"{source} has no host key", hint=hint)
    return contents


def is_saved(name: str) -> bool:
    """Return whether a backup may hold a file of this name."""
    return _NAME.fullmatch(name) is not None


def _is_in_home(name: str) -> bool:
    area, *parts = name.split("/")
    return area in ("config", "state") and not {"", ".."} & set(parts)


def areas_of(paths: Paths, bridge: Root) -> dict[str, Path]:
    """Return the folder of each area."""
    return {"state": paths.state_dir, "config": paths.config_dir, "bridge": bridge.bridge, "external": paths.keys_dir}


def resolve(folder: Path, value: str) -> Path:
    """Return the path that a setting in a file in `folder` names."""
    return folder / os.path.expanduser(value)


def bridge_root(paths: Paths, settings: dict[str, Any]) -> Path:
    """Return the bridge root that `settings` select. Unlike `Config`, this works if they are invalid."""
    root = next((table[index] for key, table, index in strings_in(settings) if key == "bridge.root"), "")
    return resolve(paths.config_dir, root) if root else paths.default_bridge_root


def strings_in(table: Any, prefix: str = "") -> Iterator[tuple[str, Any, Any]]:
    """Yield the dotted key of each string in a TOML document, with its table or array and its index there."""
    for index, value in list(table.items() if isinstance(table, Mapping) else enumerate(table)):
        if isinstance(value, str):
            yield f"{prefix}{index}", table, index
        elif isinstance(value, MutableMapping | MutableSequence):
            yield from strings_in(value, f"{prefix}{index}.")
