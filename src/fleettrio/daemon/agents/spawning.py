"""Start and stop spawned agents as the core requests, and report the results.

These operations are slow, so each runs in its own task. Starting and stopping the same agent never overlap: a stop
cancels a start in progress and waits for it to finish.
"""

import contextlib
import itertools
import os
from collections.abc import Collection, Iterator, Mapping

import msgspec
import trio

from fleettrio._util.agent_trees import agent_tree
from fleettrio._util.answers import shorten
from fleettrio._util.backoff import Backoff
from fleettrio._util.observe import failpoint, get_logger
from fleettrio._util.process_trees import end_tree, tree_mark
from fleettrio._util.shell_commands import unshared_daemons
from fleettrio.config.profiles import Profile
from fleettrio.core.agents.spawn import CRASHED
from fleettrio.core.agents.stop import NOT_STOPPED, STOPPED
from fleettrio.core.model.actions import EndAgent, Launch
from fleettrio.core.model.events import Adopted, AgentEnded, ProfilesChanged, SpawnFailed, SpawnReady
from fleettrio.core.model.events import Launched as LaunchedEvent
from fleettrio.core.model.requests import AttachRequested, DetachRequested
from fleettrio.core.model.rows import COMMAND_TRANSPORTS, Entity, SpawnRow, SpawnState
from fleettrio.daemon.agents.client_transport import AT_QUESTION
from fleettrio.daemon.agents.first_run import settled_state
from fleettrio.daemon.agents.launch.errors import LaunchError
from fleettrio.daemon.agents.launch.inheritance import Inheritance
from fleettrio.daemon.agents.launch.launcher import LAST_LINES, Launched, Launcher, LaunchSpec
from fleettrio.daemon.agents.launch.profiles import Profiles
from fleettrio.daemon.agents.peek import last_lines
from fleettrio.daemon.runtime.calls import NEW_CALL
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.runtime.isolation import isolated
from fleettrio.errors import ConfigError, FleetTrioError
from fleettrio.ids import Gid
from fleettrio.integrations.harnesses import HARNESSES
from fleettrio.schema.relaunch import Relaunched
from fleettrio.transports.abilities import SessionOwner
from fleettrio.transports.acp import STARTING_POLL_S
from fleettrio.transports.base import AgentState
from fleettrio.transports.factory import open_transport, terminate_program
from fleettrio.transports.harness import load_harness
from fleettrio.transports.text.sanitise import clean, one_line
from fleettrio.transports.worker_token import worker_token
from fleettrio.wire.kinds import Kind

CLEAN_UP_S = 15.0
DELEGATED_START_S = 180.0
"""The start-up timeout of a built-in profile for a delegate, whose other agents may keep the machine busy."""
PROFILES_S, CLIENTS_EVERY = 10.0, 6
"""The interval for reading the configuration, and the number of intervals between searches for clients."""
MAX_DETAIL = 900
"""The maximum length of a failure's detail, in characters. A receipt can carry 1,024."""

log = get_logger("launch")


