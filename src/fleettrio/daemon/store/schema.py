"""The database schema and its migrations.

Migrations only go forward and are never edited once released. Entry *n* of `MIGRATIONS` upgrades a file from version
*n* to *n + 1*. An existing store is backed up before it is migrated (see `store.downgrade`), and one from a newer
fleettrio is refused.
"""

import contextlib
import functools
import os
import shutil
import sqlite3
from collections.abc import Sequence
from pathlib import Path

from fleettrio._util.files import SQLITE_DURABILITY
from fleettrio.core.state.clock_guard import CREATED_SETTING
from fleettrio.daemon.store.errors import is_full, no_room
from fleettrio.errors import StoreError
from fleettrio.ids import WallMs

Migration = tuple[str, ...]
"""SQL statements that run in one transaction."""

# Conditions for partial and expression indexes. SQLite uses such an index only if the query repeats its text exactly.
# They are evaluated on every row change, so they use OR: an IN list of more than two values would build a temporary
# table each time.
OPEN = "(state = 'waiting' OR state = 'injecting' OR state = 'offered')"
DELIVERED = "(state = 'injected' OR state = 'drained')"
UNANSWERED = "wants_reply = 1 AND (answer = '' OR pending <> '') AND (state = 'injected' OR state = 'unconfirmed')"
"""Messages that want a reply, may have been injected, and that a turn may still answer."""
UNFINISHED = " AND ".join(f"state <> '{state}'" for state in ("drained", "expired", "recalled", "superseded", "failed"))
"""Outbox states that may still change, and the rare `ready` and `done`."""
KEEP_UNTIL = "max(expires_at + 60000, arrived_at + 172800000)"
"""How long a ledger row prevents duplicate delivery: until `expiresAt` + 60 s, and for at least 48 h."""
SENT_TEXT = "sent"
"""The value of `bus.gid` in the row that holds the text of a sent message."""
REPLY_TEXT = "reply"
"""The same for a reply that its recipient's host has yet to store, if the texts of sent messages are not kept."""
BLOCK = 128
"""The number of `bus` rowids that one row of `search` covers (`store.history.index`)."""

