"""Put the keys and settings of a backup into a home.

Invariants:
1. A home that belongs to another host is refused before anything is written.
2. The backup supplies missing files. It replaces only a damaged key or fleet file, an older host key, and the key and
   settings of a home that is in no fleet yet. Each replaced file is kept.
3. Fleet files are merged, so no revocation is lost. A bridge that has a key is left alone, and so is its trust.
4. An interrupted restore can be repeated: the files that decide what is restored are written last.
"""

import functools
import os
import secrets
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import msgspec
import tomlkit
from tomlkit.exceptions import TOMLKitError

from fleettrio._util.files import exists
from fleettrio._util.usertext import UnreadableText, decode_text, parse_toml
from fleettrio.bridge.amq.root import Root
from fleettrio.bridge.apply import make_mailbox
from fleettrio.bridge.bot import write_wrapper
from fleettrio.bridge.settings import load_settings
from fleettrio.config.paths import Paths
from fleettrio.config.settings import written_settings
from fleettrio.deploy.backup.contents import (
    BRIDGE_SETTINGS,
    HOST_KEY,
    ROTATION,
    SETTINGS,
    Contents,
    areas_of,
    bridge_root,
    resolve,
    strings_in,
)
from fleettrio.deploy.broker.settings import files_of
from fleettrio.errors import ConfigError, FleetTrioError
from fleettrio.identity.host import load_fleet, update_fleet
from fleettrio.identity.keys import HostKeyFile, OwnerPin, read_host_key, read_owner_key, read_pin, read_rotation
from fleettrio.identity.private_files import private_problem, write_private

_PIN, _BRIDGE_KEY, _BROKER_SETTINGS = "state/keys/owner.pin", "bridge/identity", "state/broker/settings.json"
_LAST = (_BROKER_SETTINGS, _BRIDGE_KEY, ROTATION, HOST_KEY, _PIN)


