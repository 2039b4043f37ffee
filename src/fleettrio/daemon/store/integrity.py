"""Check a store file for damage, whether or not a daemon is using it."""

import contextlib
import sqlite3
from pathlib import Path

from fleettrio._util.files import exists
from fleettrio.daemon.store.errors import STATEMENT_ERRORS, damaged, store_error
from fleettrio.daemon.store.queries import BODIES_WITH_LEAVES, is_damaged
from fleettrio.daemon.store.schema import schema_version


def open_read_only(path: Path, options: str = "") -> contextlib.closing[sqlite3.Connection]:
    """Open a store without changing it. `options` are further URI parameters, each starting with `&`."""
    uri = f"{path.absolute().as_uri()}?mode=ro{options}"
    return contextlib.closing(sqlite3.connect(uri, uri=True, isolation_level=None))


def check_store(path: Path) -> None:
    """Raise `StoreError` if the store is damaged, unreadable or not ours. A missing or empty file is not an error."""
    try:
        if not exists(path):
            return
        with open_read_only(path) as connection:
            if schema_version(connection, path):
                verify(connection, path)
    except (*STATEMENT_ERRORS, OSError) as error:
        raise store_error(error, f"checking {path}") from error


def verify(connection: sqlite3.Connection, path: Path) -> None:
    """Check the file's structure and every message's hash. Raise `StoreError` (`corrupt`) or `sqlite3.Error`.

    SQLite has no checksums, so only the hash reveals altered bytes inside a body.
    """
    (result,) = connection.execute("PRAGMA integrity_check(1)").fetchone()
    if result != "ok":
        raise damaged(f"{path} is damaged: {result.splitlines()[-1]}")
    if count := sum(is_damaged(*row[2:]) for row in connection.execute(BODIES_WITH_LEAVES)):
        raise damaged(f"{path} is damaged: {count} of its messages no longer match their hash")
