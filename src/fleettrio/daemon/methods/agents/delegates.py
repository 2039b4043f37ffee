"""Enrol and retire delegates. `core.model.delegates` has their rights."""

import os
import secrets
from collections.abc import Collection
from functools import partial
from pathlib import Path

import msgspec
import trio

from fleettrio.core.model.delegates import Delegation, DelegationChanged
from fleettrio.core.model.requests import AttachRequested, DetachRequested, StopRequested
from fleettrio.core.model.rows import Entity
from fleettrio.daemon.runtime.calls import NEW_CALL
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.socket.auth.callers import hash_token
from fleettrio.daemon.socket.jsonrpc import CallError
from fleettrio.daemon.store.attention import tasks_without_reply
from fleettrio.errors import FAILED
from fleettrio.ids import Gid, HostId
from fleettrio.wire.gids import derive_gid

STOP_S = 40.0


class Delegates:
    """Both methods are safe to repeat, and may raise `FleetTrioError`."""

    def __init__(self, executor: Executor) -> None:
        self._executor = executor
        self._gateway = executor.gateway
        self._me = executor.gateway.settings.me

    async def enrol(self, name: str, profiles: Collection[str], root: Path, operator_host: str) -> str:
        """Create a delegate, or update the one with this name. Return its token, which replaces any earlier one."""
        known = self._gateway.roster.by_name(name)
        before = self._gateway.delegations.by_gid.get(known.gid) if known else None
        if known and not before:
            raise CallError(FAILED, "name-held", f"an agent named {name} already exists", "stop or rename that agent")
        salt = known.salt if known else secrets.token_bytes(16)
        gid = derive_gid(self._me.fleet_id, self._me.host, salt)
        delegation = Delegation(
            salt=salt,
            profiles=tuple(profiles),
            root=os.fsencode(root),
            operator_host=HostId(operator_host or self._me.host),
            permits=before.permits if before else {},
        )
        token = secrets.token_hex(32)
        entity = known or Entity(gid=gid, name=name, salt=salt, since=self._executor.clock.now().wall)
        entity = msgspec.structs.replace(entity, status="idle", token_hash=hash_token(token))
        await self._executor.handle(DelegationChanged(gid, delegation))
        await self._executor.request(AttachRequested(NEW_CALL, entity))
        return token

    async def retire(self, name: str) -> None:
        """Stop a delegate's agents, and remove it. Its failed tasks stay off the list of what needs the operator."""
        executor = self._executor
        entity = self._gateway.roster.by_name(name)
        if entity is None or entity.gid not in self._gateway.delegations.by_gid:
            return
        await self._stop_agents(entity.gid)
        # A task can still look open, because its end is stored after its agent has gone.
        failed = await executor.store.history.read(partial(tasks_without_reply, sender=entity.gid), flush=True)
        await executor.store.dismiss(failed, executor.clock.now().wall)
        if entity.gid in self._gateway.roster.entities:
            await executor.request(DetachRequested(NEW_CALL, entity.gid, forget=True))
        await executor.handle(DelegationChanged(entity.gid, None))

    async def _stop_agents(self, delegate: Gid) -> None:
        executor = self._executor
        spawns = self._gateway.spawns
        agents = [gid for gid, row in spawns.rows.items() if row.spawner == delegate and row.state.is_in_use]
        for gid in agents:
            request = StopRequested(
                call=NEW_CALL,
                sender=delegate,
                host=self._me.host,
                gid=gid,
                msg_id=executor.new_msg_id(),
                trace_id=executor.new_trace_id(),
            )
            await executor.request(request)
        with trio.move_on_after(STOP_S):
            return await executor.wait_until(lambda: not any(map(spawns.active_row, agents)))
        raise CallError(FAILED, "not-stopped", "an agent could not be stopped", "see `fleettrio logs`")