_V1: Migration = (
    "CREATE TABLE setting(key TEXT PRIMARY KEY, value) WITHOUT ROWID",
    """CREATE TABLE entity(
        gid TEXT PRIMARY KEY, name TEXT NOT NULL, salt BLOB NOT NULL, role TEXT NOT NULL, takes TEXT NOT NULL,
        "groups" TEXT NOT NULL, harness TEXT NOT NULL, status TEXT NOT NULL, since INTEGER NOT NULL,
        transport TEXT NOT NULL, target TEXT NOT NULL, tty TEXT NOT NULL, pid INTEGER NOT NULL, cwd TEXT NOT NULL,
        repo TEXT NOT NULL, head TEXT NOT NULL, wakes INTEGER NOT NULL, "full" INTEGER NOT NULL,
        token_hash BLOB NOT NULL, rev INTEGER NOT NULL) WITHOUT ROWID""",
    """CREATE TABLE bus(
        msg_id TEXT NOT NULL, gid TEXT NOT NULL, header BLOB NOT NULL, sig BLOB NOT NULL, proof BLOB NOT NULL,
        body BLOB NOT NULL, PRIMARY KEY(msg_id, gid))""",
    """CREATE TABLE ledger(
        msg_id TEXT NOT NULL, gid TEXT NOT NULL, leaf BLOB NOT NULL, state TEXT NOT NULL, kind TEXT NOT NULL,
        sender TEXT NOT NULL, from_host TEXT NOT NULL, trace_id TEXT NOT NULL, ts INTEGER NOT NULL,
        expires_at INTEGER NOT NULL, arrived_at INTEGER NOT NULL, seq INTEGER NOT NULL, size INTEGER NOT NULL,
        reason TEXT NOT NULL, detail TEXT NOT NULL, via TEXT NOT NULL, at INTEGER NOT NULL, re TEXT,
        "when" TEXT NOT NULL, priority INTEGER NOT NULL, intent TEXT NOT NULL, wants_reply INTEGER NOT NULL,
        auto INTEGER NOT NULL, depth INTEGER NOT NULL, repeat INTEGER NOT NULL, notified INTEGER NOT NULL,
        PRIMARY KEY(msg_id, gid)) WITHOUT ROWID""",
    "CREATE INDEX ledger_gid ON ledger(gid, seq)",
    "CREATE INDEX ledger_open ON ledger(gid, seq) WHERE state IN ('waiting','injecting','offered')",
    "CREATE INDEX ledger_put_in ON ledger(gid, at) WHERE state IN ('injected','drained','offered')",
    "CREATE INDEX ledger_owed ON ledger(from_host) WHERE notified = 0",
    "CREATE INDEX ledger_ending ON ledger(substr(msg_id, -4))",
    "CREATE INDEX ledger_trace ON ledger(substr(trace_id, -4))",
    f"CREATE INDEX ledger_keep ON ledger({KEEP_UNTIL})",
    """CREATE TABLE outbox(
        msg_id TEXT NOT NULL, gid TEXT NOT NULL, to_host TEXT NOT NULL, sender TEXT NOT NULL, kind TEXT NOT NULL,
        leaf BLOB NOT NULL, header BLOB NOT NULL, trace_id TEXT NOT NULL, ts INTEGER NOT NULL,
        expires_at INTEGER NOT NULL, state TEXT NOT NULL, reason TEXT NOT NULL, detail TEXT NOT NULL, via TEXT NOT NULL,
        said_by TEXT NOT NULL, at INTEGER NOT NULL, re TEXT, answered_by TEXT, recalling INTEGER NOT NULL,
        sig BLOB NOT NULL, proof BLOB NOT NULL, PRIMARY KEY(msg_id, gid)) WITHOUT ROWID""",
    "CREATE INDEX outbox_sender ON outbox(sender, ts)",
    """CREATE INDEX outbox_unfinished ON outbox(ts)
        WHERE state NOT IN ('drained','expired','recalled','superseded','failed')""",
    "CREATE INDEX outbox_ending ON outbox(substr(msg_id, -4))",
    "CREATE INDEX outbox_trace ON outbox(substr(trace_id, -4))",
    "CREATE INDEX outbox_ts ON outbox(ts)",
    """CREATE TABLE idempotency(
        key TEXT NOT NULL, sender TEXT NOT NULL, msg_ids TEXT NOT NULL, at INTEGER NOT NULL,
        PRIMARY KEY(key, sender)) WITHOUT ROWID""",
    """CREATE TABLE peer(
        host TEXT PRIMARY KEY, epoch INTEGER NOT NULL, seq INTEGER NOT NULL, roster_rev INTEGER NOT NULL,
        trust_rev INTEGER NOT NULL, version TEXT NOT NULL, kinds TEXT NOT NULL, profiles TEXT NOT NULL,
        heard_at INTEGER NOT NULL, offset_ms INTEGER NOT NULL, refuses_us TEXT NOT NULL,
        we_refuse TEXT NOT NULL) WITHOUT ROWID""",
    """CREATE TABLE peer_entity(
        gid TEXT PRIMARY KEY, host TEXT NOT NULL, name TEXT NOT NULL, role TEXT NOT NULL, takes TEXT NOT NULL,
        "groups" TEXT NOT NULL, status TEXT NOT NULL, since INTEGER NOT NULL, harness TEXT NOT NULL,
        wakes INTEGER NOT NULL, "full" INTEGER NOT NULL, repo TEXT NOT NULL, head TEXT NOT NULL,
        rev INTEGER NOT NULL) WITHOUT ROWID""",
    "CREATE INDEX peer_entity_host ON peer_entity(host)",
    """CREATE TABLE journal(
        id INTEGER PRIMARY KEY, at INTEGER NOT NULL, what TEXT NOT NULL, msg_id TEXT, gid TEXT, trace_id TEXT,
        peer TEXT NOT NULL, reason TEXT NOT NULL, detail TEXT NOT NULL, ms INTEGER NOT NULL)""",
    "CREATE INDEX journal_message ON journal(msg_id) WHERE msg_id IS NOT NULL",
    "CREATE INDEX journal_trace ON journal(trace_id) WHERE trace_id IS NOT NULL",
)

