"""Find the newest conversations that match a filter, and fold the bulk traffic of scripts.

A script may run as any agent or as the operator, so it is recognised by its volume. A *route* is a requester and a
responder. It is *bulk* if it has more than `MAX_PER_ROUTE` of the conversations found. All routes of a requester are
bulk if its other conversations exceed `MAX_PER_REQUESTER`. SQLite skips the rest of a bulk route's rows. A
conversation with an open or failed task is never folded.
"""

# ruff: noqa: S608  (SQL is built from this package's constants; values are always bound)

import json
import sqlite3
from collections import Counter
from collections.abc import Collection
from typing import NamedTuple

import msgspec

from fleettrio.core.model.rows import InboxRow, Key, SentRow
from fleettrio.daemon.store import queries
from fleettrio.daemon.store.outcome import IS_TASK, OUTCOME
from fleettrio.daemon.store.schema import OPEN
from fleettrio.ids import Gid, MsgId
from fleettrio.wire.kinds import MESSAGE_KINDS

MAX_PER_ROUTE, MAX_PER_REQUESTER = 20, 50
BULK_SHOWN = 3
"""The number of bulk conversations that are still listed for each requester."""
RECENT_ROWS, DEEP_ROWS, DEEP_EVERY_S = 2_000, 250_000, 30.0
"""Every query searches the recent rows of both tables. If they do not fill the list, older ones are searched too."""
_CHUNK = 250

_KINDS = ", ".join(f"'{kind}'" for kind in sorted(MESSAGE_KINDS))
_REQUESTER, _RESPONDER = "iif(re IS NULL, sender, gid)", "iif(re IS NULL, gid, sender)"
_DELIVERED = "state IN ('injected', 'drained')"
_ORDER = {"ledger": "seq", "outbox": "ts"}
_OUTCOMES = {
    "outbox": {
        "pending": f"to_host <> '' AND {OUTCOME} IN ('pending', 'unknown')",
        "unanswered": f"wants_reply AND {OUTCOME} = 'delivered'",
        "answered": "re IS NOT NULL OR answered_by IS NOT NULL",
        "failed": f"{OUTCOME} IN ('failed', 'expired', 'ended')",
        "unknown": f"{OUTCOME} IN ('unknown', 'unconfirmed')",
        "cancelled": f"{OUTCOME} = 'cancelled'",
    },
    "ledger": {
        "pending": OPEN,
        # The ledger records a reply only for push delivery.
        "unanswered": f"{_DELIVERED} AND wants_reply AND answer = ''"
        " AND msg_id NOT IN (SELECT re FROM outbox WHERE ts >= :since AND re IS NOT NULL)",
        "answered": "re IS NOT NULL",
        "failed": "state IN ('failed', 'expired') OR answer = 'ended' AND state <> 'unconfirmed'",
        "unknown": "state = 'unconfirmed'",
        "cancelled": "state IN ('recalled', 'superseded')",
    },
}
_UNRESOLVED = {
    "outbox": f"{IS_TASK} AND {OUTCOME} NOT IN ('answered', 'cancelled')",
    "ledger": "wants_reply AND kind IN ('SEND', 'BROADCAST') AND from_host <> :host AND ("
    + " OR ".join(_OUTCOMES["ledger"][outcome] for outcome in ("pending", "unanswered", "failed", "unknown"))
    + ")",
}
"""The rows of open and failed tasks."""
_PARENT = {"outbox": "re", "ledger": "coalesce(re, nullif(substr(subject, 1, instr(subject, ' ') - 1), ''))"}
"""The message that a row replies to or, for an outcome notice, is about (`core.model.notices`)."""


class ConversationFilter(msgspec.Struct, frozen=True, kw_only=True):
    """Selects the conversations that have a message which meets all the conditions that are set."""

    limit: int
    agents: frozenset[Gid] = frozenset()
    """From or to one of these."""
    outcome: str = ""
    fold: bool = False


class Found(NamedTuple):
    """The newest matching rows of either table in each conversation."""

    rows: list[InboxRow | SentRow]
    folded: list[Gid]
    """The requesters whose other conversations were left out, most recent first."""
    bulk: frozenset[str]
    """The bulk routes, for `is_bulk`."""


class _Head(NamedTuple):
    """The newest matching row of a conversation in one table."""

    msg_id: MsgId
    gid: Gid
    trace_id: str
    requester: Gid
    responder: Gid
    position: int
    table: str
    is_unresolved: bool
    """Whether this row, or an earlier one that was found, is an open or failed task."""


