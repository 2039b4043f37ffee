"""Remove the text of erased messages from the store (`core.erasure`).

Invariants:
1. A body is replaced by `ERASED_BODY`, so that the history keeps its place. That does not match the message's hash, so
   it is never delivered or resent, but it does not count as damage.
2. Once a message is being scrubbed, every later write of it is redacted before it reaches the disk.
3. SQLite leaves old versions of rows in unused space and in the WAL, so scrubbing ends by rewriting the whole file.
   `secure_delete` would instead slow down every commit, and miss what was freed before.
"""

# ruff: noqa: S608  (SQL is built from this package's constants; values are always bound)

import math
import shutil
import sqlite3
import time
from collections.abc import Container, Sequence
from pathlib import Path

import msgspec

from fleettrio.core.agents.spawn_client import PROMPT
from fleettrio.core.erasure import origin_of, redacted
from fleettrio.core.model.actions import DropBody, KeepBody, RecordInbox, RecordSent, StoreAction, StoreMessage
from fleettrio.core.model.rows import Erasure, InboxRow
from fleettrio.core.outbound import resting
from fleettrio.core.outbound.stored_send import load_request
from fleettrio.daemon.store.journal import STEPS, without_details
from fleettrio.daemon.store.queries import ERASED_BODY
from fleettrio.daemon.store.schema import REPLY_TEXT, SENT_TEXT, clear_index
from fleettrio.daemon.store.tables import LEDGER, OUTBOX
from fleettrio.errors import StoreError
from fleettrio.ids import Gid, HostId, MsgId
from fleettrio.wire.files import Content, contents_of
from fleettrio.wire.kinds import MESSAGE_KINDS
from fleettrio.wire.plain import dump_plain

TOO_LARGE = "too-large"

_KINDS = ", ".join(f"'{kind}'" for kind in sorted(MESSAGE_KINDS))
_RECEIVED = f"msg_id = :id AND from_host = :origin AND kind IN ({_KINDS})"
_SENT = "msg_id = :id AND :origin = :me"
_NOTES = "msg_id = :id AND :origin IN (:me, peer)"
_STATEMENTS = (
    f"UPDATE bus SET body = :text WHERE msg_id = :id AND gid IN (SELECT gid FROM ledger WHERE {_RECEIVED})",
    f"UPDATE bus SET body = :text WHERE {_SENT} AND gid = '{SENT_TEXT}'",
    f"DELETE FROM bus WHERE {_SENT} AND gid <> '{SENT_TEXT}' AND (gid = '{REPLY_TEXT}' OR NOT length(header))",
    f"UPDATE journal SET detail = iif(what = '{STEPS}', without_details(detail), '') WHERE {_NOTES}",
)
_LISTED = (
    "SELECT from_host, files FROM ledger WHERE files <> x''"
    " AND (msg_id, from_host) NOT IN (SELECT msg_id, origin FROM erasure)"
    " UNION SELECT ?1, files FROM outbox WHERE files <> x''"
    " AND (msg_id, ?1) NOT IN (SELECT msg_id, origin FROM erasure)"
)
_PARTIES = (
    f"SELECT gid FROM ledger WHERE {_RECEIVED} AND state NOT IN ('waiting', 'recalled', 'superseded', 'expired')"
    f" UNION SELECT sender FROM outbox WHERE {_SENT}"
)
_STANDINGS = (
    "UPDATE setting SET value = (SELECT json_group_object(one.key, json_remove(one.value, '$.detail'))"
    " FROM json_each(setting.value) AS one) WHERE key = ? AND json_valid(value)"
)
"""Release 0.4.0 stored the text of each pool member's last failure."""


def redact_action(action: StoreAction, erased: Container[tuple[MsgId, HostId]], me: HostId) -> StoreAction:
    """Return `action` without the text of an erased message."""
    if type(action) is KeepBody and (action.msg_id, me) in erased:
        return DropBody(action.msg_id, action.gid)
    if not isinstance(action, StoreMessage | RecordInbox | RecordSent):
        return action
    if (action.row.msg_id, origin_of(action.row, me)) not in erased or action.row.kind not in MESSAGE_KINDS:
        return action
    if isinstance(action, RecordSent):
        return msgspec.structs.replace(action, row=redacted(action.row), body=action.body and ERASED_BODY)
    body = {"body": ERASED_BODY} if isinstance(action, StoreMessage) else {}
    return msgspec.structs.replace(action, row=redacted(action.row), **body)