_V2: Migration = (
    *(
        f"ALTER TABLE ledger ADD COLUMN {column}"
        for column in (
            "\"to\" TEXT NOT NULL DEFAULT ''",
            "turn_id TEXT NOT NULL DEFAULT ''",
            "held TEXT NOT NULL DEFAULT ''",
            "has_causal INTEGER NOT NULL DEFAULT 0",
            "on_stale TEXT NOT NULL DEFAULT ''",
            "stale TEXT NOT NULL DEFAULT ''",
            "supersedes TEXT",
            "claim TEXT NOT NULL DEFAULT ''",
            "about TEXT NOT NULL DEFAULT ''",
            "answer TEXT NOT NULL DEFAULT ''",
        )
    ),
    *(
        f"ALTER TABLE outbox ADD COLUMN {column}"
        for column in (
            "\"to\" TEXT NOT NULL DEFAULT ''",
            "turn_id TEXT NOT NULL DEFAULT ''",
            "wants_reply INTEGER NOT NULL DEFAULT 0",
            "answer TEXT NOT NULL DEFAULT ''",
            "owes TEXT NOT NULL DEFAULT ''",
            "stale TEXT NOT NULL DEFAULT ''",
            "about TEXT NOT NULL DEFAULT ''",
            "late INTEGER NOT NULL DEFAULT 0",
        )
    ),
    "CREATE INDEX ledger_unanswered ON ledger(gid) WHERE wants_reply = 1 AND answer = '' AND state = 'injected'",
    "CREATE INDEX outbox_owes ON outbox(to_host) WHERE owes <> ''",
    "ALTER TABLE peer ADD COLUMN has_left INTEGER NOT NULL DEFAULT 0",
    """CREATE TABLE spawn(
        spawn_id TEXT PRIMARY KEY, host TEXT NOT NULL, profile TEXT NOT NULL, state TEXT NOT NULL,
        trace_id TEXT NOT NULL, depth INTEGER NOT NULL, cwd TEXT NOT NULL, worktree INTEGER NOT NULL,
        tree TEXT NOT NULL, started INTEGER NOT NULL, reason TEXT NOT NULL, detail TEXT NOT NULL,
        at INTEGER NOT NULL) WITHOUT ROWID""",
    "ALTER TABLE entity ADD COLUMN \"left\" TEXT NOT NULL DEFAULT '[]'",
    """CREATE TABLE due(
        id TEXT PRIMARY KEY, what TEXT NOT NULL, at INTEGER NOT NULL, sender TEXT NOT NULL, made_at INTEGER NOT NULL,
        request BLOB NOT NULL) WITHOUT ROWID""",
    """CREATE TABLE claim(
        "key" TEXT PRIMARY KEY, holder TEXT NOT NULL, host TEXT NOT NULL, fence INTEGER NOT NULL, at INTEGER NOT NULL,
        lease INTEGER NOT NULL) WITHOUT ROWID""",
)

_V3: Migration = (
    "ALTER TABLE entity ADD COLUMN session TEXT NOT NULL DEFAULT ''",
    "ALTER TABLE entity ADD COLUMN api TEXT NOT NULL DEFAULT ''",
    "ALTER TABLE entity ADD COLUMN program INTEGER NOT NULL DEFAULT 0",
    "ALTER TABLE entity ADD COLUMN started INTEGER NOT NULL DEFAULT 0",
    "ALTER TABLE entity ADD COLUMN reply TEXT NOT NULL DEFAULT ''",
)

_V4: Migration = ("ALTER TABLE entity ADD COLUMN shown INTEGER NOT NULL DEFAULT 0",)

# Keep each message's history in its own row (`store.journal`). An index on random values makes every message write to a
# different page, so id suffixes and traces are found by scanning time-ordered indexes, at about 0.1 microseconds per
# row.
_V5: Migration = (
    "ALTER TABLE ledger ADD COLUMN steps TEXT NOT NULL DEFAULT ''",
    "ALTER TABLE outbox ADD COLUMN steps TEXT NOT NULL DEFAULT ''",
    *(
        f"DROP INDEX {index}"
        for index in (
            *("ledger_open", "ledger_put_in", "ledger_ending", "ledger_trace", "ledger_keep"),
            *("outbox_unfinished", "outbox_ending", "outbox_trace", "outbox_ts"),
        )
    ),
    f"CREATE INDEX ledger_open ON ledger(gid, seq) WHERE {OPEN}",
    f"CREATE INDEX ledger_put_in ON ledger(gid, at) WHERE {DELIVERED}",
    f"CREATE INDEX outbox_unfinished ON outbox(ts) WHERE {UNFINISHED}",
    f"CREATE INDEX ledger_keep ON ledger({KEEP_UNTIL}, trace_id)",
    "CREATE INDEX outbox_ts ON outbox(ts, trace_id)",
)

