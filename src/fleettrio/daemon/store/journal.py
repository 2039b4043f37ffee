"""The journal: a history of events on this host, without message bodies.

A message's history is kept in the `steps` column of its own row, one JSON array per line:

    [1800000000000,"waiting"]
    [1800000003000,"failed","refused: expired","since 14:02"]
    [1800000003100,"told","failed","",100]

Each line records a state change or another event, such as a sent receipt (`told`). The fields are time, name, reason,
detail and a duration in milliseconds, which defaults to the time since the message arrived. Lines are append-only.
When a pool task leaves a member, a `left` line gives that member's host and gid, to which the lines before it belong.

Events without a message row, such as alarms and changes to agents or claims, go into the `journal` table. When a ledger
row is pruned, its lines move to that table as one entry named `steps`.
"""

# ruff: noqa: S608  (SQL is built from this package's constants; values are always bound)

import functools
import json
import sqlite3
from collections.abc import Iterator, Sequence

import msgspec

from fleettrio.core.model.rows import JournalRow
from fleettrio.daemon.store.tables import JOURNAL
from fleettrio.ids import Gid, HostId, MsgId, TraceId, WallMs

STEPS = "steps"
"""Name of a journal entry that holds all history lines of one message."""
LEFT = "left"


class _Step(msgspec.Struct, array_like=True):
    at: int
    what: str
    reason: str = ""
    detail: str = ""
    ms: int | None = None


_encode = msgspec.json.Encoder().encode
_decode = msgspec.json.Decoder(_Step).decode_lines


@functools.lru_cache(maxsize=8)  # the rows of a batch have the same line
def encode_step(at: int, what: str, reason: str = "", detail: str = "", ms: int | None = None) -> str:
    """Encode one line of a message's history."""
    if ms is not None:
        return _encode((at, what, reason, detail, ms)).decode() + "\n"
    if reason or detail:
        return _encode((at, what, reason, detail)).decode() + "\n"
    return f'[{at},"{what}"]\n'  # fast path: event names need no JSON escaping


def last_time_of(steps: str, what: str) -> int:
    """Return the time of the last `what` in a message's history, or 0 if there is none."""
    return max((line.at for line in _decode(steps) if line.what == what), default=0)


def without_details(steps: str) -> str:
    """Return a message's history without its free text."""
    lines = (
        line if line.what in (LEFT, "answered") else msgspec.structs.replace(line, detail="") for line in _decode(steps)
    )
    return "".join(encode_step(*msgspec.structs.astuple(line)) for line in lines)


def _expand_steps(row: JournalRow) -> Iterator[JournalRow]:
    """Expand a `steps` entry, whose `detail` holds the lines and whose `ms` is the message's arrival time."""
    lines = _without_implied_delivery(_decode(row.detail))
    members = iter([(HostId(line.reason), Gid(line.detail)) for line in lines if line.what == LEFT])
    peer, gid = next(members, (row.peer, row.gid))
    for line in lines:
        if line.what == LEFT:
            peer, gid = next(members, (row.peer, row.gid))
            continue
        ms = max(0, line.at - row.ms) if line.ms is None else line.ms
        yield JournalRow(WallMs(line.at), line.what, row.msg_id, gid, row.trace_id, peer, line.reason, line.detail, ms)


def _without_implied_delivery(lines: list[_Step]) -> list[_Step]:
    """Drop the delivery that was recorded with a reply, if a receipt has reported the actual one."""
    deliveries = [line for line in lines if line.what in ("injected", "drained")]
    answered_at = {line.at for line in lines if line.what == "answered"}
    implied = next((line for line in deliveries if line.at in answered_at), None) if len(deliveries) > 1 else None
    return [line for line in lines if line is not implied]


_STEPS = f"SELECT 0, '{STEPS}', msg_id, gid, trace_id, {{}}, '', steps, {{}} AS came FROM {{}} WHERE steps <> '' AND "
_STEPS_IN = _STEPS.format("from_host", "arrived_at", "ledger")
_STEPS_OUT = _STEPS.format("to_host", "ts", "outbox")
_NOTES = f"SELECT {JOURNAL.columns} FROM journal WHERE "
_OF_MESSAGES = "msg_id IN (SELECT value FROM json_each(?1)) ORDER BY {} DESC LIMIT ?2"
_OF_TRACE = "(msg_id, gid) IN (SELECT msg_id, gid FROM {} WHERE trace_id = ?1) ORDER BY came DESC LIMIT ?2"
_JOURNAL_OF_MESSAGES = (
    _STEPS_OUT + _OF_MESSAGES.format("came"),
    _STEPS_IN + _OF_MESSAGES.format("came"),
    _NOTES + _OF_MESSAGES.format("id"),
)
_JOURNAL_OF_TRACE = (
    _STEPS_OUT + _OF_TRACE.format("outbox"),
    _STEPS_IN + _OF_TRACE.format("ledger"),
    _NOTES + "trace_id = ?1 ORDER BY id DESC LIMIT ?2",
)

_GONE_AGENTS = (
    "SELECT gid FROM journal WHERE what = 'agent gone' AND gid IS NOT NULL GROUP BY gid ORDER BY max(id) DESC LIMIT ?"
)


def removed_agents(connection: sqlite3.Connection, limit: int) -> list[Gid]:
    """Return up to `limit` permanently removed local agents that are still in the journal, newest first."""
    return [Gid(gid) for (gid,) in connection.execute(_GONE_AGENTS, (limit,))]


def journal(
    connection: sqlite3.Connection, msg_ids: Sequence[MsgId], trace_id: TraceId | None, limit: int
) -> list[JournalRow]:
    """Return the newest `limit` entries for the given messages and trace, oldest first.

    Entries with equal timestamps are ordered `accepted`, then `waiting`, then all others.
    """
    ranks: dict[JournalRow, int] = {}
    for queries, parameter in (
        (_JOURNAL_OF_MESSAGES, json.dumps(msg_ids) if msg_ids else ""),
        (_JOURNAL_OF_TRACE, trace_id),
    ):
        for query in queries if parameter else ():
            rows = [*map(JOURNAL.row, connection.execute(query, (parameter, limit)))][::-1]
            for row in rows:
                steps = [*_expand_steps(row)] if row.what == STEPS else [row]
                ranks.update((step, _LATER_RANK) for step in steps)
                if row.what == STEPS and steps[0].what in _FIRST_STEPS:
                    ranks[steps[0]] = _FIRST_STEPS.index(steps[0].what)
    return sorted(ranks, key=lambda step: (step.at, ranks[step]))[-limit:]


_FIRST_STEPS = ("accepted", "waiting")
"""The first entry on the sending and receiving side. For a local message they can share a timestamp."""
_LATER_RANK = len(_FIRST_STEPS)
