"""The store's SELECT statements.

Each function takes a connection, and most return rows from `core.model.rows`. `Store` runs them in the reader thread.
"""

# ruff: noqa: S608  (SQL is built from this package's constants; values are always bound)

import json
import sqlite3
from collections import Counter
from collections.abc import Iterable, Sequence

import msgspec

from fleettrio._accel import leaf_of
from fleettrio.core.model.rows import Entity, InboxRow, Key, SentRow
from fleettrio.daemon.store.errors import is_corrupt
from fleettrio.daemon.store.journal import last_time_of
from fleettrio.daemon.store.outcome import OUTCOME
from fleettrio.daemon.store.schema import DELIVERED, OF_AGENT, OF_SENDER, OPEN, REPLY_TEXT, SENT_TEXT, UNANSWERED
from fleettrio.daemon.store.tables import BUS, ENTITY, LEDGER, OUTBOX, StoredMessage
from fleettrio.ids import Gid, MsgId, TraceId, WallMs
from fleettrio.states import ERASED_TEXT
from fleettrio.wire.envelope import Kind
from fleettrio.wire.gids import is_msg_id

MIN_ID_CHARS = 4
"""Minimum number of characters needed to search by a partial id."""

ERASED_BODY = ERASED_TEXT.encode()
"""Replaces the body of an erased message (`store.erasing`)."""

_MAX_LIFETIME_MS = 14 * 86_400_000
_SENT_SINCE = (
    f"SELECT {OUTCOME} AS outcome, count(*) FROM outbox WHERE ts > ?1 AND at > ?2"
    " AND outcome NOT IN ('pending', 'cancelled') GROUP BY 1"
)
_RECEIVED_SINCE = f"SELECT count(*) FROM ledger WHERE {OF_AGENT} AND arrived_at > ?2"
_JOURNAL_FROM = "SELECT coalesce(max(id), 0) FROM journal WHERE at <= ?"
_BLOCKED_AGENTS = "SELECT DISTINCT detail FROM journal WHERE id > ? AND what = 'agent blocked' ORDER BY detail"
_OUTAGES = "SELECT detail, reason FROM journal WHERE id > ? AND what = 'unavailable' ORDER BY id"
_LOOPS = "SELECT count(*) FROM journal WHERE id > ? AND what = 'loop'"
_UNANSWERED = (
    f"SELECT {LEDGER.columns} FROM ledger WHERE {OF_AGENT} AND state IN ('injected','unconfirmed','drained')"
    " AND wants_reply = 1 AND answer = ''"
    f" AND (expires_at > ?2 OR {UNANSWERED}) AND msg_id NOT IN"
    f" (SELECT re FROM outbox WHERE {OF_SENDER} AND re IS NOT NULL) ORDER BY seq DESC LIMIT 32"
)
_HOSTS = "SELECT peer, reason FROM journal WHERE id > ? AND what = 'host' ORDER BY id"


def _by_keys_sql(table: str, columns: str) -> str:
    """Build a query that returns one row per `[msgId, gid]` in a JSON list, in order, with NULLs for missing rows."""
    return (
        f"SELECT {columns} FROM json_each(?) AS asked LEFT JOIN {table}"
        " ON msg_id = json_extract(asked.value, '$[0]') AND gid = json_extract(asked.value, '$[1]') ORDER BY asked.key"
    )


_SAME_KEY = "ledger.msg_id = bus.msg_id AND ledger.gid = bus.gid"
_RECEIVED = _by_keys_sql("ledger", LEDGER.columns)
_SENT = _by_keys_sql("outbox", OUTBOX.columns)
_MESSAGES = _by_keys_sql("bus", f"{BUS.columns}, (SELECT leaf FROM ledger WHERE {_SAME_KEY})")
BODIES_WITH_LEAVES = (
    f"SELECT bus.msg_id, bus.gid, header, body, leaf FROM bus CROSS JOIN ledger ON {_SAME_KEY} UNION ALL"
    " SELECT bus.msg_id, bus.gid, outbox.header, body, leaf FROM bus CROSS JOIN outbox ON outbox.msg_id = bus.msg_id"
    f" WHERE bus.gid = '{SENT_TEXT}' AND (kind <> '{Kind.BROADCAST}' OR to_host = '')"
)
"""Selects each stored message's key, followed by the arguments of `is_intact`."""