# With an index that starts with the gid, a batch for many agents writes one page per agent and splits pages in the
# middle. An agent's rows are therefore also found by scanning a time-ordered index.
_V6: Migration = (
    "DROP INDEX ledger_gid",
    "DROP INDEX ledger_put_in",
    "CREATE INDEX ledger_came ON ledger(seq)",
    f"CREATE INDEX ledger_put_in ON ledger(at, seq, state) WHERE {DELIVERED}",
)

# Every change of state rewrote the two partial indexes, which only start-up used; it scans the tables instead. A
# sender's rows are found in the time-ordered index, like a recipient's.
_V7: Migration = (
    *(f"DROP INDEX {index}" for index in ("ledger_owed", "outbox_unfinished", "outbox_sender", "outbox_ts")),
    "CREATE INDEX outbox_ts ON outbox(ts, trace_id, sender)",
    # Earlier releases left a same-host message open if a reply was its only acknowledgement.
    """UPDATE outbox SET state = got.state, via = got.via, at = got.at, reason = '', detail = '', said_by = 'peer',
        recalling = 0, answered_by = reply.msg_id
        FROM ledger AS reply CROSS JOIN ledger AS got ON got.msg_id = reply.re AND got.gid = reply.sender
        WHERE reply.kind = 'REPLY' AND got.state IN ('injected', 'drained') AND outbox.msg_id = got.msg_id
        AND outbox.gid = got.gid AND outbox.state IN ('confirmed', 'held', 'unknown')""",
)

_V8: Migration = (
    "ALTER TABLE outbox ADD COLUMN pool TEXT NOT NULL DEFAULT ''",
    "ALTER TABLE outbox ADD COLUMN wire_leaf BLOB NOT NULL DEFAULT x''",
    "ALTER TABLE outbox ADD COLUMN files BLOB NOT NULL DEFAULT x''",
    "ALTER TABLE outbox ADD COLUMN files_sent INTEGER NOT NULL DEFAULT 0",
    "ALTER TABLE ledger ADD COLUMN files BLOB NOT NULL DEFAULT x''",
    *(f"CREATE INDEX {table}_files ON {table}(msg_id) WHERE files <> x''" for table in ("ledger", "outbox")),
    "CREATE TABLE search(block INTEGER PRIMARY KEY, newest INTEGER NOT NULL, tags BLOB NOT NULL, words BLOB NOT NULL)",
    # SQLite reuses the rowids above the highest one, so the block that has become the newest goes too.
    f"""CREATE TRIGGER bus_deleted AFTER DELETE ON bus BEGIN
        DELETE FROM search WHERE block = old.rowid / {BLOCK};
        DELETE FROM search WHERE block >= coalesce((SELECT max(rowid) FROM bus), 0) / {BLOCK};
        END""",  # noqa: S608
    """CREATE TABLE former_agent(
        gid TEXT PRIMARY KEY, name TEXT NOT NULL, host TEXT NOT NULL, at INTEGER NOT NULL) WITHOUT ROWID""",
)

