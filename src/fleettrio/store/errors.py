"""Translate SQLite errors into `StoreError`, with a reason code and a hint."""

from __future__ import annotations

import sqlite3

from fleettrio.errors import StoreError

__all__ = ("STATEMENT_ERRORS", "is_fatal", "store_error")

STATEMENT_ERRORS = (sqlite3.Error, OverflowError, UnicodeError)
"""Exceptions that a statement can raise: SQLite errors, and Python errors for values that SQLite cannot store."""

_SPACE = "free some disk space; fleettrio resumes automatically"
_DISK = "check the disk and the kernel log (dmesg)"
_DAMAGED = (
    "stop the daemon, keep the file, check it with `sqlite3 FILE 'PRAGMA integrity_check'`, then restore a backup"
)

_STORAGE_ERRORS: dict[int, tuple[str, str]] = {
    sqlite3.SQLITE_FULL: ("disk-full", _SPACE),
    sqlite3.SQLITE_IOERR: ("io", _DISK),
    sqlite3.SQLITE_CANTOPEN: ("io", "check that the directory exists and that you own it"),
    sqlite3.SQLITE_NOMEM: ("io", "the machine is out of memory"),
    sqlite3.SQLITE_CORRUPT: ("corrupt", _DAMAGED),
    sqlite3.SQLITE_NOTADB: ("corrupt", _DAMAGED),
    sqlite3.SQLITE_READONLY: ("read-only", "check the owner and permissions of the store and its directory"),
    sqlite3.SQLITE_PERM: ("read-only", "check the owner and permissions of the store and its directory"),
    sqlite3.SQLITE_BUSY: ("locked", "close other programs that have the store open"),
    sqlite3.SQLITE_LOCKED: ("locked", "close other programs that have the store open"),
}
"""Reason and hint for each primary result code that indicates a storage problem rather than a bad row."""


def _code(error: BaseException) -> int | None:
    code = getattr(error, "sqlite_errorcode", None)
    return None if code is None else code & 0xFF


def is_fatal(error: BaseException) -> bool:
    """Return whether `error` fails the whole commit rather than a single statement."""
    return _code(error) in _STORAGE_ERRORS


def store_error(error: BaseException, operation: str) -> StoreError:
    """Build a `StoreError` for a failed `operation`, such as "reading the store" or "opening PATH"."""
    reason, hint = _STORAGE_ERRORS.get(_code(error) or -1, ("refused", ""))
    return StoreError(f"{operation} failed ({reason}): {error}", reason=reason, hint=hint)
