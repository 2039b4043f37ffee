"""The methods that acquire, release and list work claims.

The caller is always the claimant. Each claim is decided by its arbiter, which may be another host.
"""

from collections.abc import Mapping
from typing import Any

import trio

from fleettrio.core.control.claims import arbiter_hint, key_problem, no_such_arbiter, split_key
from fleettrio.core.control.rpc import RpcResult
from fleettrio.core.model.requests import RpcRequested
from fleettrio.core.model.rows import Entity
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.socket.auth.callers import Caller
from fleettrio.daemon.socket.jsonrpc import CallError
from fleettrio.daemon.socket.results import abandon_on_cancel
from fleettrio.daemon.socket.service import Connection, Handler
from fleettrio.errors import FAILED, USAGE
from fleettrio.ids import Gid, HostId
from fleettrio.schema import base
from fleettrio.schema import claims as schema

LIMIT_S = 10.0
"""Timeout for a remote arbiter, short enough for interactive use."""


class ClaimMethods:
    """Handlers that forward claim requests to the arbiter."""

    def __init__(self, executor: Executor) -> None:
        self._executor = executor
        self._gateway = executor.gateway

    def methods(self) -> dict[str, Handler]:
        return {"claim": self.claim, "release": self.release, "claims": self.claims}

    async def claim(self, params: schema.Claim, caller: Caller, connection: Connection) -> schema.Claimed:
        host, key = self._arbiter(params.key)
        check_key(key)
        args = {**self._claim_args(caller, key), "lapsed": params.lapsed}
        return _claimed(await self._call(host, "claim", args, connection), host)

    async def release(self, params: schema.Release, caller: Caller, connection: Connection) -> base.Done:
        host, key = self._arbiter(params.key)
        args = {**self._claim_args(caller, key), **({} if params.fence is None else {"fence": params.fence})}
        await self._call(host, "release", args, connection)
        return base.Done(f"released {key!r} on {host}")

    async def claims(self, params: schema.ListClaims, caller: Caller, connection: Connection) -> schema.Claims:
        host = self._known_host(params.host) if params.host else self._gateway.settings.me.host
        response = await self._call(host, "claims", {}, connection)
        listed = response.get("claims") if isinstance(response, dict) else None
        if not isinstance(listed, list | tuple):
            raise _not_understood(host)
        return schema.Claims(host, [_claimed(item, host) for item in listed], bool(response.get("cut")))

    async def _call(self, host: HostId, name: str, args: Mapping[str, Any], connection: Connection) -> Any:
        """Call a procedure of the arbiter. If the client leaves before it can be answered, the call is undone."""
        executor = self._executor
        call, msg_id, trace_id = executor.calls.new(), executor.new_msg_id(), executor.new_trace_id()
        request = RpcRequested(
            call=call, host=host, name=name, args=args, msg_id=msg_id, trace_id=trace_id, limit_s=LIMIT_S
        )
        async with abandon_on_cancel(executor, (call,), connection):
            await executor.handle(request)
            result = await executor.calls.result(call)
            await trio.lowlevel.checkpoint_if_cancelled()  # the commit is shielded, so the client may be gone
        assert isinstance(result, RpcResult)
        return result.value

    def _arbiter(self, key: str) -> tuple[HostId, str]:
        named, bare = split_key(key)
        return (self._gateway.settings.me.host, bare) if named is None else (self._known_host(named, key), bare)

    def _known_host(self, name: str, key: str = "") -> HostId:
        """Validate an arbiter's name. Treating an unknown host as part of a local key could give it two holders."""
        host, roster = HostId(name), self._gateway.roster
        if not roster.is_fleet_host(host):
            me = self._gateway.settings.me.host
            advice = arbiter_hint(key, me) if key else "correct the host"
            known = ", ".join(sorted({me, *roster.fleet_hosts}))
            raise CallError(USAGE, "no-such-host", no_such_arbiter(host), f"{advice} (one of {known})")
        return host

    def _claim_args(self, caller: Caller, key: str) -> Mapping[str, Any]:
        entity: Entity | None = self._gateway.roster.entities.get(Gid(caller.gid))
        if entity is None:
            problem = caller.problem or "cannot identify the caller"
            raise CallError(FAILED, "no-identity", problem, caller.hint or "fleettrio attach")
        return {"key": key, "gid": str(entity.gid), "salt": entity.salt}


def check_key(key: str) -> None:
    """Raise `CallError` if a claim key is invalid. The key may have a `host:` prefix."""
    if problem := key_problem(split_key(key)[1]):
        raise CallError(USAGE, "bad-key", problem, "name the work item, such as issue-149 or beta:issue-149")


def _claimed(response: Any, arbiter: HostId) -> schema.Claimed:
    """Validate an arbiter's response, which may come from another version or a hostile host."""
    match response:
        case {"key": str(key), "name": str(name), "fence": int(fence), "at": int(at), "lapsed": bool(lapsed)}:
            granted = response.get("granted") is True
            return schema.Claimed(
                key=key, arbiter=arbiter, granted=granted, holder=name, fence=fence, at=at, lapsed=lapsed
            )
    raise _not_understood(arbiter)


def _not_understood(host: HostId) -> CallError:
    text = f"{host} sent an invalid response"
    hint, tool_hint = "compare the versions: fleettrio list", "ask the user to compare the hosts' fleettrio versions"
    return CallError(FAILED, "not-understood", text, hint, tool_hint)
