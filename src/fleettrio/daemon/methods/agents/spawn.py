"""The `spawn` and `stop` methods. The core of the target host, local or remote, authorises each request."""

import secrets
from collections.abc import Awaitable, Callable
from pathlib import PurePath

import msgspec

from fleettrio import schema
from fleettrio.core.fleet.roster import Target
from fleettrio.core.model import calls
from fleettrio.core.model import requests as ask
from fleettrio.core.model.delegates import DelegationChanged
from fleettrio.core.model.permit import Permit
from fleettrio.daemon.runtime.calls import NEW_CALL
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.socket.auth.callers import Caller
from fleettrio.daemon.socket.host_calls import HostCalls
from fleettrio.daemon.socket.jsonrpc import CallError
from fleettrio.daemon.socket.permissions import ASK_OPERATOR, identity_of
from fleettrio.daemon.socket.results import mark_returned
from fleettrio.daemon.socket.service import Connection, Handler
from fleettrio.daemon.views.lookup import Lookup
from fleettrio.daemon.views.messages import sent_view
from fleettrio.errors import FAILED, USAGE
from fleettrio.ids import Gid, HostId, MsgId, TraceId
from fleettrio.wire.bodies import StartPoint
from fleettrio.wire.envelope import Kind, decode_envelope
from fleettrio.wire.gids import derive_gid, is_gid, is_name


class SpawnMethods:
    """Handlers for starting and stopping agents."""

    def __init__(
        self, executor: Executor, host_calls: HostCalls, refresh_profiles: Callable[[], Awaitable[None]]
    ) -> None:
        self._host = host_calls.host
        self._refresh_profiles = refresh_profiles
        self._executor = executor
        self._gateway = executor.gateway
        self._lookup = Lookup(executor)

    def methods(self) -> dict[str, Handler]:
        return {"spawn": self.spawn, "stop": self.stop}

    async def spawn(self, params: schema.Spawn, caller: Caller, connection: Connection) -> schema.ControlResult:
        """Send a SPAWN request and return its publish result. Clients wait for the outcome as for any message."""
        sender, host = identity_of(caller), self._host(params.host)
        if params.name and not is_name(params.name):
            text = f"invalid agent name {params.name!r}: use at most 32 of a-z, 0-9 and -"
            hint, tool_hint = "omit --name to name it after its profile", "omit name to name it after its profile"
            raise CallError(USAGE, "bad-name", text, hint, tool_hint)
        if params.cwd and not PurePath(params.cwd).is_absolute() and params.cwd.partition("/")[0] != "~":
            raise CallError(USAGE, "usage", f"{params.cwd!r} is a relative path", f"use an absolute path on {host}")
        await self._refresh_profiles()
        await self._apply_delegation(params, sender, host)
        start = StartPoint(**msgspec.structs.asdict(params.start)) if params.start else None
        salt, brief_id = secrets.token_bytes(16), self._new_id()
        request = ask.SpawnRequested(
            call=NEW_CALL,
            sender=sender,
            host=host,
            profile=params.profile,
            salt=salt,
            msg_id=self._new_id(),
            trace_id=TraceId(secrets.token_hex(16)),
            brief_id=brief_id,
            name=params.name,
            cwd=params.cwd,
            worktree=params.worktree,
            groups=tuple(params.groups),
            brief=params.brief,
            start=start,
        )
        gid = derive_gid(self._gateway.settings.me.fleet_id, host, salt)
        result = await self._submit(request, gid, caller)
        result.brief = brief_id if params.brief is not None else ""
        return result

    async def _apply_delegation(self, params: schema.Spawn, sender: Gid, host: HostId) -> None:
        """Record the permit that a delegate gives its agent. Nobody else can give one."""
        delegation = self._gateway.delegations.by_gid.get(sender)
        if delegation is None:
            if params.permit:
                hint = "put the client's permission options in a profile"
                raise CallError(FAILED, "not-allowed", "only a run can give an agent a permit", hint)
            return
        if host != self._gateway.settings.me.host or not params.name or params.worktree:
            text = "a delegate starts only named agents on its own host, without a worktree"
            raise CallError(FAILED, "not-allowed", text, ASK_OPERATOR)
        permits = {name: permit for name, permit in delegation.permits.items() if name != params.name}
        profile = self._gateway.spawns.profiles.get(params.profile)
        if params.permit and profile and profile.is_builtin:
            permits[params.name] = msgspec.convert(params.permit, Permit, from_attributes=True)
        if permits != delegation.permits:
            await self._executor.handle(DelegationChanged(sender, msgspec.structs.replace(delegation, permits=permits)))

    async def stop(self, params: schema.Stop, caller: Caller, connection: Connection) -> schema.ControlResult:
        sender = identity_of(caller)
        gid, host = await self._target(params.target, sender)
        if sender in self._gateway.delegations.by_gid and not self._gateway.delegations.over(gid, sender):
            raise CallError(FAILED, "not-yours", f"cannot stop {params.target}: you did not spawn it", ASK_OPERATOR)
        request = ask.StopRequested(
            call=NEW_CALL,
            sender=sender,
            host=host,
            gid=gid,
            msg_id=self._new_id(),
            trace_id=TraceId(secrets.token_hex(16)),
            reason=params.reason,
            discard_ignored=params.discard_ignored is True,
            as_member=params.as_member is True,
            project=params.project or "",
        )
        return await self._submit(request, gid, caller)

    async def _submit(
        self, request: ask.SpawnRequested | ask.StopRequested, gid: Gid, caller: Caller
    ) -> schema.ControlResult:
        accepted = await self._executor.request(request, calls.Accepted)
        row = await self._lookup.refresh(accepted.rows[0])
        await mark_returned((row,), self._executor)
        view = sent_view(row, self._gateway, self._executor.clock.now().wall, tools=caller.uses_tools)
        return schema.ControlResult(view, gid, request.host)

    async def _target(self, target: str, sender: Gid) -> tuple[Gid, HostId]:
        """Resolve `target` to a gid and host, including agents that cannot receive messages yet."""
        me, roster = self._gateway.settings.me, self._gateway.roster
        found = roster.resolve_local(target)
        if isinstance(found, Target):
            return found.gid, found.host
        name, _, host = target.partition("@")
        local = roster.by_name(name)
        if local is not None and host in ("", me.host):
            return local.gid, me.host
        if is_gid(name) and host:
            return Gid(name), self._host(host)
        try:
            row = await self._lookup.sent(target, sender)
        except CallError as problem:
            if problem.reason == "ambiguous":
                raise
            raise CallError(FAILED, "no-such-recipient", found.message, found.hint, found.tool_hint) from None
        spawn_id = decode_envelope(row.header).spawn_id if row.kind == Kind.SPAWN else None
        if spawn_id is None:
            hint, tool_hint = "`fleettrio list` shows the agents", "fleet_list shows the agents"
            raise CallError(USAGE, "usage", f"{target} is a message, not an agent", hint, tool_hint)
        return self._executor.store.former_gids.current(Gid(spawn_id)), row.to_host

    def _new_id(self) -> MsgId:
        return self._executor.new_msg_id()
