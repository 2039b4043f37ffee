"""The tasks that one sender still has to attend to."""

# ruff: noqa: S608  (SQL is built from this package's constants; values are always bound)

import sqlite3

from fleettrio.core.control.claims import CLAIMED_BY
from fleettrio.core.model.rows import SentRow
from fleettrio.daemon.store.outcome import IS_TASK, OUTCOME
from fleettrio.daemon.store.schema import OPEN
from fleettrio.daemon.store.tables import OUTBOX
from fleettrio.ids import Gid

_UNREAD = f"SELECT msg_id FROM ledger WHERE gid = ?1 AND {OPEN} AND state = 'waiting'"
_UNSETTLED = (
    f"SELECT {OUTBOX.columns} FROM outbox WHERE (msg_id, gid) IN (SELECT msg_id, gid FROM outbox WHERE sender = ?1)"
    f" AND {IS_TASK} AND (answered_by IS NULL OR answered_by IN ({_UNREAD})) AND {OUTCOME} <> 'cancelled'"
    f" AND reason <> '{CLAIMED_BY}' AND msg_id NOT IN (SELECT id FROM dismissed WHERE since = 0) ORDER BY ts, msg_id"
)


def unsettled_tasks(connection: sqlite3.Connection, sender: Gid) -> list[SentRow]:
    """Return the tasks that are open, have an unread reply, or have failed and were not rerun. Oldest first."""
    return [*map(OUTBOX.row, connection.execute(_UNSETTLED, (sender,)))]
