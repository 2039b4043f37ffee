"""Detect a store that was replaced by an older copy or an empty file, and make it safe to use.

Every commit increments a counter in the store. The new value is then written to a file outside it, before any side
effect of the commit. That file can lag after a power cut but is never ahead, so a store with a lower count has lost
commits. The file is hidden, so that `cp store.db* …` does not roll it back too.

Such a store has forgotten deliveries that took place, so everything from before now counts as possibly done. The
clock may be behind, so the same write keeps the latest `ts` of a received message, which every duplicate has too.
"""

# ruff: noqa: S608  (SQL is built from this package's constants; values are always bound)

import contextlib
import os
import sqlite3
from collections.abc import Iterator, Sequence
from pathlib import Path

from fleettrio.core.model.actions import RecordSetting, StoreAction, StoreMessage
from fleettrio.core.model.rows import CALL, STARTING, Owed
from fleettrio.core.outbound.pool import TASK
from fleettrio.core.state.clock_guard import (
    CREATED_SETTING,
    LEDGER_LOST,
    RECEIVED_SETTING,
    RESTORED,
    RESTORED_SETTING,
    SETTING,
)
from fleettrio.daemon.store.health import StoreHealth
from fleettrio.daemon.store.lock import open_store_file
from fleettrio.ids import WallMs
from fleettrio.wire.signing import SKEW_MS

COUNT_SETTING = "commits"
BACKUP_SETTING = "backup-of"
"""Present in a backup or a repaired store until a daemon opens it. The value is the id of the store's host."""
FILES_TABLE = "backup_files"
"""Present only in a backup. Its one row has the host's keys and settings, and their hash."""
_DIGITS = 20

# A message that is `injecting` at start-up ends as `unconfirmed` (`core.inbound.inbox`).
_DOUBT_PUSHED = (
    "UPDATE ledger SET state = 'injecting', reason = ? WHERE state = 'waiting' AND \"when\" <> ?"
    " AND gid IN (SELECT gid FROM entity WHERE takes = 'push')"
)
_DOUBT_PULLED = "UPDATE ledger SET repeat = 1 WHERE state = 'waiting'"
# A message from another host is signed. Of the local ones, only the gateway's own warnings have no outbox row.
_IS_REMOTE = "EXISTS (SELECT 1 FROM bus WHERE (bus.msg_id, bus.gid) = (ledger.msg_id, ledger.gid) AND length(sig) > 0)"
_HOLD_PULLED = (
    f"UPDATE ledger SET held = ?, detail = '', notified = notified AND NOT {_IS_REMOTE}"
    " WHERE state IN ('waiting', 'offered') AND kind IN ('SEND', 'BROADCAST')"
    " AND gid IN (SELECT gid FROM entity WHERE takes = 'pull' AND name <> 'human')"
    f" AND (intent <> 'warning' OR {_IS_REMOTE} OR msg_id IN (SELECT msg_id FROM outbox))"
)
_HOLD_SCHEDULED = "UPDATE outbox SET reason = ? WHERE state = 'scheduled'"
# Since the copy was made, a deferred or queued message may have been sent, and a failed or an open one retried.
_DOUBT_SENT = (
    "UPDATE outbox SET state = 'unconfirmed', reason = ?1, detail = '', said_by = ''"
    " WHERE kind IN ('SEND', 'REPLY', 'BROADCAST') AND to_host <> '' AND owes = '' AND (reason = ?2 OR state = 'failed'"
    " AND (said_by <> 'peer' OR reason LIKE 'refused: %') AND expires_at > ?3)"
)
# A pool task may have gone to any member, which would not recognise a copy that went to another.
_DOUBT_TASKS = (
    "UPDATE outbox SET state = 'unconfirmed', reason = ?, detail = '', said_by = '', recalling = 0"
    f" WHERE msg_id IN (SELECT id FROM due WHERE what = '{TASK}')"
)
_DROP_TASKS = f"DELETE FROM due WHERE what = '{TASK}'"
# A message that waited for the broker may have been cancelled. A reply does no harm, and its requester needs it.
_UNSENT = f"owes = '{Owed.MESSAGE}' AND kind <> 'REPLY' AND recalling = 0"
_DROP_UNSENT_BODIES = f"DELETE FROM bus WHERE (msg_id, gid) IN (SELECT msg_id, gid FROM outbox WHERE {_UNSENT})"
_DOUBT_UNSENT = (
    f"UPDATE outbox SET state = 'unconfirmed', reason = ?, detail = '', said_by = '', owes = '' WHERE {_UNSENT}"
)
_DOUBT_QUEUED = "UPDATE outbox SET state = 'outcome-unknown', reason = ?, detail = '' WHERE state = 'queued'"
_DOUBT_RETRIED = "UPDATE outbox SET has_other_copy = 1 WHERE said_by = ''"
_DOUBT_RETRIED_BEFORE_9 = "UPDATE outbox SET said_by = 'copies' WHERE said_by = ''"
"""The same for a copy that an earlier release will read (`store.downgrade`)."""
# A host grants far fewer than one claim per millisecond, so the time exceeds every fencing token that it has forgotten.
_RAISE_FENCE = (
    "INSERT OR REPLACE INTO claim(key, holder, host, fence, at, lease)"
    " SELECT '', '', '', max(coalesce(max(fence), 0) + 1, ?1), ?1, ?1 FROM claim"
)


def counter_path(store: Path) -> Path:
    return store.with_name(f".{store.stem}.commits")


