"""Translate store actions into the SQL statements of one commit.

Invariants:
1. A row that changes several times in one commit is written once, in its final state and with all its history lines.
2. An existing row is updated only in the columns that changed. A new row, or one whose leaf hash changed, is written in
   full.
3. Statements on one table keep their order. No statement depends on a table other than its own, so statements are
   grouped by table and consecutive identical statements run in one `executemany`.
"""

import json
import sqlite3
from collections import defaultdict
from collections.abc import Iterable, Sequence
from itertools import compress, groupby
from operator import itemgetter, ne
from typing import NamedTuple, assert_never

from msgspec.structs import astuple

from fleettrio.core.agents.cascade import CASCADE
from fleettrio.core.agents.spawn_client import PROMPT
from fleettrio.core.model.actions import (
    AppendJournal,
    DropBody,
    DropEntity,
    DropJob,
    ForgetPeer,
    KeepBody,
    RecordClaim,
    RecordEntity,
    RecordErasure,
    RecordInbox,
    RecordJob,
    RecordKey,
    RecordPeer,
    RecordPeerEntities,
    RecordSent,
    RecordSetting,
    RecordSpawn,
    StoreAction,
    StoreMessage,
)
from fleettrio.core.model.rows import InboxRow, SentRow, SentState, Source
from fleettrio.core.notify.nudges import NUDGE
from fleettrio.core.outbound.pool import TASK
from fleettrio.core.state.outcomes import is_refusal
from fleettrio.daemon.store.inserts import insert_many
from fleettrio.daemon.store.journal import LEFT, encode_step
from fleettrio.daemon.store.schema import REPLY_TEXT, SENT_TEXT
from fleettrio.daemon.store.tables import (
    CLAIM,
    ENTITY,
    ERASURE,
    JOB,
    LEDGER,
    OUTBOX,
    PEER,
    PEER_ENTITY,
    SPAWN,
    MessageTable,
)
from fleettrio.ids import Gid, MsgId, WallMs, short_id
from fleettrio.wire.kinds import MESSAGE_KINDS, Kind

_RowAction = (
    RecordEntity
    | DropEntity
    | RecordSpawn
    | RecordClaim
    | RecordJob
    | DropJob
    | RecordPeer
    | RecordPeerEntities
    | ForgetPeer
)
_Values = tuple[object, ...]
_Key = tuple[MsgId, Gid]

_MIN_SET = 6
"""Number of rows from which one UPDATE with a list of ids is cheaper than one for each."""

_BUS = "INSERT OR REPLACE INTO bus(msg_id, gid, header, sig, proof, body) {}"
_SENT_TEXT = "INSERT OR IGNORE INTO bus(msg_id, gid, header, sig, proof, body) {}"
_DROP_BODY = "DELETE FROM bus WHERE msg_id IN (SELECT value FROM json_each(?)) AND gid = ?"
_KEY = "INSERT OR REPLACE INTO idempotency(key, sender, msg_ids, at) {}"
_ENTITY = ENTITY.replace_sql()
_DROP_ENTITY = "DELETE FROM entity WHERE gid = ?"
_KEEP_NAMES = "INSERT OR REPLACE INTO former_agent(gid, name, host, at) SELECT gid, name, "
_KEEP_NAME = _KEEP_NAMES + "'', ?2 FROM entity WHERE gid = ?1"
_KEEP_PEER_NAMES = _KEEP_NAMES + "host, ?2 FROM peer_entity WHERE host = ?1 AND gid "
_KEEP_PEER_NAMES += "NOT IN (SELECT value FROM json_each(?3))"
_SPAWN = SPAWN.replace_sql()
_CLAIM = CLAIM.replace_sql()
_ERASURE = ERASURE.replace_sql()
_JOB = f"INSERT OR REPLACE INTO due({JOB.columns}) {{}}"
_DROP_JOB = "DELETE FROM due WHERE id IN (SELECT value FROM json_each(?))"
_PEER = PEER.replace_sql()
_FORGET_PEER = "DELETE FROM peer WHERE host = ?"
_PEER_ENTITY = PEER_ENTITY.replace_sql()
_CLEAR_PEER_ENTITIES = "DELETE FROM peer_entity WHERE host = ?"
_SETTING = "INSERT OR REPLACE INTO setting(key, value) VALUES (?, ?)"
_JOURNAL = (
    "INSERT INTO journal(at, what, msg_id, gid, trace_id, peer, reason, detail, ms) VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)"
)


