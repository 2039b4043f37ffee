"""Rebuild a damaged store from the rows that can still be read."""

# ruff: noqa: S608  (table and column names come from the schema that this module has just created)

import contextlib
import sqlite3
from collections.abc import Iterable
from pathlib import Path

import msgspec

from fleettrio._util.files import sync_files
from fleettrio.daemon.store.backup import drafted, replace_store
from fleettrio.daemon.store.errors import is_corrupt
from fleettrio.daemon.store.integrity import open_read_only, verify
from fleettrio.daemon.store.lock import hold_lock
from fleettrio.daemon.store.queries import BODIES_WITH_LEAVES, is_damaged
from fleettrio.daemon.store.rollback import BACKUP_SETTING, write_setting
from fleettrio.daemon.store.schema import MIGRATIONS, SENT_TEXT, migrate, schema_version
from fleettrio.ids import WallMs

_NO_DELIVERY_STATE = frozenset({"bus", "dismissed", "former_agent", "journal", "peer", "peer_entity"})
"""Tables whose loss cannot cause a second delivery."""
_MISSING_BODIES = (
    f"SELECT msg_id, gid FROM ledger UNION SELECT msg_id, '{SENT_TEXT}' FROM outbox EXCEPT SELECT msg_id, gid FROM bus"
)


class Repaired(msgspec.Struct, frozen=True):
    """The result of a repair."""

    damaged_file: Path | None
    lost_state: bool
    """Whether more than message bodies and history was lost, so that the store counts as rolled back."""


def repair(store: Path, host: str, now: WallMs) -> Repaired:
    """Replace the store by a new one with all its readable rows. Raise `StoreError` if a daemon is running."""
    with hold_lock(store), drafted(store, f"repairing {store}", store) as draft:
        with open_read_only(store) as source, contextlib.closing(sqlite3.connect(draft, isolation_level=None)) as copy:
            migrate(copy, draft, MIGRATIONS[: _readable_version(source, store)], now)
            copy.execute("BEGIN")
            tables = [name for (name,) in copy.execute("SELECT name FROM sqlite_master WHERE type = 'table'")]
            tables = [table for table in tables if table != "search"]  # the daemon builds the index again
            incomplete = {table for table in tables if not _copy_table(source, copy, table)}
            _recover_bodies(source, copy, is_complete="bus" not in incomplete)
            if lost_state := bool(incomplete - _NO_DELIVERY_STATE):
                write_setting(copy, BACKUP_SETTING, host)
            copy.execute("COMMIT")
            verify(copy, draft)
        sync_files([draft])
        return Repaired(replace_store(store, draft), lost_state)


def _readable_version(source: sqlite3.Connection, store: Path) -> int:
    """Return the store's schema version, or the latest one if even that is unreadable."""
    try:
        source.execute("PRAGMA writable_schema = ON")  # lets SQLite read a file that is shorter than its header says
        return schema_version(source, store) or len(MIGRATIONS)
    except sqlite3.DatabaseError as error:
        if not is_corrupt(error):
            raise
        return len(MIGRATIONS)


def _copy_table(source: sqlite3.Connection, copy: sqlite3.Connection, table: str) -> bool:
    """Copy rows from each end of the table up to the damage, and return whether there was none."""
    if _copy_rows(source, copy, table, "NOT INDEXED"):
        return _matches_indexes(source, table)
    key = copy.execute("SELECT name FROM pragma_table_info(?) WHERE pk ORDER BY pk", (table,))
    _copy_rows(source, copy, table, "ORDER BY " + ", ".join(f'"{column}" DESC' for (column,) in key))
    return False


def _matches_indexes(source: sqlite3.Connection, table: str) -> bool:
    """Return whether a table that reads without an error is also whole: a misplaced page can hide rows."""
    try:
        return bool(source.execute(f"PRAGMA integrity_check({table})").fetchone()[0] == "ok")
    except sqlite3.DatabaseError:
        return False


def _recover_bodies(source: sqlite3.Connection, copy: sqlite3.Connection, *, is_complete: bool) -> None:
    """Fetch the bodies that the table scans missed one by one, and delete those that do not match their hash."""
    if not is_complete:
        for key in copy.execute(_MISSING_BODIES).fetchall():
            _copy_rows(source, copy, "bus", "WHERE msg_id = ? AND gid = ?", key)
    altered = [row[:2] for row in copy.execute(BODIES_WITH_LEAVES) if is_damaged(*row[2:])]
    copy.executemany("DELETE FROM bus WHERE msg_id = ? AND gid = ?", altered)


def _copy_rows(
    source: sqlite3.Connection, copy: sqlite3.Connection, table: str, clause: str, values: Iterable[str] = ()
) -> bool:
    """Copy the selected rows until one is unreadable, and return whether all were copied."""
    try:
        rows = source.execute(f"SELECT * FROM {table} {clause}", tuple(values))
        copy.executemany(f"INSERT OR REPLACE INTO {table} VALUES ({', '.join('?' * len(rows.description))})", rows)
    except sqlite3.DatabaseError as error:
        is_undefined = str(error).startswith("no such table")  # the damage is in the schema
        if not (is_corrupt(error) or is_undefined) and not isinstance(error, sqlite3.IntegrityError):
            raise
        return False
    return True
