"""Read the state of a store as a whole.

`load_contents` returns a consistent snapshot for a gateway to restore at start-up. `pending_work` opens the file
read-only, so it works whether or not a daemon is running.
"""

# ruff: noqa: S608  (SQL is built from this package's constants; values are always bound)

import sqlite3
from pathlib import Path

import msgspec

from fleettrio._util.files import exists
from fleettrio.core.model.rows import (
    Claim,
    Entity,
    Erasure,
    InboxRow,
    Key,
    Owed,
    Peer,
    PeerEntity,
    ScheduledJob,
    SentRow,
    SpawnRow,
)
from fleettrio.core.notify.failures import ENDINGS_PREFIX, REPORTED_PREFIX
from fleettrio.core.state.clock_guard import CREATED_SETTING
from fleettrio.core.state.open_requests import FOLLOW_MS, MAX_REQUESTS
from fleettrio.daemon.store import queries
from fleettrio.daemon.store.errors import STATEMENT_ERRORS, is_corrupt, store_error
from fleettrio.daemon.store.integrity import open_read_only
from fleettrio.daemon.store.outcome import AWAITS_REPLY, OUTCOME
from fleettrio.daemon.store.schema import DELIVERED, OPEN, UNANSWERED, UNFINISHED
from fleettrio.daemon.store.tables import CLAIM, ENTITY, ERASURE, JOB, LEDGER, OUTBOX, PEER, PEER_ENTITY, SPAWN
from fleettrio.ids import MsgId, WallMs

REPORT_WINDOW_MS = 2 * 86_400_000
"""Failures of messages older than this are no longer reported to their sender."""
PROBE = "probe"
"""The key in the `setting` table that `Store.probe` writes and deletes."""


class StoreContents(msgspec.Struct, frozen=True, kw_only=True):
    """The state that a gateway restores at start-up."""

    entities: tuple[Entity, ...]
    inbox: tuple[InboxRow, ...]
    """Rows that are open, have a pending receipt, or were injected and await a reply, in arrival order."""
    delivered: tuple[InboxRow, ...]
    """The last two messages injected into or offered to each entity, oldest first."""
    unmarked_replies: tuple[InboxRow, ...]
    """Received replies whose requests are not recorded as answered, in arrival order."""
    sent: tuple[SentRow, ...]
    """Rows that have no terminal status or have a pending notice, in send order.

    This includes `injected` and `unconfirmed` rows until they expire, and the requests that await their reply.
    """
    peers: tuple[Peer, ...]
    peer_entities: tuple[PeerEntity, ...]
    spawns: tuple[SpawnRow, ...]
    """Every agent ever spawned on this host, so that no spawn id is reused."""
    claims: tuple[Claim, ...]
    erasures: tuple[Erasure, ...]
    jobs: tuple[ScheduledJob, ...]
    unreported: tuple[SentRow, ...]
    """Failed or expired messages of the last two days that were not reported to their sender, oldest first."""
    resend_bodies: dict[Key, bytes]
    """Bodies of outgoing messages that must be resent, in the order in which they were stored."""
    settings: dict[str, str]
    created_at: WallMs
    """When the store was created. Older messages that it has no row for may have been delivered already."""
    next_seq: int
    """Sequence number for the next incoming message."""


_ENTITIES = f"SELECT {ENTITY.columns} FROM entity ORDER BY name"
_PEERS = f"SELECT {PEER.columns} FROM peer ORDER BY host"
_PEER_ENTITIES = f"SELECT {PEER_ENTITY.columns} FROM peer_entity ORDER BY host, name"
_SPAWNS = f"SELECT {SPAWN.columns} FROM spawn ORDER BY at"
_JOBS = f"SELECT {JOB.columns} FROM due ORDER BY at"
_CLAIMS = f"SELECT {CLAIM.columns} FROM claim ORDER BY fence"
_ERASURES = f"SELECT {ERASURE.columns} FROM erasure"
_SETTINGS = "SELECT key, value FROM setting WHERE key <> ?"
_NEXT_SEQ = "SELECT coalesce(max(seq), 0) + 1 FROM ledger"
_INBOX_AT_START = (
    f"SELECT {LEDGER.columns} FROM ledger WHERE {OPEN}"
    f" UNION ALL SELECT {LEDGER.columns} FROM ledger WHERE notified = 0 AND NOT ({OPEN})"
    f" UNION ALL SELECT {LEDGER.columns} FROM ledger WHERE {UNANSWERED} AND notified = 1"
)
# Over the limit, the recipients that owe the most lose their oldest, as in `core.state.open_requests`.
_OPEN_REQUESTS = (
    "SELECT msg_id, gid FROM (SELECT msg_id, gid, row_number() OVER (PARTITION BY gid ORDER BY ts DESC) AS number"
    f" FROM outbox WHERE {AWAITS_REPLY} AND ts > ?1 - {FOLLOW_MS}) ORDER BY number LIMIT {MAX_REQUESTS}"
)
_SENT_AT_START = (
    f"SELECT {OUTBOX.columns} FROM outbox WHERE {UNFINISHED}"
    " AND (state NOT IN ('injected','unconfirmed') OR expires_at > ?1)"
    f" UNION SELECT {OUTBOX.columns} FROM outbox WHERE (msg_id, gid) IN ({_OPEN_REQUESTS})"
    f" UNION SELECT {OUTBOX.columns} FROM outbox WHERE owes <> '' OR handoffs <> '' AND ts > ?1 - {FOLLOW_MS}"
    " ORDER BY ts"
)
_UNMARKED_REPLIES = (
    f"SELECT {LEDGER.columns} FROM ledger WHERE kind = 'REPLY' AND (re, sender) IN ("
    "SELECT msg_id, gid FROM outbox WHERE wants_reply = 1 AND answered_by IS NULL) ORDER BY seq"
)
_LAST_TWO = (
    f"SELECT {LEDGER.columns} FROM ledger WHERE (msg_id, gid) IN (SELECT msg_id, gid FROM ("
    " SELECT msg_id, gid, row_number() OVER (PARTITION BY gid ORDER BY at DESC, seq DESC) AS number FROM ("
    f"  SELECT msg_id, gid, at, seq FROM ledger WHERE {DELIVERED} UNION ALL"
    f"  SELECT msg_id, gid, at, seq FROM ledger WHERE {OPEN} AND state = 'offered')"
    " ) WHERE number <= 2) ORDER BY at, seq"
)
_UNREPORTED = (
    f"SELECT {OUTBOX.columns} FROM outbox WHERE ts > ? AND (answer = 'ended' OR {OUTCOME} IN ('failed', 'expired'))"
    " AND at > coalesce((SELECT CAST(value AS INTEGER) FROM setting"
    f" WHERE key = iif({OUTCOME} IN ('failed', 'expired'), ?, ?) || outbox.sender), 0) ORDER BY at"
)
_PENDING_KEYS = "SELECT msg_id, gid FROM outbox WHERE owes <> '' ORDER BY msg_id"
_STORED_KEYS = "SELECT msg_id, gid FROM outbox CROSS JOIN bus USING (msg_id, gid) WHERE owes <> '' ORDER BY bus.rowid"