class Transaction(NamedTuple):
    """Actions to commit atomically. `at` is the timestamp for those that carry none of their own."""

    actions: Sequence[StoreAction]
    at: WallMs
    keep_sent: bool = True
    """Whether to keep the text of sent messages."""


class Statements:
    """Collects and runs the writes of one commit."""

    def __init__(self) -> None:
        self._inbox = _MessageRows(LEDGER)
        self._sent = _MessageRows(OUTBOX)
        self._texts: dict[MsgId, bytes] = {}
        self._others: dict[str, list[tuple[str, _Values]]] = {}

    def add(self, transaction: Transaction) -> None:
        at, texts = transaction.at, self._texts if transaction.keep_sent else {}
        for action in transaction.actions:  # message actions dominate, so they bypass the slower `match`
            if type(action) is RecordSent:
                if action.before and action.before.gid != action.row.gid:
                    steps = _left_step(action.before, at) + _sent_steps(action.row, action.before, at)
                    self._sent.move(action.row, action.before, steps)
                else:
                    self._sent.put(action.row, action.before, _sent_steps(action.row, action.before, at))
                if action.body and action.row.kind in MESSAGE_KINDS:
                    texts[action.row.msg_id] = action.body
            elif type(action) is RecordInbox:
                self._inbox.put(action.row, action.before, _inbox_steps(action.row, action.before, at))
            elif type(action) is StoreMessage:
                row = action.row
                self._add("bus", _BUS, (row.msg_id, row.gid, action.header, action.sig, action.proof, action.body))
                self._inbox.put(row, None, _inbox_steps(row, None, at))
            elif type(action) is AppendJournal:
                subject = (action.msg_id, action.gid, action.trace_id)
                self._add_journal(at, action.what, subject, action.peer, action.reason, action.detail)
            else:
                self._add_other(action, at)
                if type(action) is KeepBody:
                    texts[action.msg_id] = action.body
        for action in () if transaction.keep_sent else transaction.actions:
            if type(action) is RecordSent and action.row.kind == Kind.REPLY and action.row.wire_leaf:
                self._keep_reply(action.row, action.body)

    def _keep_reply(self, row: SentRow, body: bytes) -> None:
        """Keep the text of a published reply for as long as it may have to be resent (`core.outbound.resend`)."""
        if row.state is SentState.ACCEPTED and body:
            self._add("bus", _BUS, (row.msg_id, REPLY_TEXT, b"", b"", b"", body))
        elif row.said_by is Source.PEER and not is_refusal(row):
            self._add("bus", _DROP_BODY, (row.msg_id, REPLY_TEXT))

    def run(self, connection: sqlite3.Connection) -> None:
        self._inbox.write(connection)
        self._sent.write(connection)
        for statements in self._others.values():
            _run_in_order(connection, statements)
        if self._texts:
            rows = [(msg_id, SENT_TEXT, b"", b"", b"", body) for msg_id, body in self._texts.items()]
            insert_many(connection, _SENT_TEXT, rows)

    # --- other tables

    def _add_other(
        self, action: _RowAction | KeepBody | DropBody | RecordKey | RecordErasure | RecordSetting, at: WallMs
    ) -> None:
        match action:
            case KeepBody(msg_id=msg_id, gid=gid, body=body):
                self._add("bus", _BUS, (msg_id, gid, b"", b"", b"", body))
            case DropBody(msg_id=msg_id, gid=gid):
                self._add("bus", _DROP_BODY, (msg_id, gid))
            case RecordJob(row=job) if job.what in (TASK, PROMPT, CASCADE):  # its outbox row has the history
                self._add("due", _JOB, JOB.values(job))
            case RecordKey(key=key, sender=sender, msg_ids=msg_ids):
                self._add("idempotency", _KEY, (key, sender, json.dumps(msg_ids), at))
            case RecordErasure(row=erasure):
                self._add("erasure", _ERASURE, ERASURE.values(erasure))
            case RecordSetting(key=key, value=value):
                self._add("setting", _SETTING, (key, value))
            case _:
                self._add_row(action, at)

    def _add_row(self, action: _RowAction, at: WallMs) -> None:
        match action:
            case RecordEntity(entity=entity):
                self._add("entity", _ENTITY, ENTITY.values(entity))
                self._add_journal(at, f"agent {entity.status}", (None, entity.gid, None), detail=entity.name)
            case DropEntity(gid=gid):
                self._add("entity", _KEEP_NAME, (gid, at))
                self._add("entity", _DROP_ENTITY, (gid,))
                self._add_journal(at, "agent gone", (None, gid, None))
            case RecordSpawn(row=spawn):
                self._add("spawn", _SPAWN, SPAWN.values(spawn))
                subject = (None, spawn.spawn_id, spawn.trace_id)
                self._add_journal(at, f"spawn {spawn.state}", subject, spawn.host, spawn.reason, spawn.detail)
            case RecordClaim(claim=claim):
                self._add("claim", _CLAIM, CLAIM.values(claim))
                what, who = "claimed" if claim.holder else "released", (None, claim.holder or None, None)
                self._add_journal(at, what, who, claim.host, claim.key[:64], f"fence {claim.fence}")
            case RecordJob(row=job):
                self._add("due", _JOB, JOB.values(job))
                is_nudge = job.what == NUDGE
                job_subject = (None if is_nudge else job.id, job.sender if is_nudge else None, None)
                self._add_journal(at, f"due {job.what}", job_subject, detail=f"at {job.at}")
            case DropJob(row=job):
                self._add("due", _DROP_JOB, (job.id,))
            case RecordPeer(peer=peer):
                self._add("peer", _PEER, PEER.values(peer))
            case RecordPeerEntities(host=host, entities=entities, replace=replace):
                if replace:
                    self._clear_peer_entities(host, at, [each.gid for each in entities])
                for peer_entity in entities:
                    self._add("peer_entity", _PEER_ENTITY, PEER_ENTITY.values(peer_entity))
            case ForgetPeer(host=host):
                self._add("peer", _FORGET_PEER, (host,))
                self._clear_peer_entities(host, at, [])
            case _:
                assert_never(action)

    def _clear_peer_entities(self, host: str, at: WallMs, remaining: list[Gid]) -> None:
        """Delete a host's entities, and keep for the history the names of those that will not be written again."""
        self._add("peer_entity", _KEEP_PEER_NAMES, (host, at, json.dumps(remaining)))
        self._add("peer_entity", _CLEAR_PEER_ENTITIES, (host,))

    def _add_journal(
        self,
        at: int,
        what: str,
        subject: tuple[str | None, str | None, str | None],
        peer: str = "",
        reason: str = "",
        detail: str = "",
    ) -> None:
        """Add a journal entry. `subject` is the message id, gid and trace id."""
        self._add("journal", _JOURNAL, (at, what, *subject, peer, reason, detail, 0))

    def _add(self, table: str, sql: str, values: _Values) -> None:
        self._others.setdefault(table, []).append((sql, values))


