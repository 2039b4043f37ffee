"""Make a store with an older schema safe for the release that reads it, which cannot detect a rollback.

What `store.rollback` does at start-up must therefore be done in advance, and as late as possible: to the pre-migration
copies whenever the store is opened or closed, and to such a file when it is restored.

That release would also repeat a scheduled send that has fallen due since. A copy therefore has none while the daemon
runs, and gets the pending ones when the store is closed.
"""

# ruff: noqa: S608  (SQL is built from this package's constants; values are always bound)

import contextlib
import sqlite3
from collections.abc import Iterable, Sequence
from pathlib import Path

from fleettrio._util.files import SQLITE_DURABILITY
from fleettrio._util.observe import get_logger
from fleettrio.core.state.clock_guard import CREATED_SETTING
from fleettrio.daemon.store.errors import STATEMENT_ERRORS
from fleettrio.daemon.store.rollback import make_safe, read_setting
from fleettrio.daemon.store.schema import backup_path
from fleettrio.daemon.store.tables import JOB
from fleettrio.ids import WallMs

_FIRST_VERSION = 2
"""The first schema with claims and scheduled sends. No release wrote an earlier one."""
_SENDS_DUE_AFTER = (
    f"SELECT {JOB.columns} FROM due WHERE what = 'send' AND at > ? AND NOT instr(request, x'656672657368f5')"
)
"""Leaves out those with `fresh` set, as CBOR has it. An earlier release would send them without that."""

log = get_logger("store")


def secure_copies(store: Path, newest: int, now: WallMs, *, is_closed: bool) -> None:
    """Make the pre-migration copies of `store` safe for a downgrade at `now`. A failure is only logged."""
    for version in range(_FIRST_VERSION, newest):
        path = backup_path(store, version)
        if not path.is_file():
            continue
        try:
            with contextlib.closing(sqlite3.connect(path, isolation_level=None)) as copy:
                for pragma in SQLITE_DURABILITY:
                    copy.execute(pragma)
                if _version(copy) == version:
                    _secure(copy, now, _pending_sends(store) if is_closed else ())
        except STATEMENT_ERRORS as error:
            log.warning("copy is not safe for a downgrade", path=str(path), reason=str(error))


def secure_restored(copy: sqlite3.Connection, newest: int, now: WallMs) -> None:
    """Make a file that is being restored safe if its schema is older than `newest`. May raise `sqlite3.Error`."""
    if _FIRST_VERSION <= _version(copy) < newest:
        _secure(copy, now, copy.execute(_SENDS_DUE_AFTER, (now,)).fetchall())


def _version(connection: sqlite3.Connection) -> int:
    return int(connection.execute("PRAGMA user_version").fetchone()[0])


def _pending_sends(store: Path) -> list[Sequence[object]]:
    """Return the scheduled sends that have not run, and cannot have run before the store itself was restored."""
    with contextlib.closing(sqlite3.connect(store)) as live:
        return live.execute(_SENDS_DUE_AFTER, (int(read_setting(live, CREATED_SETTING) or 0),)).fetchall()


def _secure(copy: sqlite3.Connection, now: WallMs, sends: Iterable[Sequence[object]]) -> None:
    with copy:
        copy.execute("BEGIN IMMEDIATE")
        make_safe(copy, now, holds=False)  # that release could not lift a hold
        copy.execute("DELETE FROM due WHERE what = 'send'")
        copy.executemany(JOB.replace_sql(), map(tuple, sends))
