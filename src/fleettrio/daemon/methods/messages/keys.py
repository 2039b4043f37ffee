"""The methods with which a client compares a batch with its earlier runs, and finds its abandoned tasks."""

import functools
import sqlite3
import sys

import msgspec

from fleettrio._accel import leaf_of
from fleettrio.client.line_keys import key_prefix
from fleettrio.core.model.outcome import Outcome, may_get_reply, outcome_of
from fleettrio.core.model.rows import SentRow
from fleettrio.daemon.methods.messages.attachments import body_for
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.socket.auth.callers import Caller
from fleettrio.daemon.socket.jsonrpc import CallError
from fleettrio.daemon.socket.permissions import identity_of
from fleettrio.daemon.socket.service import Connection, Handler
from fleettrio.daemon.store.history.progress import keys_between
from fleettrio.daemon.views.messages import PREVIEW
from fleettrio.errors import USAGE
from fleettrio.ids import Gid, short_id
from fleettrio.schema import keys as schema
from fleettrio.transports.text.sanitise import one_line


class KeyMethods:
    """Handlers that read the caller's idempotency keys."""

    def __init__(self, executor: Executor) -> None:
        self._store = executor.store
        self._gateway = executor.gateway

    def methods(self) -> dict[str, Handler]:
        return {"check_keys": self.check_keys, "open_keys": self.open_keys, "stranded": self.stranded}

    async def check_keys(self, params: schema.CheckKeys, caller: Caller, connection: Connection) -> schema.KeysChecked:
        known = await self._store.rows_by_key({item.key for item in params.items}, identity_of(caller))
        for key, body in map(msgspec.structs.astuple, params.items):
            if any(leaf_of(row.header, body_for(body) if row.files else body) != row.leaf for row in known[key]):
                text = f"key {key[:64]} was used for another message; nothing was sent"
                hint = "keep each item's text and key, which may be its position; add new items at the end"
                raise CallError(USAGE, "key-conflict", text, hint)
        return schema.KeysChecked(sum(map(bool, known.values())))

    async def open_keys(self, params: schema.OpenKeys, caller: Caller, connection: Connection) -> schema.OpenKeysFound:
        known = await self._store.rows_by_prefix(params.prefix, identity_of(caller))
        tasks = [
            schema.OpenTask(key, short_id(row.msg_id), one_line(row.preview_and_size[0], PREVIEW))
            for key, rows in known.items()
            for row in map(self._gateway.outbox.latest, rows)
            if params.all or is_unfinished(row)
        ]
        return schema.OpenKeysFound(tasks)

    async def stranded(self, params: schema.Stranded, caller: Caller, connection: Connection) -> schema.StrandedFound:
        gid = identity_of(caller)
        leaving = {each.gid for address in params.agents for each in self._gateway.roster.matching(address)}

        @functools.cache
        def last_members(pool: str, sender: Gid) -> list[str]:
            members = {each.gid for each in self._gateway.pools.members.of(pool.split(","), sender)}
            return sorted(members) if members <= leaving else []

        tasks = (row for row in self._gateway.outbox.tasks.values() if caller.is_operator or row.sender == gid)
        rows = [row for row in tasks if outcome_of(row) is Outcome.PENDING and last_members(row.pool, row.sender)]
        if not rows:
            return schema.StrandedFound([])
        ids = {row.msg_id for row in rows if row.sender == gid}

        def batches(store: sqlite3.Connection) -> dict[str, str]:
            keys = keys_between(store, min(row.ts for row in rows), sys.maxsize)
            return {msg_id: key_prefix(key) for key, _, listed in keys for msg_id in listed if msg_id in ids}

        keys = await self._store.history.read(batches, flush=True)
        found: dict[tuple[str, str], schema.StrandedTasks] = {}
        for row in rows:
            key = keys.get(row.msg_id, "")
            empty = schema.StrandedTasks(row.pool, key, [], last_members(row.pool, row.sender))
            found.setdefault((row.pool, key), empty).ids.append(short_id(row.msg_id))
        return schema.StrandedFound([*found.values()])


def is_unfinished(row: SentRow) -> bool:
    return may_get_reply(row) and (row.wants_reply or outcome_of(row) is Outcome.PENDING)