class _MessageRows[M: InboxRow | SentRow]:
    """The pending writes to the ledger or outbox within one commit."""

    def __init__(self, table: MessageTable[M]) -> None:
        self._table = table
        self._upserts: dict[_Key, tuple[M, str]] = {}
        self._updates: dict[_Key, tuple[M, M, str]] = {}
        self._moves: dict[MsgId, Gid] = {}

    def move(self, row: M, before: M, steps: str) -> None:
        """Queue a write of `row`, the only one of its message, which had another gid. Its history moves with it."""
        key = (before.msg_id, before.gid)
        pending = self._upserts.pop(key, None) or self._updates.pop(key, None)
        self._moves[row.msg_id] = row.gid
        self._upserts[row.msg_id, row.gid] = row, (pending[-1] if pending else "") + steps

    def put(self, row: M, before: M | None, steps: str) -> None:
        """Queue a write of `row`. `before` is its previous value, or None if that is unknown."""
        key = (row.msg_id, row.gid)
        if upsert := self._upserts.get(key):
            self._upserts[key] = self._table.merge(upsert[0], row), _append_steps(upsert[1], steps)
            return
        changed = self._updates.pop(key, None)
        if changed is not None:
            steps = _append_steps(changed[2], steps)
            before = before and changed[1]
        if before is not None and before.leaf == row.leaf:
            self._updates[key] = row, before, steps
        else:
            self._upserts[key] = row, steps

    def write(self, connection: sqlite3.Connection) -> None:
        if self._moves:
            _run_for_ids(connection, self._table.move, self._moves.items())
        if self._upserts:
            rows = [(*self._table.values(row), steps) for row, steps in self._upserts.values()]
            insert_many(connection, self._table.upsert, rows)
        if self._updates:
            self._write_changes(connection)

    def _write_changes(self, connection: sqlite3.Connection) -> None:
        """Update the changed columns. Rows of one recipient that change in the same way share a statement."""
        table, mutable = self._table, self._table.mutable_of
        alike: dict[tuple[_Values, _Values, str, Gid], list[MsgId]] = defaultdict(list)
        for (msg_id, gid), (row, before, steps) in self._updates.items():
            alike[mutable(astuple(row)), mutable(astuple(before)), steps, gid].append(msg_id)
        statements: dict[tuple[tuple[bool, ...], bool], list[_Values]] = defaultdict(list)
        for (values, old_values, steps, gid), msg_ids in alike.items():
            mask, is_set = tuple(map(ne, values, old_values, strict=True)), len(msg_ids) >= _MIN_SET
            changes = (*compress(values, mask), steps, gid)
            statements[mask, is_set] += [(*changes, each) for each in ([json.dumps(msg_ids)] if is_set else msg_ids)]
        written = sum(
            connection.executemany(table.update_sql(*kind), rows).rowcount for kind, rows in statements.items()
        )
        if written < len(self._updates):  # a row was pruned in the meantime
            missing = [(*table.values(row), steps) for row, _, steps in self._updates.values()]
            insert_many(connection, table.insert_if_missing, missing)