def received(connection: sqlite3.Connection, keys: Sequence[Key]) -> list[InboxRow | None]:
    found = connection.execute(_RECEIVED, (json.dumps(keys),))
    return [None if values[0] is None else LEDGER.row(values) for values in found]


def max_msg_id(connection: sqlite3.Connection) -> MsgId:
    """Return the greatest message id in the ledger, or "" if the ledger is empty."""
    return MsgId(connection.execute("SELECT coalesce(max(msg_id), '') FROM ledger").fetchone()[0])


def sent(connection: sqlite3.Connection, keys: Sequence[Key]) -> list[SentRow | None]:
    found = connection.execute(_SENT, (json.dumps(keys),))
    return [None if values[0] is None else OUTBOX.row(values) for values in found]


def is_intact(header: object, body: object, leaf: bytes | None) -> bool:
    """Return whether a stored message matches the hash in its row. One without a header or a hash passes."""
    return (
        type(header) is bytes and type(body) is bytes and (leaf is None or not header or leaf_of(header, body) == leaf)
    )


def is_damaged(header: object, body: object, leaf: bytes | None) -> bool:
    """Return whether a stored message is neither intact nor erased."""
    return body != ERASED_BODY and not is_intact(header, body, leaf)


def messages(connection: sqlite3.Connection, keys: Sequence[Key]) -> tuple[list[StoredMessage | None], list[Key]]:
    """Return the message for each key, or None if it is missing, erased or damaged, and the damaged ones' keys."""
    try:
        rows = connection.execute(_MESSAGES, (json.dumps(keys),)).fetchall()
    except sqlite3.DatabaseError as error:
        if not is_corrupt(error):
            raise
        if len(keys) == 1:
            return [None], [*keys]
        singly = [messages(connection, [key]) for key in keys]
        return [message for (message,), _ in singly], [key for _, bad in singly for key in bad]
    found = [StoredMessage(*row[:4]) if is_intact(row[0], *row[3:]) else None for row in rows]
    unread = [(key, row) for key, row, message in zip(keys, rows, found, strict=True) if not message and any(row)]
    return found, [key for key, row in unread if is_damaged(row[0], *row[3:])]


# `re` has no index, so the traces narrow the search through a covering one.
_REPLIES = (
    f"SELECT {OUTBOX.columns} FROM outbox WHERE (msg_id, gid) IN"
    " (SELECT msg_id, gid FROM outbox WHERE trace_id IN (SELECT value FROM json_each(?1)))"
    f" AND kind = '{Kind.REPLY}' AND re IN (SELECT value FROM json_each(?2)) ORDER BY msg_id"
)


def replies(
    connection: sqlite3.Connection, keys: Sequence[Key], traces: Sequence[TraceId]
) -> list[tuple[SentRow, bytes | None]]:
    found = connection.execute(_REPLIES, (json.dumps(traces), json.dumps([msg_id for msg_id, _ in keys])))
    return [(row, _reply_body(connection, row)) for row in [*map(OUTBOX.row, found)]]


def _reply_body(connection: sqlite3.Connection, row: SentRow) -> bytes | None:
    stored, _ = messages(connection, [(row.msg_id, Gid(SENT_TEXT)), (row.msg_id, Gid(REPLY_TEXT))])
    return next((each.body for each in stored if each and is_intact(row.header, each.body, row.leaf)), None)