class Restorer:
    """Decides what to take from a backup, and writes it. `stored_host` is the host of the home's store, if known."""

    def __init__(self, paths: Paths, contents: Contents, source: Path, stored_host: str) -> None:
        """Raise `FleetTrioError` if the home belongs to another host. Write nothing."""
        self.restored: list[Path] = []
        self.differing: list[Path] = []
        """The settings and bridge key that were kept although the backup has others."""
        self.replaced_folder = paths.keys_dir / f"replaced-{time.strftime('%Y%m%d-%H%M%S')}-{secrets.token_hex(2)}"
        self._paths = paths
        self._areas = areas_of(paths, Root(paths.default_bridge_root))
        self._source = source
        self._files = dict(contents.files)
        self._references = contents.references
        self._links, self._link_socket = contents.links, contents.link_socket
        self._damaged: set[Path] = set()
        saved = self._decode(HOST_KEY, HostKeyFile)
        saved_pin = self._decode(_PIN, OwnerPin) if _PIN in self._files else None
        key = self._read(paths.key_file, lambda: read_host_key(paths))
        pin = self._read(paths.owner_pin_file, lambda: read_pin(paths))
        is_same = key is not None and key.solo == saved.solo  # rotating, renaming and joining all keep this id
        host = key.host if key else stored_host or saved.host
        if (not is_same and host != saved.host) or (pin and pin != saved_pin and (saved_pin or not is_same)):
            raise FleetTrioError(
                f"{source} is a backup of {_describe(saved.host, saved_pin)}, but this is {_describe(host, pin)}",
                hint="restore it into an empty home: set FLEETTRIO_HOME to a new folder, or delete this host with "
                "`fleettrio uninstall --purge`",
            )
        self.is_rebuild = not (pin or exists(paths.fleet_file)) and (not is_same or saved_pin is not None)
        """Whether the home only now becomes the backup's host."""
        is_newer = key is not None and key.gen > saved.gen
        self.key = saved if key is None or saved.gen > key.gen or (self.is_rebuild and not is_newer) else key
        """The host key after the restore."""
        self._replaces_key = self.key != key
        if (self.key.gen, self.key.seed) != (saved.gen, saved.seed):
            self._files.pop(ROTATION, None)

    def _decode[T](self, name: str, kind: type[T]) -> T:
        try:
            return msgspec.json.decode(decode_text(self._files[name]), type=kind)
        except ValueError:
            raise FleetTrioError(f"{name} in {self._source} is damaged", hint="use an earlier backup") from None

    def _read[T](self, file: Path, reader: Callable[[], T]) -> T | None:
        """Return what `reader` finds in the home, or None if its `file` is damaged."""
        try:
            return reader()
        except ConfigError:
            if private_problem(file):  # it may be intact, and the error says how to make it usable
                raise
            self._damaged.add(file)
            return None

    def write(self) -> None:
        """Write the files. The caller holds the store's lock. May raise `FleetTrioError` or `OSError`."""
        paths = self._paths
        self._read(paths.owner_key_file, lambda: read_owner_key(paths))
        self._read(self._path(ROTATION), lambda: read_rotation(paths, self.key))
        root = Root(bridge_root(paths, self._select_settings()))
        self._select_bridge(root)
        fleet_files = [
            (each, self._files.pop(f"state/{each.fleet_file.name}", b"")) for each in (paths, paths.of_coordinator)
        ]
        if self._links:
            self._put(paths.links_file, self._links, replace=False)
        replaced = {SETTINGS, HOST_KEY, ROTATION} if self._replaces_key else {SETTINGS}
        for name in (*sorted(self._files.keys() - set(_LAST)), *filter(self._files.__contains__, _LAST)):
            self._put(self._path(name), self._files[name], replace=name in replaced)
        for each, data in fleet_files:
            self._merge_fleet(each, data)
        if _BRIDGE_KEY in self._files:
            for handle in load_settings(root).receive:
                make_mailbox(root, handle)
            write_wrapper(root)

    def _select_settings(self) -> dict[str, Any]:
        """Choose between the home's settings and the backup's, and return the chosen ones."""
        paths, broker = self._paths, files_of(self._paths)
        is_taken = self.is_rebuild or not os.path.lexists(paths.config_file)
        self._relocate(SETTINGS, is_used=is_taken)
        if exists(broker.data_folder):  # the broker's database has newer logins
            self._drop(f"state/broker/{broker.logins_file.name}")
        if is_taken and SETTINGS in self._files:
            return _parse(self._files[SETTINGS])
        settings = written_settings(paths.config_file) or {}
        if not self.is_rebuild:
            self._keep_own(SETTINGS, SETTINGS, "config/harness/")
        if broker.ca_file not in _paths_in(settings, paths.config_dir):  # the host has moved to another broker
            self._drop("state/broker/")
        return settings

    def _select_bridge(self, root: Root) -> None:
        self._areas = areas_of(self._paths, root)
        is_taken = _BRIDGE_KEY in self._files and not os.path.lexists(root.identity_file)
        self._relocate(BRIDGE_SETTINGS, is_used=is_taken)
        if not is_taken:
            self._keep_own(_BRIDGE_KEY, "bridge/")

    def _keep_own(self, name: str, *prefixes: str) -> None:
        """Leave out the files under `prefixes`, because the home has its own `name`."""
        if name in self._files and not _holds(self._path(name), self._files[name]):
            self.differing.append(self._path(name))
        self._drop(*prefixes)

    def _path(self, name: str) -> Path:
        area, _, rest = name.partition("/")
        return self._areas[area] / rest

    def _drop(self, *prefixes: str) -> None:
        self._files = {name: data for name, data in self._files.items() if not name.startswith(prefixes)}

    def _relocate(self, name: str, *, is_used: bool) -> None:
        """Point the paths in a settings file at this home. An external file that this machine has stays in use."""
        references, folder = self._references.get(name, {}), self._path(name).parent
        try:
            before = decode_text(self._files.get(name, b""))
            document = tomlkit.parse(before)
        except UnreadableText, TOMLKitError:
            return
        for key, table, index in strings_in(document):
            target, path = references.get(key, ""), resolve(folder, table[index])
            if key == "broker.socket" and table[index] == self._link_socket:
                table[index] = str(self._paths.broker_socket)
            elif target.startswith("external/") and (os.path.isfile(path) or not is_used):
                self._files.pop(target, None)
            elif target and path != self._path(target):
                table[index] = str(self._path(target))
            elif key == "bridge.root" and not target and not os.path.isdir(path):
                table[index] = ""
        if document.as_string() != before:
            self._files[name] = document.as_string().encode()

    def _merge_fleet(self, paths: Paths, data: bytes) -> None:
        saved_pin = self._files.get(f"state/keys/{paths.owner_pin_file.name}", b"")
        if not data or not _holds(paths.owner_pin_file, saved_pin):  # the host has changed its coordinator
            return
        before = self._read(paths.fleet_file, functools.partial(load_fleet, paths))
        self._put(paths.fleet_file, data, replace=False)
        update_fleet(paths, data)
        if before and load_fleet(paths) != before:
            self.restored.append(paths.fleet_file)

    def _put(self, path: Path, data: bytes, *, replace: bool) -> None:
        if os.path.lexists(path):
            if not (replace or path in self._damaged) or _holds(path, data):
                return
            if exists(path):
                write_private(self.replaced_folder / path.name, path.read_bytes(), replace=False)
        write_private(path, data, replace=True)
        self.restored.append(path)


def _describe(host: str, pin: OwnerPin | None) -> str:
    return f"host {host} of fleet {pin.fleet}" if pin else f"host {host}"


def _holds(path: Path, data: bytes) -> bool:
    return path.is_file() and path.read_bytes() == data


def _parse(data: bytes) -> dict[str, Any]:
    try:
        return parse_toml(decode_text(data))
    except UnreadableText:
        return {}


def _paths_in(settings: dict[str, Any], folder: Path) -> Iterator[Path]:
    return (resolve(folder, table[index]) for _, table, index in strings_in(settings))
