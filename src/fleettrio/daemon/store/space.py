"""Return the space of deleted rows to the file system, through SQLite's incremental vacuum."""

import contextlib
import shutil
import sqlite3
from pathlib import Path

from fleettrio.daemon.store.schema import clear_index

BATCH_PAGES = 512
"""Pages returned in one transaction. Few, so that a delivery never waits long."""
_INCREMENTAL = 2


def enable_incremental_vacuum(connection: sqlite3.Connection, path: Path) -> None:
    """Rewrite a new or older store once, to turn on incremental vacuum. If that fails, the next start tries again."""
    if connection.execute("PRAGMA auto_vacuum").fetchone()[0] == _INCREMENTAL:
        return
    if shutil.disk_usage(path).free > 3 * path.stat().st_size:  # for a temporary copy and the WAL
        with contextlib.suppress(sqlite3.Error):
            clear_index(connection)  # VACUUM may renumber rows
            connection.executescript(f"PRAGMA temp_store = FILE; PRAGMA auto_vacuum = {_INCREMENTAL}; VACUUM")
            connection.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()
        connection.execute("PRAGMA temp_store = MEMORY")


def reclaim_batch(connection: sqlite3.Connection) -> int:
    """Cut up to `BATCH_PAGES` unused pages off the file, and return their number."""
    before = _free_pages(connection)
    for _ in range(min(before, BATCH_PAGES)):
        connection.execute("PRAGMA incremental_vacuum(1)").fetchall()  # some Python versions run only the first step
    return before - _free_pages(connection)


def _free_pages(connection: sqlite3.Connection) -> int:
    return int(connection.execute("PRAGMA freelist_count").fetchone()[0])