_INBOX = {
    (False, False): f"SELECT {LEDGER.columns} FROM ledger WHERE ?1 IS NULL ORDER BY seq DESC LIMIT ?2",
    (False, True): f"SELECT {LEDGER.columns} FROM ledger WHERE ?1 IS NULL AND {OPEN} ORDER BY seq DESC LIMIT ?2",
    (True, False): f"SELECT {LEDGER.columns} FROM ledger WHERE (msg_id, gid) IN"
    " (SELECT msg_id, gid FROM ledger WHERE gid = ?1 ORDER BY seq DESC LIMIT ?2) ORDER BY seq DESC",
    (True, True): f"SELECT {LEDGER.columns} FROM ledger WHERE gid = ?1 AND {OPEN} ORDER BY seq DESC LIMIT ?2",
}


_INBOX_COUNT = {
    open_only: "SELECT count(*) FROM ledger WHERE gid = ?" + (f" AND {OPEN}" if open_only else "")
    for open_only in (False, True)
}
_SENT_COUNT = "SELECT count(*) FROM outbox WHERE sender = ?"


def count_inbox(connection: sqlite3.Connection, gid: Gid, open_only: bool) -> int:
    return int(connection.execute(_INBOX_COUNT[open_only], (gid,)).fetchone()[0])


def count_sent(connection: sqlite3.Connection, sender: Gid) -> int:
    return int(connection.execute(_SENT_COUNT, (sender,)).fetchone()[0])


def inbox_rows(connection: sqlite3.Connection, gid: Gid | None, open_only: bool, limit: int) -> list[InboxRow]:
    """Return received messages, newest arrival first."""
    return [*map(LEDGER.row, connection.execute(_INBOX[gid is not None, open_only], (gid, limit)))]


_SENT_BY = (
    f"SELECT {OUTBOX.columns} FROM outbox WHERE (msg_id, gid) IN (SELECT msg_id, gid FROM outbox WHERE sender = ?"
    " ORDER BY ts DESC, msg_id DESC LIMIT ?) ORDER BY ts DESC, msg_id DESC"
)
_SENT_ALL = f"SELECT {OUTBOX.columns} FROM outbox ORDER BY ts DESC, msg_id DESC LIMIT ?"


def sent_rows(connection: sqlite3.Connection, sender: Gid | None, limit: int) -> list[SentRow]:
    """Return sent messages, newest first."""
    found = connection.execute(_SENT_ALL, (limit,)) if sender is None else connection.execute(_SENT_BY, (sender, limit))
    return [*map(OUTBOX.row, found)]


def last_sent(connection: sqlite3.Connection, sender: Gid) -> SentRow | None:
    return next(iter(sent_rows(connection, sender, 1)), None)


# A message counts as delivered here if it is `injected` or `drained`, or currently `offered`.
_DELIVERED = (
    f"SELECT {LEDGER.columns} FROM ledger WHERE (msg_id, gid) IN"
    f" (SELECT msg_id, gid FROM ledger WHERE {DELIVERED} AND gid = ?1 ORDER BY at DESC, seq DESC LIMIT {{}})"
)
_OFFERED = f" UNION ALL SELECT {LEDGER.columns} FROM ledger WHERE gid = ?1 AND {OPEN} AND state = 'offered'"
_LAST_DELIVERED = f"{_DELIVERED.format(1)}{_OFFERED} ORDER BY at DESC, seq DESC LIMIT 1"
_LAST_TO_REPLY = (
    f"SELECT {LEDGER.columns} FROM ({_DELIVERED.format(-1)}{_OFFERED}) WHERE kind NOT IN ('{Kind.ASK}','{Kind.ANSWER}')"
    f" ORDER BY wants_reply = 1 OR kind = '{Kind.REPLY}' DESC, at DESC, seq DESC LIMIT 1"
)
_FETCHED_QUESTIONS = (
    f"SELECT {LEDGER.columns} FROM ledger WHERE gid = ?1 AND kind = '{Kind.ASK}' AND instr(steps, '\"offered\"')"
    " ORDER BY seq DESC LIMIT ?2"
)
_STEPS = "SELECT steps FROM ledger WHERE msg_id = ? AND gid = ?"


def last_delivered(connection: sqlite3.Connection, gid: Gid) -> InboxRow | None:
    values = connection.execute(_LAST_DELIVERED, (gid,)).fetchone()
    return None if values is None else LEDGER.row(values)


