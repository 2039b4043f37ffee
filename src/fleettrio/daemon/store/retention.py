"""Delete old rows from the store.

The *retention time* is `[store] retention_days`.

- A ledger row prevents duplicate delivery until `expiresAt` + 60 s, and for at least 48 h. It is deleted with its body
  once that time and the retention time have both passed, and its states move to the journal. An open row is never
  deleted, and a row with a pending receipt prevents duplicates for 31 more days. So does a row from a bridged host,
  whose copies and recalls can arrive for as long as it tracks a message.
- A message that was read late is kept for the retention time from then. A request is kept while its reply is unread.
- A request that awaits its reply is kept for as long as its sender follows it (`FOLLOW_MS`), on both hosts. The ledger
  row of a task that a turn may still answer is kept for 31 more days.
- The text of a finished or expired message, sent or received, is deleted after the retention time, even if its row is
  still needed. Its words leave the search index with it.
- An outbox row is kept for the retention time after its terminal status, and for at least 31 days without one. It is
  never deleted before it expires.
- An idempotency key is deleted the retention time after its use, but never before its messages.
- An erasure is kept for 31 days, and while its message has a row or a host has yet to confirm it.
- A released claim is deleted 31 days after its release.
- The name of a removed agent is kept 31 days longer than the retention time, for at most `NAMES_LIMIT` agents.
- The journal keeps the retention time and at most `JOURNAL_LIMIT` rows.
"""

# ruff: noqa: S608  (SQL is built from this package's constants; values are always bound)

import json
import operator
import sqlite3
from collections.abc import Collection

import msgspec

from fleettrio.core.state.open_requests import FOLLOW_MS
from fleettrio.daemon.store.journal import STEPS
from fleettrio.daemon.store.outcome import AWAITS_REPLY
from fleettrio.daemon.store.schema import KEEP_UNTIL, OPEN, REPLY_TEXT, SENT_TEXT, UNANSWERED
from fleettrio.ids import WallMs
from fleettrio.wire.gids import new_msg_id

DAY_MS = 86_400_000
UNKNOWN_MS = 31 * DAY_MS
JOURNAL_LIMIT = 500_000
"""Maximum number of journal rows."""
NAMES_LIMIT = 100_000
BATCH = 256
"""Rows deleted per table in one transaction. Small, so that pruning never delays a delivery for long."""


class Pruned(msgspec.Struct, frozen=True):
    """The number of rows deleted from each table."""

    inbox: int = 0
    sent: int = 0
    keys: int = 0
    journal: int = 0
    bodies: int = 0
    """Bodies deleted before their ledger rows, and the texts of sent messages."""

    def __add__(self, other: Pruned) -> Pruned:
        return Pruned(*map(operator.add, msgspec.structs.astuple(self), msgspec.structs.astuple(other), strict=True))

    @property
    def is_empty(self) -> bool:
        return self == Pruned()


