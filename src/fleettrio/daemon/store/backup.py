"""Back up a store while it is in use, and replace a store that no daemon is using.

Invariants:
1. A file gets its final name only after it has been verified and flushed.
2. A store that is replaced is renamed, never deleted.
3. A backup carries a mark, so that a daemon that opens it makes it safe first (`store.rollback`).
4. A backup is a valid store. The host's keys and settings are in one extra table, which a store in use never has.
   Any further rows there are *pieces* of larger files, which releases up to 0.4.0 ignore.
5. While a backup waits for a pipe, its file has no name, so a killed command leaves no keys behind.
"""

# ruff: noqa: S608  (SQL is built from this package's constants; values are always bound)

import contextlib
import hashlib
import itertools
import os
import secrets
import shutil
import sqlite3
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import BinaryIO

from fleettrio._util.files import sync_files, sync_folder
from fleettrio.daemon.clock import SystemClock
from fleettrio.daemon.store.downgrade import secure_restored
from fleettrio.daemon.store.errors import STATEMENT_ERRORS, damaged, is_full, no_room, store_error
from fleettrio.daemon.store.health import StoreHealth
from fleettrio.daemon.store.integrity import open_read_only, verify
from fleettrio.daemon.store.lock import hold_lock
from fleettrio.daemon.store.rekey import recorded_ids
from fleettrio.daemon.store.rollback import BACKUP_SETTING, FILES_TABLE, drop_files, read_setting, write_setting
from fleettrio.daemon.store.schema import MIGRATIONS, clear_index, schema_version
from fleettrio.errors import StoreError
from fleettrio.identity.private_files import make_private_folder

_NOT_A_BACKUP = "name a file that `fleettrio backup` wrote"
_SPARE_PAGES = 256


def back_up(store: Path, target: Path, host: str, files: bytes = b"", pieces: Iterable[bytes] = ()) -> None:
    """Write a consistent, compact copy of the store and `files` to `target`, replacing it. May raise `StoreError`."""
    with drafted(target, f"backing up {store} to {target}", store) as draft:
        _write_backup(store, draft, host, files, pieces)
        os.replace(draft, target)
        sync_folder(target.parent)


def open_unnamed_backup(store: Path, host: str, files: bytes = b"", pieces: Iterable[bytes] = ()) -> BinaryIO:
    """Return what `back_up` would write, as an open file that is already deleted. May raise `StoreError`."""
    with drafted(store, f"backing up {store} in its folder", store) as draft:
        _write_backup(store, draft, host, files, pieces)
        return draft.open("rb")


def _write_backup(store: Path, draft: Path, host: str, files: bytes, pieces: Iterable[bytes]) -> None:
    with open_read_only(store) as source, _copy(source, store, draft, host) as copy:
        if files:
            copy.execute(f"CREATE TABLE {FILES_TABLE}(data BLOB NOT NULL, sha256 BLOB NOT NULL)")
            rows = ((data, hashlib.sha256(data).digest()) for data in itertools.chain([files], pieces))
            copy.execute("BEGIN")
            copy.executemany(f"INSERT INTO {FILES_TABLE} VALUES (?, ?)", rows)
            copy.execute("COMMIT")


@contextlib.contextmanager
def spooled(stream: BinaryIO, store: Path, name: Path) -> Iterator[Path]:
    """Yield a temporary file next to the store with all of `stream`, because SQLite cannot read a pipe."""
    make_private_folder(store.parent)
    with drafted(store, f"restoring {name}") as draft:
        with tempfile.TemporaryFile(dir=store.parent) as unnamed, draft.open("wb") as named:
            shutil.copyfileobj(stream, unnamed)
            unnamed.seek(0)
            shutil.copyfileobj(unnamed, named)
        yield draft


def read_files(backup: Path, name: Path | None = None) -> bytes:
    """Return the `files` of a backup, which are empty if it holds only a store.

    May raise `StoreError`, which calls the backup `name`.
    """
    name = name or backup
    with _open_backup(backup, name) as source:
        if not source.execute("SELECT 1 FROM sqlite_master WHERE name = ?", (FILES_TABLE,)).fetchone():
            return b""
        files, digest = source.execute(f"SELECT data, sha256 FROM {FILES_TABLE}").fetchone() or (None, None)
        if not isinstance(files, bytes) or hashlib.sha256(files).digest() != digest:
            raise damaged(f"{name} is damaged: its keys and settings no longer match their hash")
        return files


def read_pieces(backup: Path, name: Path) -> Iterator[bytes]:
    """Yield the `pieces` of a backup that has `files`. May raise `StoreError`, which calls the backup `name`."""
    with _open_backup(backup, name) as source:
        for data, digest in source.execute(f"SELECT data, sha256 FROM {FILES_TABLE} ORDER BY rowid LIMIT -1 OFFSET 1"):
            if not isinstance(data, bytes) or hashlib.sha256(data).digest() != digest:
                raise damaged(f"{name} is damaged: its files no longer match their hash")
            yield data