def reply_target(connection: sqlite3.Connection, gid: Gid) -> InboxRow | None:
    """Return the default target for a reply: the latest delivered message that is not a question or an answer.

    Replies and messages that want a reply take precedence over informational messages.
    """
    values = connection.execute(_LAST_TO_REPLY, (gid,)).fetchone()
    return None if values is None else LEDGER.row(values)


def answer_target(connection: sqlite3.Connection, gid: Gid, max_questions: int) -> InboxRow | None:
    """Return the default target for an answer: the message that `gid` got last, even a question that has since ended.

    Messages count from when they were fetched, because the time of a row's state changes when it ends. Among messages
    that were fetched together, a question takes precedence.
    """

    def rank(row: InboxRow) -> tuple[int, bool, int]:
        (steps,) = connection.execute(_STEPS, row.key).fetchone() or ("",)  # it may just have been pruned
        return last_time_of(steps, "offered") or row.at, row.kind == Kind.ASK, row.seq

    candidates = [*map(LEDGER.row, connection.execute(_FETCHED_QUESTIONS, (gid, max_questions)))]
    if delivered := last_delivered(connection, gid):
        candidates.append(delivered)
    return max(candidates, key=rank, default=None)


def _partial_id_sql(table: str, columns: str, condition: str) -> str:
    """Build a partial-id query that scans a time-ordered covering index.

    An index on id suffixes would make every message write to a different page.
    """
    return (
        f"SELECT {columns} FROM {table} WHERE (msg_id, gid) IN"
        f" (SELECT msg_id, gid FROM {table} WHERE {condition} LIMIT {_MAX_MATCHES}) ORDER BY ts, msg_id, gid"
    )


def _searches(column: str) -> tuple[tuple[str, str], ...]:
    """Build the suffix and prefix searches. Suffix comes first, because many ids share their timestamp prefix."""
    conditions = (f"substr({column}, -length(?1)) = ?1", f"{column} >= ?1 AND {column} < ?1 || 'g'")
    return tuple(
        (_partial_id_sql("ledger", LEDGER.columns, condition), _partial_id_sql("outbox", OUTBOX.columns, condition))
        for condition in conditions
    )


def _full_id_sql(table: str, columns: str) -> str:
    return f"SELECT {columns} FROM {table} WHERE msg_id = ?1 ORDER BY ts, gid LIMIT {_MAX_MATCHES}"


_MAX_MATCHES = 1000
_BY_FULL_ID = (_full_id_sql("ledger", LEDGER.columns), _full_id_sql("outbox", OUTBOX.columns))
_OF_MESSAGE, _OF_TRACE = _searches("msg_id"), _searches("trace_id")


_SENT_BY_IDS = f"SELECT {OUTBOX.columns} FROM outbox WHERE msg_id IN (SELECT value FROM json_each(?)) ORDER BY ts, gid"


def sent_by_ids(connection: sqlite3.Connection, msg_ids: Sequence[str]) -> list[SentRow]:
    return [*map(OUTBOX.row, connection.execute(_SENT_BY_IDS, (json.dumps(msg_ids),)))]


def find(connection: sqlite3.Connection, part: str) -> tuple[list[InboxRow], list[SentRow]]:
    return _first_match(connection, part.lower(), (_BY_FULL_ID,) if is_msg_id(part.lower()) else _OF_MESSAGE)


def by_trace(connection: sqlite3.Connection, part: str) -> tuple[list[InboxRow], list[SentRow]]:
    return _first_match(connection, part.lower(), _OF_TRACE)


def _first_match(
    connection: sqlite3.Connection, part: str, searches: Sequence[tuple[str, str]]
) -> tuple[list[InboxRow], list[SentRow]]:
    """Return the results of the first search that matches any row."""
    for inbox_sql, outbox_sql in searches if len(part) >= MIN_ID_CHARS else ():
        inbox = [*map(LEDGER.row, connection.execute(inbox_sql, (part,)))]
        sent = [*map(OUTBOX.row, connection.execute(outbox_sql, (part,)))]
        if inbox or sent:
            return inbox, sent
    return [], []