_Heads = dict[tuple[str, str], _Head]
"""By table and trace id."""


def is_bulk(bulk: Collection[str], requester: str, responder: str) -> bool:
    return requester in bulk or requester + responder in bulk


def _bulk_routes(heads: Collection[_Head]) -> frozenset[str]:
    conversations = {(head.requester, head.responder, head.trace_id) for head in heads}
    routes = Counter((requester, responder) for requester, responder, _ in conversations)
    bulk, others = set[str](), Counter[str]()
    for (requester, responder), count in routes.items():
        if count > MAX_PER_ROUTE:
            bulk.add(requester + responder)
        else:
            others[requester] += count
    return frozenset(bulk | {requester for requester, count in others.items() if count > MAX_PER_REQUESTER})


def _foldable(heads: Collection[_Head], bulk: Collection[str]) -> set[_Head]:
    kept = {head.trace_id for head in heads if head.is_unresolved}
    return {head for head in heads if head.trace_id not in kept and is_bulk(bulk, head.requester, head.responder)}


def _has_outcome(table: str, outcome: str) -> str:
    """Return the condition for an outcome. A message within this host is judged by its sender's row."""
    if not outcome:
        return "true"
    return f"({_OUTCOMES[table][outcome]})" + (" AND from_host <> :host" if table == "ledger" else "")


def ids_with_outcome(connection: sqlite3.Connection, outcome: str, host: str) -> set[MsgId]:
    """Return the ids of all messages with this outcome. `host` is this host's name."""
    sql = " UNION ALL ".join(f"SELECT msg_id FROM {table} WHERE {_has_outcome(table, outcome)}" for table in _ORDER)
    return {msg_id for (msg_id,) in connection.execute(sql, {"host": host, "since": 0})}


def first_requests(connection: sqlite3.Connection, ids: Collection[str]) -> list[InboxRow | SentRow]:
    """Follow each chain of replies and notices back to its start, and return the rows that are still stored."""
    steps = "".join(f" UNION SELECT {_PARENT[table]} FROM chain JOIN {table} ON msg_id = id" for table in _ORDER)
    chain = f"WITH RECURSIVE chain(id) AS (SELECT value FROM json_each(?){steps})"

    def keys(table: str) -> list[tuple[MsgId, Gid]]:
        sql = f"{chain} SELECT msg_id, gid FROM {table} WHERE msg_id IN chain AND {_PARENT[table]} IS NULL GROUP BY 1"
        return connection.execute(sql, (json.dumps([*ids]),)).fetchall()

    return _rows(connection, keys("ledger"), keys("outbox"))


def _rows(connection: sqlite3.Connection, received: list[Key], sent: list[Key]) -> list[InboxRow | SentRow]:
    return [*filter(None, queries.received(connection, received)), *filter(None, queries.sent(connection, sent))]


class ConversationFinder:
    """Answers a query that is polled. It keeps the result of a search of the older rows for `DEEP_EVERY_S`.

    Calls must not overlap. `host` is this host's name.
    """

    def __init__(self, host: str) -> None:
        self._host = host
        self._deep: dict[ConversationFilter, tuple[float, _Heads]] = {}

    def find(
        self, connection: sqlite3.Connection, wanted: ConversationFilter, now_s: float, *, quick: bool = False
    ) -> Found:
        """Return the conversations. With `quick`, older rows count only if a search of them is still kept."""
        self._deep = {key: kept for key, kept in self._deep.items() if now_s - kept[0] < DEEP_EVERY_S}
        recent = _Scan(connection, wanted, self._host, RECENT_ROWS)
        heads, is_complete = recent.run()
        if not is_complete and (wanted in self._deep or not quick):
            if wanted not in self._deep:
                self._deep[wanted] = now_s, _Scan(connection, wanted, self._host, DEEP_ROWS).run()[0]
            at, older = self._deep[wanted]
            heads = recent.still_matching(older) | heads
            self._deep[wanted] = at, heads
        return _select(connection, heads.values(), wanted)


