"""Create stores by copying an empty one. Running the migrations takes a hundred times as long."""

import contextlib
import functools
import sqlite3
from pathlib import Path
from unittest import mock

from fleettrio.daemon.store import schema, space, store


def copied_stores():
    """Return a context manager in which new stores are copies. Existing stores are still migrated."""
    return mock.patch.object(store, "migrate", _copy_or_migrate)


def copy_stores_from_now_on():
    """Prepare a fork server, whose daemons then need not build the empty store."""
    _empty_store(store.PAGE_SIZE)
    copied_stores().start()


def _copy_or_migrate(connection, path, migrations, at):
    is_new = schema.schema_version(connection, path, len(migrations)) == 0
    if not is_new or migrations is not schema.MIGRATIONS:
        return schema.migrate(connection, path, migrations, at)
    (page_size,) = connection.execute("PRAGMA page_size").fetchone()
    with contextlib.closing(sqlite3.connect(":memory:")) as template:
        template.deserialize(_empty_store(page_size))
        template.backup(connection)
    connection.execute("UPDATE setting SET value = ? WHERE key = ?", (str(at), schema.CREATED_SETTING))
    return 0


@functools.cache
def _empty_store(page_size):
    with contextlib.closing(sqlite3.connect(":memory:", isolation_level=None)) as connection:
        connection.execute(f"PRAGMA page_size = {page_size}")
        connection.execute(f"PRAGMA auto_vacuum = {space._INCREMENTAL}")  # or the daemon rewrites the file
        schema.migrate(connection, Path("template"), schema.MIGRATIONS, 0)
        return connection.serialize()
