"""The life cycle of spawned agents: start from a profile, wait until ready, adopt after a restart, stop.

Invariants:

1. An agent can be found by its spawn id alone from the moment it runs, so a daemon crash between starting it and
   recording it leaves no untraceable process.
2. An agent survives a daemon restart and the termination of the daemon's process group.
3. An agent's environment, which includes its token, never appears on a command line.
4. An agent's working directory, with symlinks resolved, is under one of its profile's roots, or is the same folder in
   its worktree. If it cannot start there, it does not start. A project that was sent needs no root.
"""

import contextlib
import hashlib
import os
import shlex
from collections.abc import Awaitable, Callable, Mapping, Sequence
from pathlib import Path

import msgspec
import trio

from fleettrio._util.environment import agent_path, inheritable, without_secrets
from fleettrio._util.observe import get_logger
from fleettrio.boundary.rules import checkout_of
from fleettrio.config.paths import Paths
from fleettrio.config.profiles import Profile
from fleettrio.core.model.permit import Permit
from fleettrio.core.model.rows import COMMAND_TRANSPORTS, Entity
from fleettrio.daemon.agents.launch.errors import LaunchError
from fleettrio.daemon.agents.launch.herdr import HerdrRuntime
from fleettrio.daemon.agents.launch.projects import Projects
from fleettrio.daemon.agents.launch.ready import is_listening, until_ready
from fleettrio.daemon.agents.launch.sandbox import agent_command
from fleettrio.daemon.agents.launch.set_up import end_set_up, set_up
from fleettrio.daemon.agents.launch.worktree import Worktree, find_worktree, make_worktree
from fleettrio.daemon.agents.launch.worktree_records import record_groups
from fleettrio.daemon.agents.launch.worktree_removal import REMOVED, remove_worktree, repair_worktree
from fleettrio.errors import ConfigError
from fleettrio.ids import Gid
from fleettrio.integrations.acp.command import ACP, AcpCommand
from fleettrio.integrations.harnesses import find_integration
from fleettrio.integrations.harnesses.confinement import confined
from fleettrio.integrations.harnesses.unattended import Unattended
from fleettrio.integrations.harnesses.versions import ask_version
from fleettrio.panes.processes import Process, end_process, process_of
from fleettrio.panes.tmux import TmuxError
from fleettrio.panes.tmux_program import attach_line
from fleettrio.panes.tmux_server import Pane, PrivateTmuxServer
from fleettrio.schema.spawns import Orphan
from fleettrio.transports.process import find_program
from fleettrio.wire.bodies import StartPoint

LAST_LINES = 12
"""Number of screen lines included in the error when an agent does not become ready."""
_TERMINALS = ("tmux", "herdr")

log = get_logger("launch")


def resolve_cwd(requested: str, roots: Sequence[str]) -> Path:
    """Resolve `requested` to a real directory under one of `roots`, following symlinks. Blocks briefly.

    Raises `LaunchError` otherwise. Relative paths are rejected because their meaning depends on the current directory.
    """
    path = Path(os.path.expanduser(requested) if requested.partition("/")[0] == "~" else requested)
    if "\0" in requested or not path.is_absolute() or ".." in path.parts:
        raise LaunchError("cwd", f"the working directory {requested!r} must be an absolute path without `..`")
    allowed = [real for root in roots if (real := _real_directory(Path(root))) is not None]
    real = _real_directory(path)
    # Both cases give the same error, so that the requester cannot probe for directories outside the roots.
    if real is None or not any(real.is_relative_to(root) for root in allowed):
        raise LaunchError("cwd", f"{requested} does not exist, or is outside the profile's roots ({' '.join(roots)})")
    return real


def _real_directory(path: Path) -> Path | None:
    try:
        real = path.resolve(strict=True)
        return real if real.is_dir() and os.access(real, os.X_OK) else None
    except OSError, RuntimeError:
        return None


class LaunchSpec(msgspec.Struct, frozen=True, kw_only=True):
    """The parameters for starting one agent."""

    spawn_id: Gid
    name: str
    profile: Profile
    cwd: str = ""
    """If empty, the profile's working directory is used."""
    worktree: bool = False
    start: StartPoint | None = None
    groups: tuple[str, ...] = ()
    permit: Permit | None = None
    token: str = ""
    env: Mapping[str, str] | None = None
    """The variables that the agent inherits, if not the daemon's."""