_V9: Migration = (
    "ALTER TABLE outbox ADD COLUMN has_other_copy INTEGER NOT NULL DEFAULT 0",
    "ALTER TABLE outbox ADD COLUMN is_unassigned INTEGER NOT NULL DEFAULT 0",
    "UPDATE outbox SET has_other_copy = 1, said_by = '' WHERE said_by = 'copies'",
    """UPDATE outbox SET is_unassigned = 1, "to" = '' WHERE pool <> '' AND "to" = gid""",
    "UPDATE outbox SET state = 'deferred' WHERE state = 'accepted' AND reason = 'starting'",
    "ALTER TABLE ledger ADD COLUMN pending TEXT NOT NULL DEFAULT ''",
    "ALTER TABLE ledger ADD COLUMN waits_for TEXT NOT NULL DEFAULT ''",
    "ALTER TABLE ledger ADD COLUMN progress TEXT NOT NULL DEFAULT ''",
    "ALTER TABLE ledger ADD COLUMN subject TEXT NOT NULL DEFAULT ''",
    "ALTER TABLE ledger ADD COLUMN disconnects INTEGER NOT NULL DEFAULT 0",
    "ALTER TABLE outbox ADD COLUMN waits_for TEXT NOT NULL DEFAULT ''",
    "ALTER TABLE outbox ADD COLUMN progress TEXT NOT NULL DEFAULT ''",
    "ALTER TABLE outbox ADD COLUMN handoffs TEXT NOT NULL DEFAULT ''",
    "ALTER TABLE entity ADD COLUMN waits TEXT NOT NULL DEFAULT ''",
    "ALTER TABLE entity ADD COLUMN background TEXT NOT NULL DEFAULT '[]'",
    "ALTER TABLE entity ADD COLUMN turn_owner TEXT NOT NULL DEFAULT ''",
    "ALTER TABLE peer_entity ADD COLUMN waits TEXT NOT NULL DEFAULT ''",
    "ALTER TABLE entity ADD COLUMN unavailable TEXT NOT NULL DEFAULT 'null'",
    "ALTER TABLE entity ADD COLUMN outage_tries INTEGER NOT NULL DEFAULT 0",
    "ALTER TABLE entity ADD COLUMN withdrawn TEXT NOT NULL DEFAULT '[]'",
    "ALTER TABLE peer_entity ADD COLUMN unavailable TEXT NOT NULL DEFAULT 'null'",
    *(
        f"ALTER TABLE {table} ADD COLUMN fresh INTEGER NOT NULL DEFAULT 0"
        for table in ("ledger", "entity", "peer_entity")
    ),
    "ALTER TABLE entity ADD COLUMN conversation TEXT NOT NULL DEFAULT ''",
    "ALTER TABLE peer_entity ADD COLUMN renewal TEXT NOT NULL DEFAULT ''",
    "ALTER TABLE entity ADD COLUMN disconnected INTEGER NOT NULL DEFAULT 0",
    "ALTER TABLE entity ADD COLUMN hung_up INTEGER NOT NULL DEFAULT 0",
    "ALTER TABLE peer_entity ADD COLUMN disconnected INTEGER NOT NULL DEFAULT 0",
    "ALTER TABLE entity ADD COLUMN serving INTEGER NOT NULL DEFAULT 0",
    *(f"ALTER TABLE {table} ADD COLUMN room INTEGER NOT NULL DEFAULT 0" for table in ("entity", "peer_entity")),
    "ALTER TABLE spawn ADD COLUMN spawner TEXT NOT NULL DEFAULT ''",
    "ALTER TABLE spawn ADD COLUMN name TEXT NOT NULL DEFAULT ''",
    "ALTER TABLE spawn ADD COLUMN groups TEXT NOT NULL DEFAULT '[]'",
    "ALTER TABLE entity ADD COLUMN outage_since INTEGER NOT NULL DEFAULT 0",
    "CREATE TABLE dismissed(id TEXT PRIMARY KEY, since INTEGER NOT NULL, at INTEGER NOT NULL) WITHOUT ROWID",
    """CREATE TABLE erasure(
        msg_id TEXT NOT NULL, origin TEXT NOT NULL, at INTEGER NOT NULL, files BLOB NOT NULL,
        by_sender INTEGER NOT NULL, is_scrubbed INTEGER NOT NULL, waiting TEXT NOT NULL, confirmed TEXT NOT NULL,
        kept TEXT NOT NULL, PRIMARY KEY(msg_id, origin)) WITHOUT ROWID""",
    # Only a rerun moves a key. The tasks that it replaces no longer need the operator.
    """CREATE TRIGGER key_moved BEFORE INSERT ON idempotency BEGIN
        INSERT OR REPLACE INTO dismissed SELECT task.value, 0, new.at
        FROM idempotency AS was, json_each(was.msg_ids) AS task
        WHERE was.key = new.key AND was.sender = new.sender AND was.msg_ids <> new.msg_ids;
        END""",
    "DROP INDEX IF EXISTS ledger_unanswered",
    f"CREATE INDEX ledger_unanswered ON ledger(gid) WHERE {UNANSWERED}",
    "DELETE FROM search",  # words are folded differently
)

_V10: Migration = (
    "ALTER TABLE ledger ADD COLUMN leads INTEGER NOT NULL DEFAULT 0",
    # Schema 9 stored a task's turn only if that turn could answer it.
    """UPDATE ledger SET leads = 1 WHERE wants_reply = 1 AND answer = '' AND state IN ('injected', 'unconfirmed')
        AND (turn_id <> '' OR ("when" <> 'now' AND via NOT IN ('hook', 'poll')))""",
)

MIGRATIONS: tuple[Migration, ...] = (_V1, _V2, _V3, _V4, _V5, _V6, _V7, _V8, _V9, _V10)

