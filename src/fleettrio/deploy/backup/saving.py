"""Collect a host's keys and settings for a backup. The daemon and the managed broker may be running."""

import hashlib
import os
from pathlib import Path
from typing import Any

import msgspec

from fleettrio._util.files import exists, is_file, list_names, read_regular
from fleettrio.bridge.amq.root import Root
from fleettrio.config.paths import Paths
from fleettrio.config.settings import written_settings
from fleettrio.deploy.backup.contents import (
    BRIDGE_SETTINGS,
    SETTINGS,
    Contents,
    areas_of,
    bridge_root,
    is_saved,
    resolve,
    strings_in,
)
from fleettrio.deploy.broker.database import ensure_logins_saved
from fleettrio.deploy.broker.settings import files_of
from fleettrio.errors import FleetTrioError
from fleettrio.identity.host import load_fleet
from fleettrio.identity.keys import read_owner_key

_FILE_LIMIT = 64 * 1024 * 1024
_FOLDERS = ("state", "state/keys", "state/broker", "config/harness", "bridge/trusted")
"""In this order, the backup has every key that its fleet file lists."""
_LOGIN_FILES = ("password_file", "ca_file")
_RELATIVE_PATHS = ("bridge.root", "log.file")


def unreadable(path: Path | str, error: OSError) -> FleetTrioError:
    """Build the error for a file that belongs in the backup, and cannot be read."""
    return FleetTrioError(f"cannot back up {path}: {error.strerror}", hint="make it readable, or use --store-only")


class Collector:
    """Reads the files of one home. Raises `FleetTrioError` if one cannot be read, or could not rebuild the host."""

    def __init__(self, paths: Paths) -> None:
        self.contents = Contents({}, {}, link_socket=str(paths.broker_socket))
        self.sources: set[Path] = set()
        """The real paths of the files that were read."""
        self.warnings: list[str] = []
        try:  # a useless backup must not take the place of a good one
            read_owner_key(paths)
            load_fleet(paths)
            load_fleet(paths.of_coordinator)
        except FleetTrioError as error:
            raise FleetTrioError(
                f"cannot back up: {error}", hint=f"{error.hint or 'repair it'}; or use --store-only"
            ) from None
        self._save_logins(paths)
        settings = written_settings(paths.config_file) or {}
        self._root = Root(bridge_root(paths, settings))
        self._areas = areas_of(paths, self._root)
        try:
            self._collect(paths)
        except OSError as error:
            raise unreadable(error.filename, error) from None

    def _collect(self, paths: Paths) -> None:
        for folder in _FOLDERS:
            # Reversed, because a key that is being rotated moves from `rotation.json` to `host.json`.
            self._add_all(*(f"{folder}/{name}" for name in reversed(list_names(self._path(folder)))))
        self._add_all(SETTINGS, BRIDGE_SETTINGS, "bridge/host-id", "bridge/identity")
        for name in (SETTINGS, BRIDGE_SETTINGS):
            self._add_references(name)
        if exists(paths.links_file) and self._add("links", paths.links_file):
            self.contents = msgspec.structs.replace(self.contents, links=self.contents.files.pop("links"))

    def _save_logins(self, paths: Paths) -> None:
        try:
            if settings := files_of(paths).read_settings():
                ensure_logins_saved(files_of(paths), settings)
        except FleetTrioError as error:
            self.warnings.append(f"the managed broker's logins may be missing or outdated in this backup: {error}")

    def _path(self, name: str) -> Path:
        area, _, rest = name.partition("/")
        return self._areas[area] / rest

    def _add_all(self, *names: str) -> None:
        for name in filter(is_saved, names):
            if is_file(self._path(name)):
                self._add(name, self._path(name))

    def _add(self, name: str, path: Path) -> bool:
        """Save the file unless it is missing or too large, and return whether it was saved."""
        real = Path(os.path.realpath(path))
        try:
            if not is_file(real) or real.stat().st_size > _FILE_LIMIT:
                self.warnings.append(f"left out {path}, which is not a file of at most {_FILE_LIMIT >> 20} MiB")
                return False
            self.contents.files[name] = read_regular(real, _FILE_LIMIT)
        except OSError as error:
            raise unreadable(path, error) from None
        self.sources.add(real)
        return True

    def _add_references(self, name: str) -> None:
        """Record the settings that must follow the home, and save the password and CA files that they name."""
        file = self._path(name)
        document: dict[str, Any] | None = written_settings(file)
        if document is None:
            self.warnings.append(f"{file} is not valid TOML, so the files that it names may be left out")
        found = self.contents.references[name] = {}
        for key, table, index in strings_in(document or {}):
            value = table[index]
            is_path = index in _LOGIN_FILES or key in _RELATIVE_PATHS or value.startswith(("/", "~/"))
            if not is_path or not value or "\0" in value:
                continue
            path = resolve(file.parent, value)
            target = self._name_in_home(path)
            if index in _LOGIN_FILES:
                if not is_saved(target):
                    copy = f"{index}-{hashlib.sha256(os.fsencode(path)).hexdigest()[:8]}"
                    target = f"state/keys/{copy}" if target else f"external/{copy}"
                if target in self.contents.files or self._add(target, path):
                    found[key] = target
            elif target:
                found[key] = target

    def _name_in_home(self, path: Path) -> str:
        """Return `path` as `AREA/PATH`, or an empty string if it is outside the home."""
        real = Path(os.path.normpath(os.path.join(os.path.realpath(path.parent), path.name)))
        for area in ("state", "config"):  # the configuration folder may contain the state folder
            if real.is_relative_to(folder := os.path.realpath(self._areas[area])):
                return (area / real.relative_to(folder)).as_posix()
        return ""
