"""Count the messages of pools and batches by stage.

No index supports these queries, because every send would have to maintain it. They run on the history's connection.
"""

# ruff: noqa: S608  (SQL is built from this package's constants; values are always bound)

import json
import sqlite3
from collections.abc import Iterator
from typing import NamedTuple

from fleettrio.daemon.store.outcome import OUTCOME
from fleettrio.ids import Gid, HostId, MsgId, WallMs
from fleettrio.wire.gids import new_msg_id

# A remote host does not report that a client has fetched a message, but a pool gives tasks only to free members.
_STAGE = f"""CASE {OUTCOME}
    WHEN 'answered' THEN 'answered'
    WHEN 'delivered' THEN iif(wants_reply AND expires_at > ?1, 'running', 'delivered')
    WHEN 'ended' THEN 'failed'
    WHEN 'failed' THEN 'failed'
    WHEN 'expired' THEN 'failed'
    WHEN 'cancelled' THEN 'cancelled'
    WHEN 'unconfirmed' THEN iif(wants_reply AND answer = '' AND expires_at > ?1, 'running', 'unknown')
    ELSE coalesce(
        (SELECT iif(ledger.state = 'waiting', 'queued', 'running') FROM ledger
            WHERE ledger.msg_id = outbox.msg_id AND ledger.gid = outbox.gid),
        iif(pool <> '' AND reason = '' AND NOT is_unassigned, 'running', 'queued')) END"""
_COUNT = (
    f"SELECT pool, gid, to_host, {_STAGE} AS stage, count(*), min(ts), max(max(ts, at)) FROM outbox"
    " WHERE {} AND reason <> 'claimed-by' GROUP BY pool, gid, stage"
)
_POOL_TASKS = _COUNT.format("msg_id >= ?2 AND pool <> ''")  # ids start with the time of sending
_MESSAGES = _COUNT.format("msg_id IN (SELECT value FROM json_each(?2))")
_KEYS = "SELECT key, sender, msg_ids FROM idempotency WHERE at >= ? AND at < ? ORDER BY at"


class Count(NamedTuple):
    """The messages to one recipient that are at one stage, which is a field of `schema.activity.Progress`."""

    pool: str
    gid: Gid
    host: HostId
    stage: str
    messages: int
    started_at: WallMs
    updated_at: WallMs


def count_pool_tasks(connection: sqlite3.Connection, since: int, now: WallMs) -> list[Count]:
    return [Count(*row) for row in connection.execute(_POOL_TASKS, (now, new_msg_id(since, bytes(10))))]


def count_messages(connection: sqlite3.Connection, ids: str, now: WallMs) -> list[Count]:
    """Count the messages in `ids`, which is a JSON array."""
    return [Count(*row) for row in connection.execute(_MESSAGES, (now, ids))]


def keys_between(connection: sqlite3.Connection, since: int, before: int) -> Iterator[tuple[str, Gid, list[MsgId]]]:
    """Yield each idempotency key of that period with its sender and messages, oldest first."""
    for key, sender, ids in connection.execute(_KEYS, (since, before)):
        yield key, sender, json.loads(ids)