OF_AGENT = "(msg_id, gid) IN (SELECT msg_id, gid FROM ledger WHERE gid = ?1)"
"""Selects one agent's rows through a covering index, without reading any other row."""
OF_SENDER = "(msg_id, gid) IN (SELECT msg_id, gid FROM outbox WHERE sender = ?1)"
"""Selects one sender's rows in the same way."""


def backup_path(path: Path, version: int) -> Path:
    """Return the path of the backup that is made before migrating a store from schema `version`."""
    return path.with_name(f"{path.name}.v{version}")


def schema_version(connection: sqlite3.Connection, path: Path, newest: int = len(MIGRATIONS)) -> int:
    """Return the file's schema version, or 0 if it is empty. Raise `StoreError` (`newer-schema` or `foreign`)."""
    version = int(connection.execute("PRAGMA user_version").fetchone()[0])
    if version > newest:
        raise StoreError(
            f"{path} was written by a newer fleettrio (schema {version}; this version supports up to {newest})",
            reason="newer-schema",
            hint="run the newer fleettrio, or restore the backup that it saved next to the store before migrating",
        )
    names = {name for (name,) in connection.execute("SELECT name FROM sqlite_master")}
    if names and not (version and "ledger" in names):
        raise StoreError(
            f"{path} is another program's database",
            reason="foreign",
            hint="move the file elsewhere, or set a different FLEETTRIO_HOME",
        )
    return version


def migrate(connection: sqlite3.Connection, path: Path, migrations: Sequence[Migration], at: WallMs) -> int:
    """Upgrade the file to the latest schema in a single transaction, and return its previous version.

    Raise `StoreError` (`newer-schema`, `foreign` or `disk-full`) or `sqlite3.Error`, and leave the file as it was.
    """
    newest = len(migrations)
    version = schema_version(connection, path, newest)
    if version == newest:
        return version
    if version == 0:
        _upgrade(connection, version, migrations, at)
    else:
        _upgrade_with_backup(connection, path, version, migrations, at)
    return version


def _upgrade_with_backup(
    connection: sqlite3.Connection, path: Path, version: int, migrations: Sequence[Migration], at: WallMs
) -> None:
    """Keep a copy of the old store, and upgrade it. A disk that is too full keeps the room that it had."""
    (size,) = connection.execute("SELECT page_count * page_size FROM pragma_page_count, pragma_page_size").fetchone()
    lack_of_room = functools.partial(no_room, f"upgrading {path}", path.parent, size, "the changes")
    if shutil.disk_usage(path).free < size:  # trying would fill the disk for other programs too
        raise lack_of_room()

    copy = backup_path(path, version)
    try:
        _back_up(connection, copy)
    except (sqlite3.Error, OSError) as error:
        if is_full(error):
            raise lack_of_room() from error
        raise

    try:
        _upgrade(connection, version, migrations, at)
    except sqlite3.Error as error:
        if is_full(error):
            copy.unlink()  # the store itself is unchanged
            connection.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()  # frees what was rolled back
            raise lack_of_room() from error
        raise


def _upgrade(connection: sqlite3.Connection, version: int, migrations: Sequence[Migration], at: WallMs) -> None:
    connection.execute("BEGIN IMMEDIATE")
    try:
        for step in migrations[version:]:
            for statement in step:
                connection.execute(statement)
        if version == 0:
            connection.execute("INSERT INTO setting(key, value) VALUES (?, ?)", (CREATED_SETTING, str(at)))
        connection.execute(f"PRAGMA user_version = {len(migrations)}")
        connection.execute("COMMIT")
    finally:
        if connection.in_transaction:
            connection.execute("ROLLBACK")


def clear_index(connection: sqlite3.Connection) -> None:
    """Empty the search index, if the file's schema has one. The daemon builds it again."""
    if connection.execute("SELECT 1 FROM sqlite_master WHERE name = 'search'").fetchall():
        connection.execute("DELETE FROM search")


def _back_up(connection: sqlite3.Connection, target: Path) -> None:
    """Back up the database atomically, by writing a temporary file and renaming it."""
    draft = target.with_name(f"{target.name}.draft")
    os.close(os.open(draft, os.O_CREAT | os.O_TRUNC | os.O_WRONLY | os.O_NOFOLLOW, 0o600))
    try:
        with contextlib.closing(sqlite3.connect(draft)) as copy:
            for pragma in SQLITE_DURABILITY:
                copy.execute(pragma)
            connection.backup(copy)
        os.replace(draft, target)
    finally:
        draft.unlink(missing_ok=True)
