"""The methods with which a client compares a batch with its earlier runs, before it sends anything."""

from __future__ import annotations

import msgspec

from fleettrio._accel import leaf_of
from fleettrio.core.model.outcome import Outcome, may_get_reply, outcome_of
from fleettrio.daemon.api.auth.callers import Caller
from fleettrio.daemon.api.messages.attachments import body_for
from fleettrio.daemon.api.server.listener import CallError, Connection, Handler
from fleettrio.daemon.api.server.permissions import identity_of
from fleettrio.daemon.api.views.messages import PREVIEW
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.errors import USAGE
from fleettrio.ids import short_id
from fleettrio.schema import keys as schema
from fleettrio.transports.text.sanitise import one_line

__all__ = ("KeyMethods",)


class KeyMethods:
    """Handlers that read the caller's idempotency keys."""

    def __init__(self, executor: Executor) -> None:
        self._store = executor.store
        self._gateway = executor.gateway

    def methods(self) -> dict[str, Handler]:
        return {"check_keys": self.check_keys, "open_keys": self.open_keys}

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
            if may_get_reply(row) and (row.wants_reply or outcome_of(row) is Outcome.PENDING)
        ]
        return schema.OpenKeysFound(tasks)