class Launched(msgspec.Struct, frozen=True, kw_only=True):
    """The details of a started agent that are needed to register it and to stop it later."""

    transport: str
    target: str
    cwd: str
    worktree: str = ""
    """Path of the git worktree created for the agent, if any."""
    tty: str = ""
    pid: int = 0
    started: int = 0
    """Start time of `pid` (see `fleettrio._util.processes.Status`), or 0 for an agent that runs once per message."""


def server_name(paths: Paths) -> str:
    """Return the name of the private tmux server of this fleettrio home, as in `tmux -L NAME attach`."""
    return f"fleettrio-{hashlib.blake2b(os.fsencode(paths.state_dir), digest_size=4).hexdigest()}"


def attach_command(paths: Paths, entity: Entity) -> str:
    """Return the command that opens an agent's pane, or "" if it does not run in the private tmux server."""
    server, _, pane = entity.target.rpartition(":")
    is_ours = entity.transport == "tmux" and server.rpartition("/")[2] == server_name(paths)
    return attach_line(server_name(paths), pane) if is_ours and entity.status != "away" else ""


def session_name(spawn_id: Gid, name: str) -> str:
    return f"{name}{_suffix(spawn_id)}"


def _suffix(spawn_id: Gid) -> str:
    return f"-{spawn_id[:8]}"