def stored_host(store: Path) -> str:
    """Return the id of the host that last used the store, or an empty string if that is unknown."""
    with contextlib.suppress(*STATEMENT_ERRORS, ValueError), open_read_only(store) as connection:
        if ids := recorded_ids(connection):
            return ids.host
    return ""


def restore(
    store: Path,
    backup: Path,
    host: str,
    solo: str = "",
    write_files: Callable[[], None] = lambda: None,
    *,
    name: Path | None = None,
) -> Path | None:
    """Replace the store by `backup`, and return the new path of the old store, if there was one.

    Raise `StoreError`, and change nothing, if a daemon is running or `backup` is damaged or from another host. A
    backup from the host's own fleet `solo` is accepted under any host id, because joining a fleet can change the id.
    `write_files` is called after these checks, while no daemon can open the store. Errors call the backup `name`.
    """
    name = name or backup
    make_private_folder(store.parent)
    with hold_lock(store), drafted(store, f"restoring {name}", backup) as draft:
        with _open_backup(backup, name) as source, _copy(source, name, draft, host, solo) as copy:
            if copy.execute("PRAGMA freelist_count").fetchone()[0] > _SPARE_PAGES:  # where the pieces were
                copy.execute("VACUUM")
            clear_index(copy)  # VACUUM may renumber rows
            secure_restored(copy, len(MIGRATIONS), SystemClock().wall())
        write_files()
        return replace_store(store, draft)


@contextlib.contextmanager
def _open_backup(backup: Path, name: Path) -> Iterator[sqlite3.Connection]:
    """Open a file that is to be restored. Turn failures into `StoreError`."""
    has_wal = backup.with_name(f"{backup.name}-wal").exists()
    try:
        # Without `immutable`, SQLite cannot open a plain copy of a store in a read-only folder.
        with open_read_only(backup, "" if has_wal else "&immutable=1") as source:
            if not schema_version(source, name):
                raise StoreError(f"{name} is empty", reason="foreign")
            # SQLite notices missing pages, but fills up a partial one with zeros.
            (size,) = source.execute(
                "SELECT page_count * page_size FROM pragma_page_count, pragma_page_size"
            ).fetchone()
            if not has_wal and backup.stat().st_size < size:
                raise damaged(f"{name} is damaged: its end is missing")
            yield source
    except (*STATEMENT_ERRORS, StoreError) as error:
        if is_full(error):  # it concerns the draft, and `drafted` says how much room that needs
            raise
        problem = error if isinstance(error, StoreError) else store_error(error, f"restoring {name}")
        if problem.reason in ("corrupt", "foreign"):
            problem.hint = _NOT_A_BACKUP
        raise problem from None


@contextlib.contextmanager
def _copy(
    source: sqlite3.Connection, path: Path, draft: Path, host: str, solo: str = ""
) -> Iterator[sqlite3.Connection]:
    """Copy the store `source`, which is at `path`, to `draft`. Verify, mark and yield the copy, then flush it."""
    if not schema_version(source, path):
        raise StoreError(f"{path} is empty", reason="foreign", hint="run `fleettrio doctor`")
    owner = read_setting(source, BACKUP_SETTING)
    ids = recorded_ids(source)
    if owner not in (None, host) and not (ids and ids.fleet == solo):
        hint = (
            f"restore it on {owner}, or first copy that host's keys and settings, which `fleettrio config path` lists"
        )
        raise StoreError(f"{path} is a backup of host {owner}, but this is {host}", reason="other-host", hint=hint)
    source.execute("VACUUM INTO ?", (str(draft.absolute()),))
    with contextlib.closing(sqlite3.connect(draft, isolation_level=None)) as copy:
        verify(copy, path)
        write_setting(copy, BACKUP_SETTING, host)
        drop_files(copy)
        yield copy
    sync_files([draft])


@contextlib.contextmanager
def drafted(target: Path, operation: str, source: Path | None = None) -> Iterator[Path]:
    """Yield an empty private file next to `target`, and remove it afterwards. Turn failures into `StoreError`.

    `source` is the store that is to be copied, if its size is known.
    """
    draft = target.with_name(f".fleettrio-{secrets.token_hex(4)}.draft")
    try:
        os.close(os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600))
        try:
            yield draft
        finally:
            draft.unlink(missing_ok=True)
    except (*STATEMENT_ERRORS, OSError) as error:
        if source and is_full(error):
            raise no_room(operation, target.parent, source.stat().st_size, "any runs") from error
        raise store_error(error, operation) from error


def replace_store(store: Path, draft: Path) -> Path | None:
    """Move the store aside, put `draft` in its place and return the store's new path. The caller holds the lock.

    The WAL moves with its store: SQLite would otherwise apply it to the new file.
    """
    kept = store.with_name(f"{store.name}.replaced-{time.strftime('%Y%m%d-%H%M%S')}-{secrets.token_hex(2)}")
    for suffix in ("", "-wal", "-shm"):
        with contextlib.suppress(FileNotFoundError):
            os.rename(f"{store}{suffix}", f"{kept}{suffix}")
    os.rename(draft, store)
    sync_folder(store.parent)
    StoreHealth(store).clear()
    return kept if kept.exists() else None