def load_contents(connection: sqlite3.Connection, now: WallMs) -> StoreContents:
    """Load the start-up state in one read transaction."""
    run = connection.execute
    run("BEGIN")
    try:
        entities = tuple(map(ENTITY.row, run(_ENTITIES)))
        gids = {entity.gid for entity in entities}
        settings = {str(name): str(value) for name, value in run(_SETTINGS, (PROBE,))}
        return StoreContents(
            entities=entities,
            delivered=tuple(row for row in map(LEDGER.row, run(_LAST_TWO)) if row.gid in gids),
            inbox=tuple(sorted(map(LEDGER.row, run(_INBOX_AT_START)), key=lambda row: row.seq)),
            sent=tuple(map(OUTBOX.row, run(_SENT_AT_START, (now,)))),
            unmarked_replies=tuple(map(LEDGER.row, run(_UNMARKED_REPLIES))),
            peers=tuple(map(PEER.row, run(_PEERS))),
            peer_entities=tuple(map(PEER_ENTITY.row, run(_PEER_ENTITIES))),
            spawns=tuple(map(SPAWN.row, run(_SPAWNS))),
            jobs=tuple(map(JOB.row, run(_JOBS))),
            claims=tuple(map(CLAIM.row, run(_CLAIMS))),
            erasures=tuple(map(ERASURE.row, run(_ERASURES))),
            unreported=tuple(
                map(OUTBOX.row, run(_UNREPORTED, (now - REPORT_WINDOW_MS, REPORTED_PREFIX, ENDINGS_PREFIX)))
            ),
            resend_bodies=_resend_bodies(connection),
            settings=settings,
            created_at=WallMs(int(settings[CREATED_SETTING])),
            next_seq=int(run(_NEXT_SEQ).fetchone()[0]),
        )
    finally:
        run("ROLLBACK")  # a commit fails once a read has met damage


def _resend_bodies(connection: sqlite3.Connection) -> dict[Key, bytes]:
    try:
        keys = connection.execute(_STORED_KEYS).fetchall()
    except sqlite3.DatabaseError as error:
        if not is_corrupt(error):
            raise
        keys = connection.execute(_PENDING_KEYS).fetchall()  # damage to `bus` must not prevent a start
    found, _ = queries.messages(connection, keys)
    return {key: message.body for key, message in zip(keys, found, strict=True) if message}


class PendingWork(msgspec.Struct, frozen=True):
    """The agents and messages that would be lost if the store were deleted."""

    agents: tuple[str, ...] = ()
    """Names of the agents that are currently attached."""
    queued: tuple[tuple[str, int], ...] = ()
    """Each recipient's name and number of queued messages. The operator's name is empty."""
    unsent: int = 0
    """Number of scheduled sends, and of messages that wait for the broker, a pool or a spawn."""
    scheduled: tuple[tuple[MsgId, WallMs], ...] = ()
    """The id and due time of each scheduled send."""


_AGENTS = "SELECT name FROM entity WHERE status NOT IN ('away', 'stopping', 'gone') ORDER BY name"
_WAITING = (
    f"SELECT coalesce(entity.name, ''), count(*) FROM ledger LEFT JOIN entity USING (gid) WHERE {OPEN}"
    " GROUP BY ledger.gid ORDER BY 1"
)
_UNSENT = (
    "SELECT (SELECT count(*) FROM due WHERE what = 'send')"
    f" + (SELECT count(*) FROM outbox WHERE state IN ('queued', 'deferred') OR owes = '{Owed.MESSAGE}')"
)
_SCHEDULED = "SELECT id, at FROM due WHERE what = 'send' ORDER BY at"


def pending_work(path: Path) -> PendingWork:
    """Return the work that deleting the store at `path` would lose. Raise `StoreError` if it is unreadable."""
    try:
        if not exists(path):
            return PendingWork()
        with open_read_only(path) as connection:
            return PendingWork(
                tuple(name for (name,) in connection.execute(_AGENTS)),
                tuple(connection.execute(_WAITING)),
                int(connection.execute(_UNSENT).fetchone()[0]),
                tuple(connection.execute(_SCHEDULED)),
            )
    except (*STATEMENT_ERRORS, OSError) as error:
        raise store_error(error, "reading the store") from error
