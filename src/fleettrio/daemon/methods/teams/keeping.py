"""The `keep` and `relaunch.on` methods, which put agents away and bring them back, here or on a managed host."""

from fleettrio.daemon.agents.relaunch import run_relaunch
from fleettrio.daemon.agents.spawning import LaunchRunner
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.socket.auth.callers import Caller
from fleettrio.daemon.socket.host_calls import HostCalls, Origin
from fleettrio.daemon.socket.jsonrpc import CallError
from fleettrio.daemon.socket.permissions import operator_only
from fleettrio.daemon.socket.service import Connection, Handler
from fleettrio.errors import FAILED
from fleettrio.ids import Gid
from fleettrio.schema import Done
from fleettrio.schema.relaunch import Relaunched
from fleettrio.schema.teams import RELAUNCH_S, Keep, RelaunchOn


class KeepMethods:
    """Both sides: the socket methods, and the host calls that they make."""

    def __init__(self, executor: Executor, calls: HostCalls, launches: LaunchRunner) -> None:
        self._gateway = executor.gateway
        self._calls = calls
        self._launches = launches
        calls.serve("keep", Keep, self._keep)
        calls.serve("relaunch.on", RelaunchOn, self._relaunch)

    def methods(self) -> dict[str, Handler]:
        return {
            "keep": operator_only(self.keep, "put agents away"),
            "relaunch.on": operator_only(self.relaunch, "relaunch agents"),
        }

    async def keep(self, params: Keep, _caller: Caller, _connection: Connection) -> Done:
        return await self._calls.call(self._calls.host(params.host), "keep", params, Done, limit_s=20.0)

    async def relaunch(self, params: RelaunchOn, _caller: Caller, _connection: Connection) -> Relaunched:
        return await self._calls.call(
            self._calls.host(params.host), "relaunch.on", params, Relaunched, limit_s=RELAUNCH_S
        )

    async def _keep(self, params: Keep, origin: Origin) -> Done:
        gid = Gid(params.agent)
        entity = self._gateway.roster.entities.get(gid)
        if params.as_member and (why := self._gateway.why_skipped(gid, origin.host, origin.by, params.project)):
            raise CallError(FAILED, *why)
        if entity is None or entity.status == "stopping":
            raise CallError(FAILED, "recipient-gone", "there is no such agent", "fleettrio list", "call fleet_list")
        if self._gateway.spawns.active_row(gid) is None or entity.program:
            text = "fleettrio did not start its program, and so does not end it"
            raise CallError(FAILED, "not-spawned", text, "quit it in its terminal, which also keeps it")
        await self._launches.put_away(entity)
        return Done()

    async def _relaunch(self, params: RelaunchOn, _origin: Origin) -> Relaunched:
        options = ["--fresh"] if params.fresh else []
        if params.dry_run:
            options.append("--dry-run")
        options.append(f"--with={params.options}")
        options += (f"--accept={name}" for name in params.accept)
        [result] = await run_relaunch(self._launches.env, self._launches.operator_token, *options, "--", params.name)
        return result