class LaunchRunner:
    """Executes `Launch` and `EndAgent` actions. Call `run` in a separate task for each action."""

    def __init__(
        self,
        launcher: Launcher,
        profiles: Profiles,
        executor: Executor,
        inheritance: Inheritance,
        env: Mapping[str, str],
        operator_token: str,
    ) -> None:
        self.launcher = launcher
        self.profiles = profiles
        self._executor = executor
        self._inheritance = inheritance
        self.env = env
        self.operator_token = operator_token
        self._starting: dict[Gid, tuple[trio.CancelScope, trio.Event]] = {}

    async def run(self, action: Launch | EndAgent) -> None:
        """Execute the action and report its result.

        Cancellation leaves a started program running; the next daemon finds it by its spawn id.
        """
        if isinstance(action, EndAgent):
            with isolated("stop", action.row.spawn_id):
                await self._end(action.row, discard_ignored=action.discard_ignored)
            return
        is_adoption = action.row.state is SpawnState.READY  # starts nothing, and must not hide a lost agent
        start = contextlib.nullcontext() if is_adoption else self._stoppable(action.row.spawn_id)
        with start, isolated("spawn", action.entity.name):
            with isolated("spawn", action.entity.name) as outcome:
                await self._launch(action)
            if outcome.error and not is_adoption:
                await self._give_up(action.row, LaunchError("runtime", outcome.error))

    async def refresh_profiles(self) -> None:
        """Tell the core if the profiles have changed."""
        self.profiles.refresh()
        if (current := self.profiles.spawnable()) != tuple(self._executor.gateway.spawns.profiles.values()):
            await self._executor.handle(ProfilesChanged(current))

    async def follow_profiles(self) -> None:
        """Keep the announced profiles current, until cancelled."""
        for number in itertools.count(1):
            await trio.sleep(PROFILES_S)
            with isolated("profiles"):
                if number % CLIENTS_EVERY == 0 or self.profiles.is_edited():
                    await self.refresh_profiles()

    def is_starting(self, gid: Gid) -> bool:
        return gid in self._starting

    @contextlib.contextmanager
    def _stoppable(self, gid: Gid) -> Iterator[None]:
        """Register the block as a start, which a stop cancels and waits for."""
        scope, finished = trio.CancelScope(), trio.Event()
        self._starting[gid] = scope, finished
        try:
            with scope:
                yield
        finally:
            del self._starting[gid]
            finished.set()

    # --- putting away and relaunching

    async def put_away(self, entity: Entity) -> None:
        """End a spawned agent's program, and keep the agent as if it had exited. Raises `FleetTrioError`."""
        executor, row = self._executor, self._executor.gateway.spawns.rows[entity.gid]
        if self.is_starting(entity.gid):
            raise LaunchError("busy", "it is being started")
        await executor.request(DetachRequested(NEW_CALL, entity.gid, forget=False))
        executor.permissions.forget(entity.gid)
        self._inheritance.records.unmark(entity.gid)
        await self.launcher.terminate(self._started_as(row), _recorded_launch(row, entity))

    async def respawn(self, entity: Entity, *, fresh: bool, dry_run: bool, accept: Collection[str]) -> Relaunched:
        """Start an agent whose program has ended, unless its profile or variables differ in more than `accept`.

        On `LaunchError`, `ConfigError` or cancellation, the agent stays away and keeps its inbox and worktree.
        """
        await self.refresh_profiles()
        spawns = self._executor.gateway.spawns
        row = spawns.rows[entity.gid]
        profile = self._profile(row)
        if entity.status == "away" and (problem := spawns.admission.check_capacity(spawns.profiles[row.profile])):
            raise LaunchError(*problem)
        token = worker_token(self.operator_token, entity, started=True)
        restored = self._inheritance.restore_spawned(entity, profile, accept)
        spec = LaunchSpec(
            spawn_id=self._started_as(row), name=entity.name, profile=profile, token=token, env=restored.env
        )
        spec, is_resumed = self.launcher.resuming(spec, "" if fresh else entity.session)
        with self._stoppable(entity.gid):
            if dry_run or restored.differences:
                await self.launcher.relaunch(spec, _recorded_launch(row, entity), dry_run=True)
            else:
                await self._respawn(row, entity, spec, entity.session if is_resumed else "")
                self._inheritance.record_spawned(entity, profile, restored.env)
            if restored.differences:
                return self._inheritance.refusal(entity, restored)
            return restored.success(entity.name, is_resumed=is_resumed)
        raise LaunchError(STOPPED, "it was stopped meanwhile")

    async def _respawn(self, row: SpawnRow, entity: Entity, spec: LaunchSpec, session: str) -> None:
        """Keep the agent detached until it is ready, so that nothing is delivered to it earlier."""
        executor, launched, is_attached = self._executor, _recorded_launch(row, entity), False
        await executor.request(DetachRequested(NEW_CALL, entity.gid, forget=False))
        executor.permissions.forget(entity.gid)
        executor.agent_states.forget(entity.gid)
        try:
            launched = await self.launcher.relaunch(spec, launched)
            entity = msgspec.structs.replace(entity, target=launched.target, tty=launched.tty, pid=launched.pid)
            await self._until_ready(row, entity, spec.profile)
            now = executor.clock.now().wall
            entity = msgspec.structs.replace(entity, status="idle", since=now, shown=False, wakes=True, session=session)
            reported = executor.gateway.roster.entities.get(entity.gid, entity)  # by its hooks, while it started
            entity = msgspec.structs.replace(entity, conversation=reported.conversation, fresh=spec.profile.fresh)
            is_attached, call = True, executor.calls.new()
            await executor.handle(_launched_event(entity.gid, launched), AttachRequested(call, entity))
            await executor.calls.result(call)
        finally:
            if not is_attached:
                with trio.CancelScope(shield=True, deadline=trio.current_time() + CLEAN_UP_S):
                    await self.launcher.terminate(spec.spawn_id, launched)

    # --- starting

    async def _launch(self, action: Launch) -> None:
        row, gid = action.row, action.row.spawn_id
        if self._executor.gateway.spawns.rows[gid].state is not row.state:
            return  # stopped in the meantime, and that stop may already have finished
        failpoint("P2-acked")
        try:
            if row.state is SpawnState.READY:
                alive = await self.launcher.adopt(_recorded_launch(row, action.entity))
                await self._executor.handle(Adopted(gid, alive))
                return
            profile = self._profile(row)
            entity = await (self._resume(row, action.entity) if action.again else self._start(action, profile))
            await self._until_ready(row, entity, profile)
        except LaunchError as error:
            await self._give_up(row, error)
            return
        if not action.again and entity.transport not in COMMAND_TRANSPORTS:
            self._inheritance.record_spawned(entity, profile)
        log.info("agent started", agent=entity.name, profile=row.profile, asked_by=row.host)
        await self._executor.handle(SpawnReady(gid))
        failpoint("P4-ready")

    async def _start(self, action: Launch, profile: Profile) -> Entity:
        row, entity = action.row, action.entity
        launched = await self.launcher.launch(
            LaunchSpec(
                spawn_id=row.spawn_id,
                name=entity.name,
                profile=profile,
                cwd=row.cwd,
                worktree=row.worktree,
                start=action.start,
                groups=row.groups,
                permit=self._executor.gateway.delegations.permit_of(row.spawn_id),
                token=worker_token(self.operator_token, entity, started=True),
            )
        )
        failpoint("P3-launched")
        await self._executor.handle(_launched_event(row.spawn_id, launched))
        return msgspec.structs.replace(entity, target=launched.target, cwd=launched.cwd, pid=launched.pid)

    async def _resume(self, row: SpawnRow, entity: Entity) -> Entity:
        """Resume a start that an earlier daemon began, if it was fully recorded and the same process still runs."""
        if entity.target and await self.launcher.adopt(_recorded_launch(row, entity)):
            return entity
        raise LaunchError(CRASHED, "the daemon stopped while the agent was starting")

    async def _until_ready(self, row: SpawnRow, entity: Entity, profile: Profile) -> None:
        try:
            transport = open_transport(entity, self.env, worker_token(self.operator_token, entity))
        except ConfigError as error:
            raise LaunchError("runtime", str(error)) from error
        if isinstance(transport, SessionOwner):
            is_delegated = self._executor.gateway.delegations.over(row.spawn_id) is not None
            return await _until_acp_ready(transport, profile.limit_s, names_outage=is_delegated)
        seen = self._executor.gateway.roster.seen_starting

        async def has_state() -> bool:
            state = await transport.state()
            return entity.gid in seen or state not in (AgentState.UNKNOWN, AgentState.GONE)

        try:
            await self.launcher.until_ready(profile, _recorded_launch(row, entity), has_state)
            if profile.ready == "hook" and entity.harness in HARNESSES and entity.pid:
                if not await has_state():
                    self._executor.agent_states.set_screen_problem(entity.gid, AT_QUESTION)
                elif load_harness(entity.harness).first_run and await settled_state(transport) is AgentState.GONE:
                    await self.launcher.until_ready(
                        profile, _recorded_launch(row, entity), has_state
                    )  # reports its exit
        finally:
            seen.discard(entity.gid)
            await transport.close()

    def _profile(self, row: SpawnRow) -> Profile:
        profile, admitted = self.profiles.get(row.profile), self._executor.gateway.spawns.profiles.get(row.profile)
        if admitted is None or self.profiles.is_builtin(row.profile) > admitted.is_builtin:
            raise LaunchError("no-such-profile", f"profile {row.profile} is no longer in the configuration")
        if delegation := self._executor.gateway.delegations.over(row.spawn_id):
            root = os.fsdecode(delegation.root)
            env = profile.env | unshared_daemons({**self.env, **profile.env})
            env |= tree_mark(agent_tree(row.name, row.cwd or root)) | tree_mark(root)  # the latter needs no store
            limit_s = DELEGATED_START_S if admitted.is_builtin else profile.limit_s
            return msgspec.structs.replace(profile, cwd=root, roots=(root,), env=env, approver="", limit_s=limit_s)
        return profile

    async def _give_up(self, row: SpawnRow, error: LaunchError) -> None:
        note = (await self._end_quietly(row)).note
        log.warning("agent not started", profile=row.profile, asked_by=row.host, reason=error.reason, detail=str(error))
        await self._executor.handle(SpawnFailed(row.spawn_id, error.reason, describe_failure(error, note)))

    # --- stopping

    async def _end(self, row: SpawnRow, *, discard_ignored: bool) -> None:
        if starting := self._starting.get(row.spawn_id):
            scope, finished = starting
            scope.cancel()
            await finished.wait()
        result = await self._end_quietly(row, discard_ignored=discard_ignored)
        if not result.may_be_running:
            log.info("agent ended", profile=row.profile, spawn_id=row.spawn_id, note=result.note)
        await self._executor.handle(result)

    async def _end_quietly(self, row: SpawnRow, *, discard_ignored: bool = False) -> AgentEnded:
        """Stop the agent's program and return the result. A failure goes in its note and is not raised."""
        roster = self._executor.gateway.roster
        entity = roster.entities.get(row.spawn_id) or roster.starting.get(row.spawn_id)
        row = self._executor.gateway.spawns.rows.get(row.spawn_id, row)  # the start may have been recorded since
        recorded = _recorded_launch(row, entity) if entity else None
        note, may_be_running = "", False
        with isolated("stop", row.spawn_id) as outcome:
            try:
                if entity is not None:  # before its worktree is inspected
                    await terminate_program(entity, self.env)
                await self._end_tree(row)
                # Asking tmux for a pane that cannot exist would be the slowest part of a stop.
                if row.tree or not (entity and entity.target and entity.transport in COMMAND_TRANSPORTS):
                    note = await self.launcher.end(
                        self._started_as(row),
                        worktree=row.tree,
                        recorded=recorded,
                        host=self._stopping_host(row),
                        discard_ignored=discard_ignored,
                    )
            except (FleetTrioError, OSError) as error:
                log.error("failed to stop agent", spawn_id=row.spawn_id, problem=str(error))
                note = f"the agent's program could not be stopped: {error}"
                may_be_running = isinstance(error, LaunchError) and error.reason == NOT_STOPPED
        return AgentEnded(row.spawn_id, outcome.error or describe_removal(note), may_be_running)

    async def _end_tree(self, row: SpawnRow) -> None:
        """End all that a delegate's agent has started. Raises `LaunchError`."""
        if not (delegation := self._executor.gateway.delegations.over(row.spawn_id)):
            return
        tree = agent_tree(row.name, row.cwd or os.fsdecode(delegation.root))
        former = self._started_as(row)  # the name of the tree in release 0.5.0
        if not await trio.to_thread.run_sync(end_tree, tree, former, abandon_on_cancel=True):
            raise LaunchError(NOT_STOPPED, "a process that it started cannot be ended")

    def _stopping_host(self, row: SpawnRow) -> str:
        """Return the host that has asked to stop the agent, or else the one that spawned it."""
        requests = (each for each in self._executor.gateway.ledger.rows.values() if each.kind == Kind.STOP)
        return next((each.from_host for each in requests if each.to == row.spawn_id), row.host)

    def _started_as(self, row: SpawnRow) -> Gid:
        """Return the agent's first gid, which marks its pane."""
        return self._executor.store.former_gids.all_of(row.spawn_id)[0]


