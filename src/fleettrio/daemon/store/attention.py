"""The tasks that ended without an answer, and the items that the operator has dismissed."""

# ruff: noqa: S608  (SQL is built from this package's constants; values are always bound)

import sqlite3
from collections.abc import Mapping
from typing import NamedTuple

from fleettrio.core.control.claims import CLAIMED_BY
from fleettrio.daemon.store.outcome import IS_TASK, OUTCOME, UNASSIGNED_TO
from fleettrio.ids import Gid, HostId, MsgId, WallMs


class Unanswered(NamedTuple):
    """A sent task that gets no answer."""

    msg_id: MsgId
    gid: Gid
    to_host: HostId
    kind: str
    trace_id: str
    at: WallMs
    reason: str
    detail: str
    about: str
    outcome: str
    unassigned_to: str
    sender: Gid


# No index serves this, because each one would slow down every message.
_UNANSWERED = (
    f"SELECT msg_id, gid, to_host, kind, trace_id, at, reason, detail, about, {OUTCOME}, {UNASSIGNED_TO}, sender"
    f" FROM outbox WHERE answered_by IS NULL AND {IS_TASK} AND reason <> '{CLAIMED_BY}'"
    f" AND {OUTCOME} IN ('ended', 'failed', 'expired', 'unconfirmed')"
)


def unanswered(connection: sqlite3.Connection) -> list[Unanswered]:
    """Return the tasks that get no answer, except those that were cancelled or lost their claim to another agent."""
    return [*map(Unanswered._make, connection.execute(_UNANSWERED))]


def tasks_without_reply(connection: sqlite3.Connection, sender: Gid) -> dict[str, int]:
    """Return the id and time of each task of `sender` that has no reply, whether or not it has ended."""
    query = f"SELECT msg_id, at FROM outbox WHERE sender = ? AND answered_by IS NULL AND {IS_TASK}"
    return dict(connection.execute(query, (sender,)))


def dismissed(connection: sqlite3.Connection) -> dict[str, int]:
    """Return the `since` of each dismissed item. The full id of a task that a rerun has replaced is among the keys."""
    return dict(connection.execute("SELECT id, since FROM dismissed"))


def dismiss(connection: sqlite3.Connection, items: Mapping[str, int], at: WallMs) -> None:
    rows = [(item, since, at) for item, since in items.items()]
    connection.executemany("INSERT OR REPLACE INTO dismissed(id, since, at) VALUES (?, ?, ?)", rows)
