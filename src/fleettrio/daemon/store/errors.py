"""Translate SQLite errors into `StoreError`, with a reason code and a hint."""

import errno
import shutil
import sqlite3
from pathlib import Path

from fleettrio._util.sizes import format_size
from fleettrio.errors import StoreError

STATEMENT_ERRORS = (sqlite3.Error, OverflowError, UnicodeError)
"""Exceptions that a statement can raise: SQLite errors, and Python errors for values that SQLite cannot store."""

SPACE_FIX = "free some disk space"
_DISK = "check the disk and the kernel log (dmesg)"
REPAIR_FIX = (
    "run `fleettrio down`, then `fleettrio doctor --fix store` to keep all that is readable, "
    "or `fleettrio restore FILE` to return to a backup"
)

_STORAGE_ERRORS: dict[int, tuple[str, str]] = {
    sqlite3.SQLITE_FULL: ("disk-full", SPACE_FIX),
    sqlite3.SQLITE_IOERR: ("io", _DISK),
    sqlite3.SQLITE_CANTOPEN: ("io", "check that the directory exists and that you own it"),
    sqlite3.SQLITE_NOMEM: ("io", "the machine is out of memory"),
    sqlite3.SQLITE_CORRUPT: ("corrupt", REPAIR_FIX),
    sqlite3.SQLITE_NOTADB: ("corrupt", REPAIR_FIX),
    sqlite3.SQLITE_READONLY: ("read-only", "check the owner and permissions of the store and its directory"),
    sqlite3.SQLITE_PERM: ("read-only", "check the owner and permissions of the store and its directory"),
    sqlite3.SQLITE_BUSY: ("locked", "close other programs that have the store open"),
    sqlite3.SQLITE_LOCKED: ("locked", "close other programs that have the store open"),
}
"""Reason and hint for each primary result code that indicates a storage problem rather than a bad row."""


_OS_ERRORS = {
    errno.ENOSPC: sqlite3.SQLITE_FULL,
    errno.EDQUOT: sqlite3.SQLITE_FULL,
    errno.EIO: sqlite3.SQLITE_IOERR,
    errno.ENOENT: sqlite3.SQLITE_CANTOPEN,
    errno.ENOTDIR: sqlite3.SQLITE_CANTOPEN,
    errno.EACCES: sqlite3.SQLITE_PERM,
    errno.EROFS: sqlite3.SQLITE_READONLY,
}


def _code(error: BaseException) -> int | None:
    if isinstance(error, OSError):
        return _OS_ERRORS.get(error.errno or 0)
    code = getattr(error, "sqlite_errorcode", None)
    if code is None and isinstance(error, sqlite3.OperationalError):
        return sqlite3.SQLITE_CORRUPT  # raised by the `sqlite3` module itself, for stored text that is not UTF-8
    return None if code is None else code & 0xFF


def is_corrupt(error: BaseException) -> bool:
    """Return whether `error` means that the file is damaged."""
    return _code(error) in (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB)


def is_full(error: BaseException) -> bool:
    """Return whether `error` means that the disk, or the user's quota, is full."""
    return _code(error) == sqlite3.SQLITE_FULL


def no_room(operation: str, folder: Path, size: int, rest: str) -> StoreError:
    """Build the error for a copy of a store of `size` bytes that `folder` cannot hold. `rest` needs room too."""
    free = format_size(shutil.disk_usage(folder).free)
    needed = f"about {format_size(size)} for a copy of the store, and more for {rest}"
    message = f"{operation} failed (disk-full): it needs {needed}, but {folder} has {free} free"
    return StoreError(message, reason="disk-full", hint=SPACE_FIX)


def damaged(message: str) -> StoreError:
    """Build the error for damage that a check of ours has found."""
    return StoreError(message, reason="corrupt", hint=REPAIR_FIX)


def is_fatal(error: BaseException) -> bool:
    """Return whether `error` fails the whole commit rather than a single statement."""
    return _code(error) in _STORAGE_ERRORS


def store_error(error: BaseException, operation: str) -> StoreError:
    """Build a `StoreError` for a failed `operation`, such as "reading the store" or "opening PATH"."""
    reason, hint = _STORAGE_ERRORS.get(_code(error) or -1, ("refused", ""))
    text = error.strerror if isinstance(error, OSError) else error
    return StoreError(f"{operation} failed ({reason}): {text}", reason=reason, hint=hint)