def _append_steps(steps: str, more: str) -> str:
    """Append history lines, unless they repeat the last ones."""
    return steps if steps.endswith(more) else steps + more


def _run_in_order(connection: sqlite3.Connection, statements: Sequence[tuple[str, _Values]]) -> None:
    """Run `statements` in order, batching consecutive ones that have the same SQL."""
    for sql, batch in groupby(statements, key=itemgetter(0)):
        rows = [values for _, values in batch]
        if sql in (_BUS, _JOB, _KEY):
            insert_many(connection, sql, rows)
        elif sql in (_DROP_BODY, _DROP_JOB):
            _run_for_ids(connection, sql, rows)
        else:
            connection.executemany(sql, rows)


def _run_for_ids(connection: sqlite3.Connection, sql: str, rows: Iterable[_Values]) -> None:
    """Run `sql` once for the rows that differ only in their first value, an id. It gets those as a JSON list."""
    alike: dict[_Values, list[object]] = defaultdict(list)
    for row in rows:
        alike[row[1:]].append(row[0])
    connection.executemany(sql, [(json.dumps(ids), *rest) for rest, ids in alike.items()])


def _inbox_steps(row: InboxRow, before: InboxRow | None, at: WallMs) -> str:
    """Return the history line for a change. A write that leaves the state unchanged does not repeat the state."""
    if before is None or row.at != before.at or row.state is not before.state or row.reason != before.reason:
        return encode_step(row.at or at, row.state, row.reason, row.detail)
    if row.notified and not before.notified:
        return encode_step(at, "told", row.state, ms=at - row.at)
    return ""


def _left_step(before: SentRow, at: WallMs) -> str:
    return "" if before.is_unassigned else encode_step(at, LEFT, before.to_host, before.gid)


def _sent_steps(row: SentRow, before: SentRow | None, at: WallMs) -> str:
    steps = ""
    if before is None or row.at != before.at or row.state is not before.state or row.reason != before.reason:
        steps = encode_step(row.at or at, row.state, row.reason, row.detail)
    if row.recalling and not (before and before.recalling):
        steps += encode_step(at, "recall")
    if row.answered_by and not (before and before.answered_by):
        steps += encode_step(at, "answered", "", f"by {short_id(row.answered_by)}")
    if row.answer and row.answer != (before.answer if before else ""):
        steps += encode_step(at, row.answer)
    return steps
