"""The methods behind `fleettrio relaunch`. That command starts the agents that were not spawned by itself."""

import msgspec

from fleettrio import schema
from fleettrio.core.model.requests import AttachRequested
from fleettrio.core.model.rows import COMMAND_TRANSPORTS, Entity
from fleettrio.daemon.agents.launch.errors import LaunchError
from fleettrio.daemon.agents.launch.inheritance import Inheritance
from fleettrio.daemon.agents.relaunch import is_spawned, process_of_agent
from fleettrio.daemon.agents.spawning import LaunchRunner, describe_failure
from fleettrio.daemon.runtime.calls import NEW_CALL
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.socket.auth.callers import Caller
from fleettrio.daemon.socket.jsonrpc import CallError
from fleettrio.daemon.socket.permissions import operator_only
from fleettrio.daemon.socket.service import Connection, Handler
from fleettrio.errors import FAILED, ConfigError
from fleettrio.schema.relaunch import Candidate, Candidates, Relaunched, Respawn


class RelaunchMethods:
    """The handlers for `relaunch.*`."""

    def __init__(self, executor: Executor, launches: LaunchRunner, inheritance: Inheritance) -> None:
        self._executor = executor
        self._gateway = executor.gateway
        self._launches = launches
        self._inheritance = inheritance
        self._records = inheritance.records

    def methods(self) -> dict[str, Handler]:
        hint = "ask the operator, who needs a terminal outside any agent; over ssh, that takes `ssh -t`"
        methods: dict[str, Handler] = {"relaunch.candidates": self.candidates, "relaunch.respawn": self.respawn}
        return {name: operator_only(each, "relaunch agents: {why}", lambda _: hint) for name, each in methods.items()}

    async def candidates(self, _params: schema.Empty, _caller: Caller, _connection: Connection) -> Candidates:
        roster, human = self._gateway.roster, self._gateway.settings.me.human
        entities = (entity for entity in (*roster.entities.values(), *roster.starting.values()) if entity.gid != human)
        entities = (entity for entity in entities if not self._gateway.delegations.over(entity.gid))
        return Candidates([self._candidate(entity) for entity in sorted(entities, key=lambda entity: entity.name)])

    async def respawn(self, params: Respawn, _caller: Caller, _connection: Connection) -> Relaunched:
        entity = self._gateway.roster.by_name(params.name)
        if entity is not None and self._inheritance.is_held(entity):
            return await self._release(entity, params)
        if entity is not None and self._is_kept_command(entity):
            session = "" if params.fresh else entity.session
            returned = msgspec.structs.replace(entity, status="idle", wakes=True, session=session)
            if not params.dry_run:
                await self._executor.request(AttachRequested(NEW_CALL, returned))
            return Relaunched(entity.name, "resumed" if session else "fresh")
        if entity is None or not is_spawned(entity, self._gateway):
            text = f"there is no spawned agent {params.name!r} in a terminal on this host"
            raise CallError(FAILED, "no-such-agent", text, "`fleettrio list` shows the agents", "call fleet_list")
        if self._state(entity) in ("running", "starting"):
            return Relaunched(entity.name, "running")
        try:
            return await self._launches.respawn(
                entity, fresh=params.fresh, dry_run=params.dry_run, accept=params.accept
            )
        except LaunchError as error:
            return Relaunched(entity.name, "failed", error.reason, describe_failure(error, ""))
        except ConfigError as error:
            return self._inheritance.unreadable(entity, error)

    async def _release(self, entity: Entity, params: Respawn) -> Relaunched:
        """Let the transport start a held agent, if the operator accepts every difference."""
        session = "" if params.fresh else entity.session
        try:
            restored = self._inheritance.restore_command(entity, params.accept)
            if restored.differences:
                return self._inheritance.refusal(entity, restored)
            if not params.dry_run:
                self._inheritance.record_command(entity, restored.env)
                event = AttachRequested(NEW_CALL, msgspec.structs.replace(entity, session=session))
                await self._executor.request(event)
        except ConfigError as error:
            return self._inheritance.unreadable(entity, error)
        return restored.success(entity.name, is_resumed=bool(session))

    def unmarking(self, detach: Handler) -> Handler:
        """Wrap `detach`, so that a detached agent stays away after a reboot."""

        async def handler(params: schema.Detach, caller: Caller, connection: Connection) -> object:
            result = await detach(params, caller, connection)
            if entity := self._gateway.roster.by_name(params.name):
                self._records.unmark(entity.gid)
            return result

        return handler

    def _is_kept_command(self, entity: Entity) -> bool:
        """Return whether a spawned agent whose command the daemon runs itself has been put away."""
        is_command = entity.transport in COMMAND_TRANSPORTS
        return is_command and entity.is_detached and self._gateway.spawns.active_row(entity.gid) is not None

    def _candidate(self, entity: Entity) -> Candidate:
        return Candidate(
            gid=entity.gid,
            name=entity.name,
            state=self._state(entity),
            is_spawned=is_spawned(entity, self._gateway) or self._is_kept_command(entity),
            harness=entity.harness,
            cwd=entity.cwd,
            session=entity.session,
            program=entity.program,
            is_held=self._inheritance.is_held(entity),
        )

    def _state(self, entity: Entity) -> str:
        """Judge by the agent's process, because just after a reboot the roster may not show it as away yet."""
        if self._launches.is_starting(entity.gid):
            return "starting"
        if self._inheritance.is_held(entity):
            return "lost"
        process = process_of_agent(entity, self._gateway)
        if process.is_alive if process else entity.status != "away":
            return "running" if entity.shown else "starting"
        return "lost" if self._records.should_run(entity.gid) else "away"
