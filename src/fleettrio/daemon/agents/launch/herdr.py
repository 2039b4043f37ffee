"""Running spawned agents in herdr, one workspace per agent.

herdr starts the agent kinds that it supports (`claude`, `codex`, `opencode` and others) by name, in a shell that it
opens. No wrapper command can be added, so sandboxes are not supported. The agent's environment is passed when the
workspace is created.

The workspace belongs to the user, who may rename it, add panes or open worktrees under it. Stopping an agent therefore
closes only its own pane, and succeeds only once that pane's shell has exited.
"""

import contextlib
import os
from collections.abc import Mapping
from pathlib import Path

import msgspec
import trio

from fleettrio.config.profiles import Profile
from fleettrio.daemon.agents.launch.errors import LaunchError
from fleettrio.panes.herdr import Herdr, HerdrAgent, HerdrError, HerdrPaneInfo, find_herdr_socket, parse_herdr_target
from fleettrio.panes.processes import GRACE_PERIOD_S, Process, end_process, process_of
from fleettrio.panes.terminal import Screen

_GONE = ("agent_not_found", "agent_not_running", "server_unavailable")
_BUSY = ("agent_pane_busy", "agent_pane_unavailable")
_MAX_NAME, _SUFFIX_LENGTH = 32, 9
SHELL_TIMEOUT_S, POLL_S = 10.0, 0.2


def _agent_name(label: str) -> str:
    """Derive a herdr agent name (at most 32 characters, starting with a letter), keeping the label's unique suffix."""
    name = f"a-{label}" if label[0].isdigit() else label
    return name if len(name) <= _MAX_NAME else name[: _MAX_NAME - _SUFFIX_LENGTH] + name[-_SUFFIX_LENGTH:]


class HerdrPane(msgspec.Struct, frozen=True):
    """A started agent's transport target, and the pid and tty that identify its processes (0 and "" if unknown)."""

    target: str
    pid: int
    tty: str


class HerdrRuntime:
    """Starts and stops agents in the herdr server that `env` selects. All methods can raise `LaunchError`."""

    def __init__(self, env: Mapping[str, str]) -> None:
        self._herdr = Herdr(find_herdr_socket(env))

    async def start(self, label: str, profile: Profile, cwd: str, env: Mapping[str, str]) -> HerdrPane:
        """Start the profile's command in a new workspace called `label`, adding `env` to herdr's environment.

        After a failure or cancellation, call `end` to clean up.
        """
        try:
            if not await trio.Path(cwd).is_dir():
                raise LaunchError("cwd", f"the working directory {cwd} does not exist")
            pane = await self._herdr.open_workspace(label, cwd, env)
            agent = await self._start(_agent_name(label), pane, profile, cwd)
            process = await self._herdr.process(agent.pane_id)
        except HerdrError as error:
            raise LaunchError("runtime", str(error)) from error
        return HerdrPane(f"{self._herdr.socket}#{agent.terminal_id}", process.shell_pid or 0, process.tty or "")

    async def _start(self, name: str, pane: HerdrPaneInfo, profile: Profile, cwd: str) -> HerdrAgent:
        """Start the agent, retrying while the shell is still starting up. A busy error means that nothing ran."""
        program, *args = profile.command
        deadline = trio.current_time() + SHELL_TIMEOUT_S
        while True:
            await self.check_directory(pane.terminal_id, cwd)
            try:
                return await self._herdr.start(name, Path(program).name, pane.pane_id, args, profile.limit_s)
            except HerdrError as error:
                if error.code not in _BUSY or trio.current_time() > deadline:
                    raise
            await trio.sleep(POLL_S)

    async def check_directory(self, terminal: str, cwd: str) -> None:
        """Fail if the terminal's shell is not in `cwd`, because herdr or a start-up file chose another directory."""
        try:
            actual = next((pane.cwd for pane in await self._herdr.panes() if pane.terminal_id == terminal), None)
        except HerdrError as error:
            raise LaunchError("runtime", str(error)) from error
        if actual and not await trio.to_thread.run_sync(_is_same_directory, actual, cwd):
            advice = "remove the `cd` from the shell's start-up files, or use another runtime"
            raise LaunchError("cwd", f"herdr's shell is in {actual} instead of {cwd}; {advice}")

    async def snapshot(self, terminal: str) -> Screen | None:
        """Return the agent's screen, or None if the agent has exited."""
        try:
            return await self._herdr.snapshot(await self._herdr.agent(terminal))
        except HerdrError as error:
            if error.code in _GONE:
                return None
            raise LaunchError("runtime", str(error)) from error

    async def end(self, suffix: str, target: str = "", shell: Process | None = None) -> None:
        """End the agent whose label ended with `suffix`, or raise `LaunchError` if it may still be running.

        `target` and `shell` are what `start` reported, if that was recorded. An agent that is gone is not an error.
        """
        socket, terminal = parse_herdr_target(target) if target else (self._herdr.socket, "")
        herdr = Herdr(socket)
        shell = shell if shell and shell.started else None
        try:
            if pane := await _find_pane(herdr, suffix, terminal):
                shell = process_of((await herdr.process(pane.pane_id)).shell_pid or 0) or shell
                await _close_pane(herdr, pane)
        except HerdrError as error:
            if error.code != "server_unavailable" and not (shell and shell.is_alive):
                await _check_gone(herdr, suffix, terminal, error)
        if shell:
            await _end_shell(shell)


def _is_same_directory(one: str, other: str) -> bool:
    with contextlib.suppress(OSError):
        return os.path.samefile(one, other)
    return False


async def _find_pane(herdr: Herdr, suffix: str, terminal: str) -> HerdrPaneInfo | None:
    """Find an agent's pane by its terminal, else by the agent's name, else as the first pane of its workspace.

    The terminal is unknown until the start has been recorded, and changes when herdr restarts.
    """
    named = [agent.terminal_id for agent in await herdr.agents() if (agent.name or "").endswith(suffix)]
    first = [f"{each.workspace_id}:p1" for each in await herdr.workspaces() if each.label.endswith(suffix)]
    panes = await herdr.panes()
    found = [pane for wanted in (terminal, *named) for pane in panes if pane.terminal_id == wanted]
    return next(iter(found or [pane for pane in panes if pane.pane_id in first]), None)


async def _close_pane(herdr: Herdr, pane: HerdrPaneInfo) -> None:
    """Close a pane, unless other workspaces would close with it. herdr itself does not always refuse that."""
    workspaces = await herdr.workspaces()
    for own in workspaces:
        if own.workspace_id == pane.workspace_id and own.pane_count <= 1 and any(map(own.is_parent_of, workspaces)):
            raise HerdrError("confirmation_required", f"closing herdr's pane {pane.pane_id} would close a group")
    await herdr.close_pane(pane.pane_id)


async def _check_gone(herdr: Herdr, suffix: str, terminal: str, error: HerdrError) -> None:
    """Raise `LaunchError` for `error`, unless the pane has disappeared by itself."""
    with contextlib.suppress(HerdrError):
        if await _find_pane(herdr, suffix, terminal) is None:
            return
    raise LaunchError("not-stopped", f"{error}; end the agent in herdr") from error


async def _end_shell(shell: Process) -> None:
    await end_process(shell)
    with trio.move_on_after(GRACE_PERIOD_S):
        while shell.is_alive:  # noqa: ASYNC110 - only child processes can be awaited
            await trio.sleep(POLL_S)
        return
    raise LaunchError("not-stopped", f"the agent's shell in herdr (pid {shell.pid}) does not exit; end it by hand")
