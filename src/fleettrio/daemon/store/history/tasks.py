"""List the tasks of a period, with the start of their text and of their answer."""

# ruff: noqa: S608  (SQL is built from this package's constants; values are always bound)

import json
import sqlite3
from collections.abc import Sequence
from typing import NamedTuple

from fleettrio.core.model.rows import DELIVERED_STATES, SIZE_SEPARATOR
from fleettrio.daemon.store.journal import journal
from fleettrio.daemon.store.outcome import IS_TASK, OUTCOME, UNASSIGNED_TO
from fleettrio.daemon.store.schema import DELIVERED, OPEN
from fleettrio.ids import Gid, HostId, MsgId


class Task(NamedTuple):
    """A sent or received task. An empty host is this one."""

    msg_id: MsgId
    gid: Gid
    sender: Gid
    from_host: HostId
    to_host: HostId
    unassigned_to: str
    outcome: str
    reason: str
    detail: str
    ts: int
    at: int
    answered_by: MsgId | None
    delivered_at: int | None = None
    request: bytes = b""
    answer: bytes = b""


_PAGE = "AND (msg_id, gid) > (:msg_id, :gid) ORDER BY msg_id, gid LIMIT :limit"
_SENT = (
    f"SELECT msg_id, gid, sender, '', to_host, {UNASSIGNED_TO}, {OUTCOME}, reason, detail, ts, at, answered_by"
    f" FROM outbox WHERE {IS_TASK} AND state <> 'scheduled' AND (max(ts, at) >= :since"
    f" OR {OUTCOME} IN ('pending', 'unknown') OR {OUTCOME} = 'delivered' AND state = 'injected') {_PAGE}"
)
_IS_RECEIVED = (
    "wants_reply AND kind IN ('SEND', 'BROADCAST') AND from_host NOT IN (SELECT value FROM json_each(:skipped))"
)
_PAGE_END = f"coalesce((SELECT msg_id FROM ledger WHERE {_IS_RECEIVED} AND ts >= :since {_PAGE} OFFSET :limit), re)"
"""An id that no task of the page exceeds, whatever its reply."""
# The ledger records a reply only for push delivery, so the replies are taken from the outbox.
_RECEIVED = f"""WITH reply AS (
    SELECT re AS task, sender AS agent, min(msg_id) AS id, ts AS sent FROM outbox
    WHERE kind = 'REPLY' AND to_host NOT IN (SELECT value FROM json_each(:skipped))
    AND re BETWEEN :msg_id AND {_PAGE_END} GROUP BY re, sender)
    SELECT msg_id, gid, sender, from_host, '', '', CASE
        WHEN id IS NOT NULL THEN 'answered' WHEN state = 'unconfirmed' THEN state WHEN answer = 'ended' THEN answer
        WHEN {OPEN} THEN 'pending' WHEN {DELIVERED} THEN 'delivered' WHEN state IN ('failed', 'expired') THEN state
        ELSE 'cancelled' END AS outcome, reason, detail, ts, coalesce(sent, at), id
    FROM ledger LEFT JOIN reply ON task = msg_id AND agent = gid
    WHERE {_IS_RECEIVED}
    AND (max(ts, coalesce(sent, at)) >= :since OR {OPEN} OR outcome = 'delivered' AND state = 'injected') {_PAGE}"""
_START = "SELECT substr(body, 1, 4096) FROM bus WHERE msg_id = ? AND typeof(body) = 'blob' AND length(body)"
"""More than any preview needs, so that a cut is always marked."""
_PREVIEW = "SELECT about FROM outbox WHERE msg_id = ?"


def tasks(
    connection: sqlite3.Connection, since: int, after: tuple[str, str], skipped: Sequence[str], limit: int
) -> list[Task]:
    """Return the first tasks after the key `after`, without those that were received from the hosts `skipped`."""
    values = {"since": since, "msg_id": after[0], "gid": after[1], "skipped": json.dumps(skipped), "limit": limit}
    found = sorted(Task(*row) for sql in (_SENT, _RECEIVED) for row in connection.execute(sql, values))[:limit]
    steps = journal(connection, msg_ids=[task.msg_id for task in found], trace_id=None, limit=100 * limit)
    delivered = {(step.msg_id, step.gid): step.at for step in reversed(steps) if step.what in DELIVERED_STATES}
    return [
        task._replace(
            delivered_at=_delivery_time(task, delivered.get((task.msg_id, task.gid))),
            request=_start(connection, task.msg_id),
            answer=_start(connection, task.answered_by) if task.answered_by else b"",
        )
        for task in found
    ]


def _delivery_time(task: Task, journalled: int | None) -> int | None:
    """Return when a task was delivered. If a quick outcome has overtaken that news, return when it was sent."""
    if task.outcome not in ("answered", "ended", "delivered"):
        return None
    return journalled if journalled and (journalled < task.at or task.outcome == "delivered") else task.ts


def _start(connection: sqlite3.Connection, msg_id: MsgId) -> bytes:
    if body := connection.execute(_START, (msg_id,)).fetchone():
        return bytes(body[0])
    about = connection.execute(_PREVIEW, (msg_id,)).fetchone()
    return str(about[0]).partition(SIZE_SEPARATOR)[0].encode() if about else b""