_FINISHED = "state IN ('injected','unconfirmed','drained','expired','recalled','superseded','failed','ready','done')"
# Ids start with the time of sending, so the index alone skips the recent rows. The alternative covers an id from a fast
# clock.
_OLD_INBOX = (
    f"SELECT msg_id, gid FROM ledger WHERE {KEEP_UNTIL} < ?1 AND (msg_id < ?4 OR {KEEP_UNTIL} < ?3)"
    f" AND arrived_at < ?3 AND NOT ({OPEN}) AND NOT (state = 'drained' AND at >= ?3)"
    f" AND NOT (wants_reply = 1 AND state = 'drained' AND arrived_at > ?1 - {FOLLOW_MS})"
    f" AND (notified = 1 AND NOT ({UNANSWERED}) AND from_host NOT IN (SELECT value FROM json_each(?2))"
    f" OR {KEEP_UNTIL} < ?1 - {UNKNOWN_MS}) LIMIT {BATCH}"
)
_KEEP_STEPS = (
    "INSERT INTO journal(at, what, msg_id, gid, trace_id, peer, reason, detail, ms)"
    f" SELECT ?, '{STEPS}', msg_id, gid, trace_id, from_host, '', steps, arrived_at FROM ledger"
    " WHERE msg_id = ? AND gid = ?"
)
_DROP_INBOX = "DELETE FROM ledger WHERE msg_id = ? AND gid = ?"
_DROP_BODY = "DELETE FROM bus WHERE msg_id = ? AND gid = ?"
# Ids start with the time of sending, so the bound on them skips the recent bodies.
_DROP_OLD_BODIES = (
    "DELETE FROM bus WHERE rowid IN (SELECT bus.rowid FROM bus CROSS JOIN ledger USING (msg_id, gid)"
    f" WHERE bus.msg_id < ?2 AND at < ?1 AND NOT ({OPEN}) LIMIT {BATCH})"
)
_NO_UNREAD_REPLY = f"msg_id NOT IN (SELECT re FROM ledger WHERE {OPEN} AND re IS NOT NULL)"
_DROP_SENT_TEXTS = (
    f"DELETE FROM bus WHERE rowid IN (SELECT rowid FROM bus WHERE msg_id < ?3 AND {_NO_UNREAD_REPLY}"
    f" AND gid IN ('{SENT_TEXT}', '{REPLY_TEXT}') AND NOT EXISTS"
    " (SELECT 1 FROM outbox WHERE outbox.msg_id = bus.msg_id"
    f" AND (at >= ?2 OR expires_at >= ?1 AND NOT {_FINISHED})) LIMIT {BATCH})"
)
_DROP_SENT = (
    "DELETE FROM outbox WHERE (msg_id, gid) IN (SELECT msg_id, gid FROM outbox"
    f" WHERE ts < ?2 AND expires_at < ?1 AND at < ?2 AND (at < ?1 - {UNKNOWN_MS} OR {_FINISHED})"
    f" AND NOT ({AWAITS_REPLY} AND ts > ?1 - {FOLLOW_MS}) AND {_NO_UNREAD_REPLY} LIMIT {BATCH})"
)
_DROP_KEYS = (
    "DELETE FROM idempotency WHERE (key, sender) IN (SELECT key, sender FROM idempotency AS old"
    " WHERE at < ?1 AND NOT EXISTS (SELECT 1 FROM json_each(old.msg_ids) AS one"
    f" JOIN outbox ON outbox.msg_id = one.value) LIMIT {BATCH})"
)
# Keep the claim with the highest fencing token, so that tokens keep increasing.
_DROP_CLAIMS = (
    f"DELETE FROM claim WHERE holder = '' AND at < ?1 - {UNKNOWN_MS} AND fence < (SELECT max(fence) FROM claim)"
)
_DROP_NAMES = (
    f"DELETE FROM former_agent WHERE at < ?1 - {UNKNOWN_MS}"
    f" OR gid IN (SELECT gid FROM former_agent ORDER BY at DESC LIMIT -1 OFFSET {NAMES_LIMIT})"
)
_DROP_DISMISSALS = f"DELETE FROM dismissed WHERE at < ?1 - {UNKNOWN_MS}"
_DROP_ERASURES = (
    f"DELETE FROM erasure WHERE at < ?1 - {UNKNOWN_MS} AND is_scrubbed AND waiting = '[]'"
    " AND NOT EXISTS (SELECT 1 FROM ledger WHERE ledger.msg_id = erasure.msg_id)"
    " AND NOT EXISTS (SELECT 1 FROM outbox WHERE outbox.msg_id = erasure.msg_id)"
)
# Ids follow insertion order, so every row before the first recent one is old.
_DROP_JOURNAL = (
    "DELETE FROM journal WHERE id IN (SELECT id FROM journal WHERE id < max("
    " coalesce((SELECT id FROM journal WHERE at >= ?1 ORDER BY id LIMIT 1),"
    " (SELECT max(id) + 1 FROM journal), 0),"
    f" coalesce((SELECT max(id) FROM journal), 0) - {JOURNAL_LIMIT} + 1) ORDER BY id LIMIT {BATCH})"
)


def prune_batch(connection: sqlite3.Connection, now: WallMs, bridged: Collection[str], days: int) -> Pruned:
    """Delete up to `BATCH` rows from each table. An empty result means that pruning is complete."""
    cutoff = max(0, now - days * DAY_MS)
    cutoff_id = new_msg_id(cutoff, bytes(10))
    old = connection.execute(_OLD_INBOX, (now, json.dumps(list(bridged)), cutoff, cutoff_id)).fetchall()
    connection.executemany(_KEEP_STEPS, [(now, *key) for key in old])
    connection.executemany(_DROP_INBOX, old)
    connection.executemany(_DROP_BODY, old)
    connection.execute(_DROP_CLAIMS, (now,))
    connection.execute(_DROP_ERASURES, (now,))
    connection.execute(_DROP_NAMES, (cutoff,))
    connection.execute(_DROP_DISMISSALS, (cutoff,))
    texts = connection.execute(_DROP_SENT_TEXTS, (now, cutoff, cutoff_id)).rowcount
    return Pruned(
        inbox=len(old),
        sent=connection.execute(_DROP_SENT, (now, cutoff)).rowcount,
        keys=connection.execute(_DROP_KEYS, (cutoff,)).rowcount,
        journal=connection.execute(_DROP_JOURNAL, (cutoff,)).rowcount,
        bodies=texts + connection.execute(_DROP_OLD_BODIES, (cutoff, cutoff_id)).rowcount,
    )