class Launcher:
    """Starts and stops agents for the fleettrio home at `paths`. `env` is the daemon's environment."""

    def __init__(self, paths: Paths, env: Mapping[str, str]) -> None:
        self._paths = paths
        self.worktree_folder = Path(os.path.realpath(paths.state_dir)) / "worktrees"
        self.projects = Projects(Path(os.path.realpath(paths.projects_dir)), env)
        self._worktree_lock = trio.Lock()
        self._env = without_secrets(env)
        self.server = server_name(paths)
        self._tmux = PrivateTmuxServer(self.server, env)
        self._herdr = HerdrRuntime(env)

    async def launch(self, spec: LaunchSpec) -> Launched:
        """Start an agent without waiting for it to become ready.

        On failure, cleans up and raises `LaunchError`. After cancellation, call `end` with the spawn id to clean up.
        """
        if spec.start and not spec.cwd:
            folder = self.projects.find(spec.start.project)
        else:
            folder = await trio.to_thread.run_sync(resolve_cwd, spec.cwd or spec.profile.cwd, spec.profile.roots)
        await self._check(spec, folder)
        name = session_name(spec.spawn_id, spec.name)
        created = None
        if spec.worktree:
            async with self._worktree_lock:  # git's commands fail on a worktree that another is still creating
                created = await make_worktree(folder, self.worktree_folder, name, self._env, spec.start)
            with contextlib.suppress(OSError):
                record_groups(created.path, spec.groups)
        try:
            if created and spec.profile.setup:
                marked = msgspec.structs.replace(spec.profile, env=spec.profile.env | {self._paths.command_mark: "1"})
                await set_up(spec.spawn_id, marked, created, self._paths, self._env)
            return await self._start(spec, folder, created)
        except LaunchError:
            await self.end(spec.spawn_id, worktree=str(created.path) if created else "", discard_ignored=True)
            raise

    async def relaunch(self, spec: LaunchSpec, before: Launched, *, dry_run: bool = False) -> Launched:
        """Start an agent again in its directory, as `launch` does. Its worktree is never removed.

        After a failure or cancellation, call `terminate` to clean up. A dry run only checks, and returns `before`.
        """
        if spec.profile.runtime != before.transport:
            raise LaunchError("runtime", f"the runtime of profile {spec.profile.name} is no longer {before.transport}")
        roots = [before.worktree] if before.worktree else spec.profile.roots
        if not await trio.Path(before.cwd).is_dir():
            raise LaunchError("cwd", f"its directory {before.cwd} does not exist")
        folder = await trio.to_thread.run_sync(resolve_cwd, before.cwd, roots)
        worktree = find_worktree(Path(before.worktree), folder) if before.worktree else None
        await self._check(spec, folder)
        if dry_run:
            await trio.to_thread.run_sync(self._check_version, spec, folder, worktree)
            return before
        await self.terminate(spec.spawn_id, before)  # its pane may remain
        return await self._start(spec, folder, worktree)

    def resuming(self, spec: LaunchSpec, session: str) -> tuple[LaunchSpec, bool]:
        """Make the command continue `session` and drop its initial prompt. Also return whether it continues it.

        A command in which the harness's name is not a word of its own stays as it is. Blocks briefly.
        """
        profile, integration = spec.profile, find_integration(spec.profile.harness)
        if integration is None or not (after := _first_argument(profile)):
            return spec, False
        continuing = integration.resume.continuing(session, self._environment(spec))
        kept, dropped = integration.resume.select(profile.command[after:], keeps_unlisted=True)
        if dropped:
            text = f"a word in profile {profile.name} might be a prompt ({dropped[0]}); use an option's long form"
            raise LaunchError("command", text)
        profile = msgspec.structs.replace(profile, command=(*profile.command[:after], *continuing, *kept))
        return msgspec.structs.replace(spec, profile=profile), bool(continuing)

    def _check_version(self, spec: LaunchSpec, cwd: Path, worktree: Worktree | None) -> None:
        """Refuse a client whose version is not supported. An ACP program reports its own when it starts. Blocks."""
        profile, integration = spec.profile, find_integration(spec.profile.harness)
        if integration is None or profile.runtime not in _TERMINALS:
            return
        try:
            warnings = integration.requirements.check_version(profile.harness, self._version(spec, cwd, worktree))
        except ConfigError as error:
            raise LaunchError("command", f"{error}; {error.hint}") from error
        for problem in warnings:
            log.warning("starting a client of unknown version", agent=spec.name, problem=problem)

    def _version(self, spec: LaunchSpec, cwd: Path, worktree: Worktree | None) -> str:
        """Ask the client through the profile's wrapper and sandbox, which decide what is run. Blocks."""
        if not (after := _first_argument(spec.profile)):
            return ""
        bare = msgspec.structs.replace(spec.profile, command=spec.profile.command[:after])
        try:
            command = agent_command(bare, cwd, worktree, self._paths, self._env)
        except OSError:
            return ""  # the start reports that
        # This runs outside the boundary of a run, so the files of its checkout must not steer a shim or a wrapper.
        folder = Path("/") if spec.permit else cwd
        return ask_version(bare.harness, command, without_secrets(self._environment(spec)), folder)

    def _with_hooks(self, spec: LaunchSpec, cwd: Path) -> LaunchSpec:
        """Add what `fleettrio HARNESS` adds. Blocks briefly."""
        profile, integration = spec.profile, find_integration(spec.profile.harness)
        after = _first_argument(profile)
        if integration is None or not after or profile.runtime not in _TERMINALS:
            return spec
        program, arguments, env = profile.command[after - 1], profile.command[after:], self._environment(spec)
        try:
            for problem in integration.requirements.check(program, arguments, env, None if profile.sandbox else cwd):
                log.warning("starting an agent without hooks", agent=spec.name, problem=problem)
            launch = integration.launch(program, arguments, env)
            command: Sequence[str] = (*profile.command[:after], *launch.arguments)
            if spec.permit:
                session = Unattended(spec.permit, checkout_of(cwd, self._paths) or cwd, cwd, env)
                launch = integration.permit(launch, session) if integration.permit else launch
                option = integration.model_option
                model = [option, spec.permit.model] if option and spec.permit.model else []
                command = confined(profile.harness, (program, *launch.arguments, *model), session)
        except ConfigError as error:
            if integration.plan and not spec.permit:  # its own options conflict with ours, so it relies on `setup`
                return spec
            raise LaunchError("command", "; ".join(filter(None, (*error.problems, error.hint)))) from error
        profile = msgspec.structs.replace(profile, command=(*command,), env={**profile.env, **launch.env})
        return msgspec.structs.replace(spec, profile=profile)

    async def _check(self, spec: LaunchSpec, folder: Path) -> None:
        profile = spec.profile
        if (checkout := checkout_of(Path(spec.cwd), self._paths)) and not folder.is_relative_to(checkout):
            raise LaunchError("cwd", f"a symlink leads from {spec.cwd} out of the run's checkout")
        if profile.runtime != "herdr":  # herdr locates the program itself
            _check_program(profile, folder, self._environment(spec))
        if profile.ready == "port" and await is_listening(profile.port):
            raise LaunchError("command", f"port {profile.port} is already in use by another program")

    async def _start(self, spec: LaunchSpec, folder: Path, created: Worktree | None) -> Launched:
        await trio.to_thread.run_sync(self._check_version, spec, created.cwd if created else folder, created)
        if spec.permit and spec.permit.journal:
            return _headless(spec.profile, spec.permit, checkout_of(folder, self._paths) or folder, folder)
        spec = await trio.to_thread.run_sync(self._with_hooks, spec, created.cwd if created else folder)
        profile, env, name = spec.profile, self._environment(spec), session_name(spec.spawn_id, spec.name)
        cwd, worktree = (str(created.cwd), str(created.path)) if created else (str(folder), "")
        try:
            argv = await trio.to_thread.run_sync(agent_command, profile, Path(cwd), created, self._paths, self._env)
        except OSError as error:
            raise LaunchError("runtime", f"cannot prepare the sandbox: {error}") from error
        if profile.runtime == "process":
            return Launched(transport="process", target=_command_line(profile, argv), cwd=cwd, worktree=worktree)
        if profile.runtime == ACP:
            command = AcpCommand(argv, profile.mode, profile.auth, profile.approver, profile.approval_s, profile.env)
            return Launched(transport="stream", target=shlex.join(command.words()), cwd=cwd, worktree=worktree)
        agent_keys = {"FLEETTRIO_TOKEN", "FLEETTRIO_NAME", *profile.env}
        if profile.runtime == "herdr":
            herdr_env = {key: value for key, value in env.items() if key in agent_keys or key == "FLEETTRIO_HOME"}
            return await self._launch_in_herdr(spec, name, herdr_env, cwd, worktree)
        try:
            pane = await self._tmux.start(name, spec.spawn_id, argv, cwd, env | agent_path(env))
        except TmuxError as error:
            raise LaunchError("runtime", str(error)) from error
        process = process_of(pane.pid)
        if process is None:
            # The program has already exited. Its output stays on the screen for `until_ready` to report.
            process = Process(pane.pid, 0)
        return self._launched_in_pane(pane, process, cwd, worktree)

    async def until_ready(self, profile: Profile, launched: Launched, has_state: Callable[[], Awaitable[bool]]) -> None:
        """Wait until the agent can accept a message. Raises `LaunchError` if it exits or the wait times out.

        `has_state` reports whether the transport can determine the agent's state. Cancellation leaves the agent
        running.
        """
        if launched.transport == "herdr":
            terminal = launched.target.rpartition("#")[2]
            await until_ready(profile, lambda: self._herdr.snapshot(terminal), has_state)
            await self._herdr.check_directory(terminal, launched.cwd)
            return
        if launched.transport != "tmux":
            return
        pane = launched.target.rpartition(":")[2]
        try:
            await until_ready(profile, lambda: self._tmux.snapshot(pane, joined=False), has_state)
        except LaunchError as error:
            error.screen = await self._tmux.last_lines(pane, LAST_LINES)
            raise
        except TmuxError as error:
            raise LaunchError("runtime", str(error)) from error

    async def adopt(self, launched: Launched) -> bool:
        """Return whether an agent started by a previous daemon is still running as the same process."""
        if launched.transport in COMMAND_TRANSPORTS:  # its transport runs it
            return True
        return launched.started > 0 and Process(launched.pid, launched.started).is_alive

    async def end(
        self,
        spawn_id: Gid,
        *,
        worktree: str = "",
        recorded: Launched | None = None,
        host: str = "",
        discard_ignored: bool = False,
    ) -> str:
        """Stop the agent started under `spawn_id`, even if it was never recorded, and return a note on its worktree.

        `host` is the one that asks. After cancellation the agent may still be running; call `end` again.
        """
        await self.terminate(spawn_id, recorded)
        folder = Path(worktree) if worktree else self._worktree_of(spawn_id)
        if folder and not worktree:
            await end_set_up(spawn_id)
        return await self.drop_worktree(folder, host, discard_ignored=discard_ignored) if folder is not None else ""

    async def terminate(self, spawn_id: Gid, recorded: Launched | None) -> None:
        """Stop the agent as `end` does, but keep its worktree."""
        pane = await self._tmux.find(spawn_id)
        if pane is not None:
            await self.end_pane(pane)
        if recorded is None:
            await self._herdr.end(_suffix(spawn_id))
        elif recorded.transport == "herdr":
            await self._herdr.end(_suffix(spawn_id), recorded.target, Process(recorded.pid, recorded.started))

    async def running(self) -> dict[Gid, Pane]:
        """Return the agent panes of the private tmux server, keyed by spawn id."""
        return {Gid(pane.mark): pane for pane in await self._tmux.panes() if pane.mark}

    def worktrees(self) -> tuple[Path, ...]:
        """List the worktrees that were created for agents, including partly removed ones. Blocks briefly."""
        folders = (folder for folder in self.worktree_folder.glob("*-*") if folder.is_dir())
        return tuple(sorted({folder.with_name(folder.name.removesuffix(REMOVED)) for folder in folders}))

    async def drop_worktree(self, path: Path, host: str, *, discard_ignored: bool = False) -> str:
        """Remove a worktree unless `host` would lose work. Return an unsanitised note on what was kept or removed."""
        async with self._worktree_lock:
            return await remove_worktree(path, host, discard_ignored=discard_ignored)

    async def repair_worktree(self, path: Path) -> None:
        async with self._worktree_lock:
            await trio.to_thread.run_sync(repair_worktree, path)

    async def prune_projects(self, *, remove: bool) -> list[Orphan]:
        async with self._worktree_lock:
            return await self.projects.prune(remove=remove)

    async def end_pane(self, pane: Pane) -> None:
        """Kill a pane's session in the private tmux server and terminate its processes."""
        process = process_of(pane.pid) if not pane.dead else None
        await self._tmux.end(pane)
        if process is not None:
            await end_process(process)

    async def _launch_in_herdr(
        self, spec: LaunchSpec, name: str, env: Mapping[str, str], cwd: str, worktree: str
    ) -> Launched:
        pane = await self._herdr.start(name, spec.profile, cwd, env)
        process = process_of(pane.pid) or Process(pane.pid, 0)
        return Launched(
            transport="herdr",
            target=pane.target,
            cwd=cwd,
            worktree=worktree,
            tty=pane.tty,
            pid=process.pid,
            started=process.started,
        )

    def _launched_in_pane(self, pane: Pane, process: Process, cwd: str, worktree: str) -> Launched:
        return Launched(
            transport="tmux",
            target=f"{self.server}:{pane.pane}",
            cwd=cwd,
            worktree=worktree,
            tty=pane.tty,
            pid=process.pid,
            started=process.started,
        )

    def _environment(self, spec: LaunchSpec) -> dict[str, str]:
        inherited = inheritable(self._env if spec.env is None else spec.env)
        identity = {"FLEETTRIO_NAME": spec.name} | ({"FLEETTRIO_TOKEN": spec.token} if spec.token else {})
        return {**inherited, **spec.profile.env, **identity}

    def _worktree_of(self, spawn_id: Gid) -> Path | None:
        """Find the worktree of a spawn whose record does not contain the path yet."""
        return next(iter(self.worktree_folder.glob(f"*-{spawn_id[:8]}")), None)


def _headless(profile: Profile, permit: Permit, top: Path, cwd: Path) -> Launched:
    command = AcpCommand(profile.command, approver="", env=profile.env, permit=permit, worktree=str(top))
    return Launched(transport="stream", target=shlex.join(command.words()), cwd=str(cwd))


def _first_argument(profile: Profile) -> int:
    """Return the index that follows the harness in the command, which may have a wrapper. Return 0 if it is absent."""
    programs = [os.path.basename(word) for word in profile.command]
    return programs.index(profile.harness) + 1 if profile.harness in programs else 0


def _check_program(profile: Profile, folder: Path, env: Mapping[str, str]) -> None:
    """Fail early if the program is missing, because in tmux it would exit without any error message."""
    program = profile.argv[0]
    if not find_program(program, str(folder), env.get("PATH")):
        advice = "" if "/" in program else "; run `fleettrio doctor` on that host"
        raise LaunchError("command", f"the program {program} was not found or is not executable{advice}")


def _command_line(profile: Profile, argv: Sequence[str]) -> str:
    """Build the command that the process transport runs per message, with the profile's variables set by `env`."""
    variables = [f"{key}={value}" for key, value in profile.env.items()]
    return shlex.join([*(["env", *variables] if variables else []), *argv])