class _Scan:
    """One search of the newest `window` rows of each table."""

    def __init__(self, connection: sqlite3.Connection, wanted: ConversationFilter, host: str, window: int) -> None:
        self._connection = connection
        self._wanted = wanted
        self._floors = {table: self._floor(table, window) for table in _ORDER}
        since = connection.execute("SELECT arrived_at FROM ledger WHERE seq = ?", (self._floors["ledger"],)).fetchone()
        self._values = {"host": host, "since": since[0] if since else 0, "agents": json.dumps([*wanted.agents])}

    def _floor(self, table: str, window: int) -> int | None:
        """Return the position at which the window ends, or None if the table is smaller."""
        sql = f"SELECT {_ORDER[table]} FROM {table} ORDER BY 1 DESC LIMIT 1 OFFSET ?"
        found = self._connection.execute(sql, (window,)).fetchone()
        return found[0] if found else None

    def run(self) -> tuple[_Heads, bool]:
        """Return the conversations found, and whether rows outside the window could not add to the list."""
        heads, is_complete = _Heads(), True
        for table in _ORDER:
            found, is_full = self._search(table)
            heads |= found
            is_complete &= is_full or self._floors[table] is None
        return heads, is_complete

    def _search(self, table: str) -> tuple[_Heads, bool]:
        order, wanted = _ORDER[table], self._wanted
        of_agents = f" AND (sender IN {_listed('agents')} OR gid IN {_listed('agents')})" if wanted.agents else ""
        sql = (
            f"SELECT msg_id, gid, trace_id, {_REQUESTER}, {_RESPONDER}, {order}, '{table}', {_UNRESOLVED[table]}"
            f" FROM {table}"
            f" WHERE {order} BETWEEN :floor AND :top AND {_has_outcome(table, wanted.outcome)}{of_agents}"
            f" AND ({_REQUESTER} || {_RESPONDER} NOT IN {_listed('bulk')} AND {_REQUESTER} NOT IN {_listed('bulk')}"
            f" OR {_UNRESOLVED[table]})"
            f" AND trace_id NOT IN {_listed('seen')} AND kind IN ({_KINDS}) AND state <> 'scheduled'"
            f" ORDER BY {order} DESC, msg_id DESC LIMIT {_CHUNK}"
        )
        heads, bulk, top = _Heads(), frozenset[str](), 2**63 - 1
        while True:
            skipped = {"bulk": json.dumps([*bulk]), "seen": json.dumps([trace_id for _, trace_id in heads])}
            values = {**self._values, **skipped, "floor": self._floors[table] or 0, "top": top}
            chunk = [*map(_Head._make, self._connection.execute(sql, values))]
            for head in chunk:
                newest = heads.setdefault((table, head.trace_id), head)
                if head.is_unresolved:
                    heads[table, head.trace_id] = newest._replace(is_unresolved=True)
            bulk = _bulk_routes(heads.values()) if wanted.fold else bulk
            is_full = len(heads) - len(_foldable(heads.values(), bulk)) >= wanted.limit
            if is_full or len(chunk) < _CHUNK:
                return heads, is_full
            top = chunk[-1].position

    def still_matching(self, heads: _Heads) -> _Heads:
        """Drop the rows whose outcome has changed since they were found."""
        if not self._wanted.outcome:
            return heads
        matching = set[tuple[str, str]]()
        for table in _ORDER:
            sql = (
                f"SELECT '{table}', trace_id FROM {table} WHERE msg_id IN {_listed('ids')}"
                f" AND {_has_outcome(table, self._wanted.outcome)}"
            )
            ids = json.dumps([head.msg_id for head in heads.values() if head.table == table])
            matching.update(self._connection.execute(sql, {**self._values, "ids": ids}))
        return {key: head for key, head in heads.items() if key in matching}


def _listed(parameter: str) -> str:
    return f"(SELECT value FROM json_each(:{parameter}))"


def _select(connection: sqlite3.Connection, heads: Collection[_Head], wanted: ConversationFilter) -> Found:
    bulk = _bulk_routes(heads) if wanted.fold else frozenset()
    shown, folded = dict[Gid, set[str]](), dict[Gid, None]()
    kept, foldable = [], _foldable(heads, bulk)
    for head in sorted(heads, reverse=True):
        if head in foldable:
            traces = shown.setdefault(head.requester, set())
            if head.trace_id not in traces and len(traces) == BULK_SHOWN:
                folded[head.requester] = None
                continue
            traces.add(head.trace_id)
        kept.append(head)
    kept.sort(key=lambda head: head.position, reverse=True)

    def keys(table: str) -> list[tuple[MsgId, Gid]]:
        return [(head.msg_id, head.gid) for head in kept if head.table == table][: wanted.limit]

    return Found(_rows(connection, keys("ledger"), keys("outbox")), [*folded], bulk)