def _launched_event(spawn_id: Gid, launched: Launched) -> LaunchedEvent:
    return LaunchedEvent(
        spawn_id=spawn_id,
        target=launched.target,
        cwd=launched.cwd,
        tree=launched.worktree,
        tty=launched.tty,
        pid=launched.pid,
        started=launched.started,
    )


async def _until_acp_ready(transport: SessionOwner, limit_s: float, *, names_outage: bool) -> None:
    """Start the program and wait until its session is open. The agent's delivery task then adopts it."""
    error = LaunchError("limit", f"the agent was not ready within {limit_s:g} s")
    backoff = Backoff(STARTING_POLL_S, first_s=0.005, growth=1.03)  # a run waits for this in each task
    with trio.move_on_after(limit_s):
        while await transport.state() is not AgentState.GONE:
            if transport.about:
                return
            await backoff.pause()
        reason = transport.outage.reason if names_outage and transport.outage else "died"
        error = LaunchError(reason, transport.problem or "the agent exited before it was ready")
    error.screen = tuple(last_lines(await transport.output(LAST_LINES), LAST_LINES).splitlines())
    raise error


def _recorded_launch(row: SpawnRow, entity: Entity) -> Launched:
    return Launched(
        transport=entity.transport,
        target=entity.target,
        cwd=entity.cwd,
        worktree=row.tree,
        tty=entity.tty,
        pid=entity.pid,
        started=row.started,
    )


def describe_failure(error: LaunchError, note: str) -> str:
    """Describe a launch failure for display. The program's screen is untrusted, so it is sanitised."""
    screen = [one_line(clean(line.encode()).encode(), 120) for line in error.screen]
    parts = [_printable(str(error)), *(["screen output: " + " / ".join(screen)] if screen else [])]
    ending = f"; {describe_removal(note, MAX_DETAIL // 2)}" if note else ""
    return shorten("; ".join(parts), MAX_DETAIL - len(ending)) + ending


def describe_removal(note: str, limit: int = MAX_DETAIL) -> str:
    """Sanitise a note on a worktree, whose file names the agent chose. A long one keeps its end, which has the path."""
    text = _printable(note, 2 * len(note))
    return text if len(text) <= limit else f"{text[: limit // 2 - 1]}…{text[-(limit // 2) :]}"


def _printable(text: str, limit: int = MAX_DETAIL) -> str:
    return one_line(text.encode("utf-8", "replace"), limit)