def read_setting(connection: sqlite3.Connection, key: str) -> str | None:
    row = connection.execute("SELECT value FROM setting WHERE key = ?", (key,)).fetchone()
    return None if row is None else str(row[0])


def write_setting(connection: sqlite3.Connection, key: str, value: object) -> None:
    connection.execute("INSERT OR REPLACE INTO setting(key, value) VALUES (?, ?)", (key, str(value)))


def drop_files(connection: sqlite3.Connection) -> None:
    """Erase the keys and settings from a copy of a backup."""
    (before,) = connection.execute("PRAGMA secure_delete").fetchone()
    connection.execute("PRAGMA secure_delete = ON")
    connection.execute(f"DROP TABLE IF EXISTS {FILES_TABLE}")
    connection.execute(f"PRAGMA secure_delete = {('OFF', 'ON', 'FAST')[before]}")


class CommitCounter:
    """The number of commits, in the store and in the file next to it. Only the writer's thread may use it."""

    def __init__(self, file: int) -> None:
        self._file = file
        fields = (os.pread(file, _DIGITS, offset) for offset in (0, _DIGITS))
        self._count, self._received_until = (int(text) if text.isdigit() else 0 for text in fields)

    def check(self, connection: sqlite3.Connection, health: StoreHealth, now: WallMs, *, is_new: bool) -> None:
        """Compare the two counts after opening the store, and make a store safe that is older than its history."""
        stored = int(read_setting(connection, COUNT_SETTING) or 0)
        is_backup, is_behind = read_setting(connection, BACKUP_SETTING) is not None, stored < self._count
        self._count = max(stored, self._count)
        if is_behind and is_new:
            health.record("recreated", "the store was missing or empty, so its agents, tokens and messages are lost")
        elif is_behind and not is_backup:
            health.record("rolled-back", "the store was replaced by an older copy, so newer messages are lost")
        if is_behind or is_backup:
            with connection:
                connection.execute("BEGIN IMMEDIATE")
                make_safe(connection, now)
                for key in (RECEIVED_SETTING, SETTING):  # with the second, `doctor` reports a clock that is far behind
                    write_setting(connection, key, max(int(read_setting(connection, key) or 0), self._received_until))
                connection.execute("DELETE FROM setting WHERE key = ?", (BACKUP_SETTING,))
                drop_files(connection)
                self.increment(connection)
        self.committed()

    def note(self, actions: Sequence[StoreAction]) -> None:
        """Follow the latest `ts` received. It moves back with the high-water mark, once the clock is corrected."""
        for action in actions:
            if type(action) is StoreMessage:
                if action.row.ts > self._received_until:  # noqa: PLR1730 (`max` is slower)
                    self._received_until = action.row.ts
            elif type(action) is RecordSetting and action.key == SETTING:
                self._received_until = min(self._received_until, int(action.value) + SKEW_MS)

    def increment(self, connection: sqlite3.Connection) -> None:
        """Count the open transaction. If it is rolled back, the next one skips a number."""
        self._count += 1
        write_setting(connection, COUNT_SETTING, self._count)

    def committed(self) -> None:
        """Copy the count to the file. Call this only after the transaction that `increment` counted has committed."""
        with contextlib.suppress(OSError):  # a lagging count is safe
            os.pwrite(self._file, b"%0*d%0*d" % (_DIGITS, self._count, _DIGITS, self._received_until), 0)


@contextlib.contextmanager
def open_counter(store: Path) -> Iterator[CommitCounter]:
    """Open the commit counter of a store whose lock the caller holds. May raise `StoreError`."""
    file = open_store_file(counter_path(store))
    try:
        yield CommitCounter(file)
    finally:
        os.close(file)


def make_safe(connection: sqlite3.Connection, now: WallMs, *, holds: bool = True) -> None:
    """Treat everything from before `now` as possibly done, in the caller's transaction.

    Older messages are not injected, and are repeats for pull clients. Unsent messages, and failures that a retry may
    have undone, become `unconfirmed`. Fencing tokens are skipped.

    If `holds` is set, scheduled messages and messages to pull agents wait for the operator (`core.control.pause`),
    because they may have been cancelled. Replies, the gateway's warnings and messages to the operator do not.
    """
    copied_at = int(read_setting(connection, SETTING) or 0)
    write_setting(connection, CREATED_SETTING, now)
    write_setting(connection, RESTORED_SETTING, 1)
    connection.execute(_DOUBT_SENT, (LEDGER_LOST, STARTING, copied_at))
    connection.execute(_DOUBT_TASKS, (LEDGER_LOST,))
    connection.execute(_DROP_TASKS)
    connection.execute(_DROP_UNSENT_BODIES)
    connection.execute(_DOUBT_UNSENT, (LEDGER_LOST,))
    connection.execute(_DOUBT_QUEUED, (LEDGER_LOST,))
    (version,) = connection.execute("PRAGMA user_version").fetchone()
    connection.execute(_DOUBT_RETRIED if version >= 9 else _DOUBT_RETRIED_BEFORE_9)
    connection.execute(_DOUBT_PUSHED, (LEDGER_LOST, CALL))
    connection.execute(_DOUBT_PULLED)
    connection.execute(_RAISE_FENCE, (now,))
    if holds:
        connection.execute(_HOLD_PULLED, (RESTORED,))
        connection.execute(_HOLD_SCHEDULED, (RESTORED,))
