"""The undo log for `fleettrio setup --undo`: one record per harness, with backups of the original files.

The record and backups reach the disk before any user file is changed. On undo, a file that is unchanged since setup is
restored from its backup, one that already has its original contents is left alone, and any other has fleettrio's
entries removed.
"""

import hashlib
import shutil
from pathlib import Path

import msgspec

from fleettrio.config.paths import Paths
from fleettrio.errors import ConfigError
from fleettrio.identity.private_files import write_private


class FileRecord(msgspec.Struct, kw_only=True):
    """The record of one changed file. `before` and `after` are SHA-256 hex digests, empty for a missing file."""

    path: str
    before: str
    after: str
    copy: str = ""
    """The file name of the backup. Empty if the file did not exist."""
    made: list[list[str]] = []
    folders: list[str] = []
    """The folders created for the file, innermost first."""


class Record(msgspec.Struct):
    """The files that setup changed for one harness."""

    harness: str
    version: str
    files: list[FileRecord]

    def of(self, path: Path) -> FileRecord | None:
        return next((file for file in self.files if file.path == str(path)), None)


class UndoLog:
    """The undo records and backups of one home."""

    def __init__(self, paths: Paths) -> None:
        self._folder = paths.state_dir / "setup"

    def read(self, harness: str) -> Record | None:
        """Return the harness's record, if it has one. Raise `ConfigError` if the record is unreadable."""
        try:
            return msgspec.json.decode(self._file(harness).read_bytes(), type=Record)
        except FileNotFoundError, NotADirectoryError:
            return None
        except (OSError, msgspec.DecodeError) as problem:
            raise ConfigError(
                [f"{self._file(harness)} cannot be read: {problem}"],
                hint="move the file away; --undo then removes only fleettrio's entries",
            ) from problem

    def save(self, record: Record, backups: dict[str, bytes]) -> None:
        for name, data in backups.items():
            write_private(self._backup_dir(record.harness) / name, data, replace=True)
        write_private(self._file(record.harness), msgspec.json.encode(record), replace=True)

    def read_backup(self, harness: str, written: FileRecord) -> bytes | None:
        """Return a file's original contents, or None if it did not exist. Raise `ConfigError` for a bad backup."""
        if not written.copy:
            return None
        file = self._backup_dir(harness) / written.copy
        try:
            data = file.read_bytes()
        except OSError as problem:
            raise ConfigError([f"the backup {file} cannot be read: {problem.strerror}"]) from problem
        if digest(data) != written.before:
            raise ConfigError([f"the backup {file} has been modified"], hint=f"restore {written.path} by hand")
        return data

    def backup_path(self, harness: str, written: FileRecord) -> Path:
        return self._backup_dir(harness) / written.copy

    def save_edited(self, harness: str, name: str, data: bytes) -> Path:
        """Save a copy of user-edited contents that undo is about to delete, and return its path."""
        file = self._folder / "aside" / f"{harness}-{digest(data)[:8]}-{name}"
        write_private(file, data, replace=True)
        return file

    def forget(self, harness: str) -> None:
        self._file(harness).unlink(missing_ok=True)
        shutil.rmtree(self._backup_dir(harness), ignore_errors=True)

    def _file(self, harness: str) -> Path:
        return self._folder / f"{harness}.json"

    def _backup_dir(self, harness: str) -> Path:
        return self._folder / harness


def digest(data: bytes | None) -> str:
    return "" if data is None else hashlib.sha256(data).hexdigest()