_KEY = "SELECT msg_ids FROM idempotency WHERE key = ? AND sender = ?"


def key(connection: sqlite3.Connection, name: str, sender: Gid) -> tuple[MsgId, ...] | None:
    values = connection.execute(_KEY, (name, sender)).fetchone()
    return None if values is None else tuple(MsgId(msg_id) for msg_id in json.loads(values[0]))


def used_keys(connection: sqlite3.Connection, limit: int) -> list[str]:
    """Return up to `limit` idempotency keys, of all senders."""
    return [name for (name,) in connection.execute("SELECT key FROM idempotency LIMIT ?", (limit,))]


def rows_by_key(connection: sqlite3.Connection, names: Iterable[str], sender: Gid) -> dict[str, tuple[SentRow, ...]]:
    """Return the outbox rows for each of the sender's idempotency keys. An unused key maps to an empty tuple."""
    found = {}
    for name in names:
        ids = key(connection, name, sender) or ()
        found[name] = tuple(row for msg_id in ids for row in find(connection, msg_id)[1])
    return found


_NUMBERED_KEYS = "SELECT key FROM idempotency WHERE key >= ?1 || '-0' AND key < ?1 || '-:' AND sender = ?2 ORDER BY at"


def rows_by_prefix(connection: sqlite3.Connection, prefix: str, sender: Gid) -> dict[str, tuple[SentRow, ...]]:
    """Return the outbox rows for each of the sender's keys of the form `PREFIX-NUMBER`."""
    names = [name for (name,) in connection.execute(_NUMBERED_KEYS, (prefix, sender))]
    return rows_by_key(connection, (name for name in names if name[len(prefix) + 1 :].isdecimal()), sender)


_BY_TOKEN = f"SELECT {ENTITY.columns} FROM entity WHERE token_hash = ? AND length(token_hash) > 0"


def entity_by_token(connection: sqlite3.Connection, token_hash: bytes) -> Entity | None:
    values = connection.execute(_BY_TOKEN, (token_hash,)).fetchone()
    return None if values is None else ENTITY.row(values)


class ActivitySummary(msgspec.Struct, frozen=True, kw_only=True):
    """A summary of the events since the operator was last active."""

    sent: Counter[str]
    """Sent messages by outcome: `delivered`, `answered`, `failed`, `expired`, `unknown` or `unconfirmed`."""
    received: int
    """Number of messages received for the operator."""
    blocked: tuple[str, ...]
    """Names of agents that were blocked at a dialog at any point."""
    unavailable: dict[str, str]
    """The latest reason of each agent that became unavailable, by its address."""
    loops: int
    hosts: dict[str, str]
    """The latest presence change of each peer: `silent`, `left` or `back`."""


def activity_since(connection: sqlite3.Connection, start: WallMs, operator: str) -> ActivitySummary:
    """Summarise the events after `start`. Messages sent more than 14 days before it are not counted."""
    run = connection.execute
    (first,) = run(_JOURNAL_FROM, (start,)).fetchone()
    return ActivitySummary(
        sent=Counter(dict(run(_SENT_SINCE, (start - _MAX_LIFETIME_MS, start)))),
        received=run(_RECEIVED_SINCE, (operator, start)).fetchone()[0],
        blocked=tuple(name for (name,) in run(_BLOCKED_AGENTS, (first,))),
        unavailable=dict(run(_OUTAGES, (first,))),
        loops=run(_LOOPS, (first,)).fetchone()[0],
        hosts=dict(run(_HOSTS, (first,))),
    )


def unanswered(connection: sqlite3.Connection, gid: Gid, now: WallMs) -> list[InboxRow]:
    """Return the messages delivered to `gid` that are still waiting for its reply, newest first."""
    return [*map(LEDGER.row, connection.execute(_UNANSWERED, (gid, now)))]