def redact(connection: sqlite3.Connection, erasures: Sequence[Erasure], me: HostId) -> None:
    """Remove the text of messages from all rows."""
    connection.create_function("without_details", 1, without_details)
    for erasure in erasures:
        values = {"id": erasure.msg_id, "origin": erasure.origin, "me": me, "text": ERASED_BODY}
        for statement in _STATEMENTS:
            connection.execute(statement, values)
        for stored in connection.execute(f"SELECT {LEDGER.columns} FROM ledger WHERE {_RECEIVED}", values).fetchall():
            _replace(connection, LEDGER.upsert, LEDGER.values(redacted(LEDGER.row(stored))))
        for stored in connection.execute(f"SELECT {OUTBOX.columns} FROM outbox WHERE {_SENT}", values).fetchall():
            _replace(connection, OUTBOX.upsert, OUTBOX.values(redacted(OUTBOX.row(stored))))
        for table, condition in (("ledger", _RECEIVED), ("outbox", _SENT)):
            connection.execute(f"UPDATE {table} SET steps = without_details(steps) WHERE {condition}", values)
    sent = {erasure.msg_id for erasure in erasures if erasure.origin == me}
    for job_id, request in connection.execute("SELECT id, request FROM due WHERE what = ?", (PROMPT,)).fetchall():
        if (prompt := load_request(request)).get("id") in sent:  # its job lasts as long as the spawn, even if cancelled
            emptied = dump_plain({**prompt, "body": ERASED_BODY})
            connection.execute("UPDATE due SET request = ? WHERE id = ?", (emptied, job_id))
    connection.execute(_STANDINGS, (resting.SETTING,))
    clear_index(connection)  # which `rewrite` also needs, because it may renumber rows


def _replace(connection: sqlite3.Connection, upsert: str, row: Sequence[object]) -> None:
    connection.execute(upsert.format(f"VALUES ({', '.join('?' * len(row))}, '')"), row)


def rewrite(connection: sqlite3.Connection, path: Path, limit_s: float = math.inf) -> None:
    """Rewrite the file and empty its WAL, outside a transaction. Raise `StoreError` or `sqlite3.Error`."""
    if path.exists() and shutil.disk_usage(path).free < 3 * path.stat().st_size:  # for a temporary copy and the WAL
        raise StoreError("the disk has no room to rewrite the store; free three times its size", reason="full")
    deadline = time.monotonic() + limit_s
    try:
        clear_index(connection)
        connection.execute("PRAGMA temp_store = FILE")
        connection.set_progress_handler(lambda: time.monotonic() > deadline, 1000)
        connection.execute("VACUUM")
    except sqlite3.OperationalError as error:
        if error.sqlite_errorcode != sqlite3.SQLITE_INTERRUPT:
            raise
        raise StoreError(
            "the store is too large to rewrite while in use; restart the daemon", reason=TOO_LARGE
        ) from None
    finally:
        connection.set_progress_handler(None, 0)
        connection.execute("PRAGMA temp_store = MEMORY")
    if connection.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()[0][0]:
        raise StoreError("another program, such as a backup, is reading the store; wait for it", reason="busy")


def listed_files(connection: sqlite3.Connection, me: HostId) -> set[tuple[HostId, Content]]:
    """Return the attachments of the messages that are not erased, each with the host that it came from."""
    return {(host, content) for host, files in connection.execute(_LISTED, (me,)) for content in contents_of(files)}


def received(connection: sqlite3.Connection, erasure: Erasure) -> list[InboxRow]:
    """Return the rows of a message's recipients on this host."""
    query = f"SELECT {LEDGER.columns} FROM ledger WHERE {_RECEIVED}"
    return [*map(LEDGER.row, connection.execute(query, {"id": erasure.msg_id, "origin": erasure.origin}))]


def parties(connection: sqlite3.Connection, erasure: Erasure, me: HostId) -> list[Gid]:
    """Return the entities of this host that sent a message, or may have read it."""
    return [gid for (gid,) in connection.execute(_PARTIES, {"id": erasure.msg_id, "origin": erasure.origin, "me": me})]
