"""Running spawned agents in herdr, one workspace per agent.

herdr starts the agent kinds that it supports (`claude`, `codex`, `opencode` and others) by name, in a shell that it
opens. No wrapper command can be added, so sandboxes are not supported. The agent's environment is passed when the
workspace is created. To stop the agent, its workspace is found by label and closed.
"""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

import msgspec
import trio

from fleettrio.config.profiles import Profile
from fleettrio.launch.errors import LaunchError
from fleettrio.panes.herdr import Herdr, HerdrAgent, HerdrError, find_herdr_socket
from fleettrio.panes.terminal import Screen

__all__ = ("HerdrPane", "HerdrRuntime")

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
            _, pane = await self._herdr.open_workspace(label, cwd, env)
            agent = await self._start(_agent_name(label), pane, profile)
            process = await self._herdr.process(agent.pane_id)
        except HerdrError as error:
            raise LaunchError("runtime", str(error)) from error
        return HerdrPane(f"{self._herdr.socket}#{agent.terminal_id}", process.shell_pid or 0, process.tty or "")

    async def _start(self, name: str, pane: str, profile: Profile) -> HerdrAgent:
        """Start the agent, retrying while the shell is still starting up. A busy error means that nothing ran."""
        program, *args = profile.command
        deadline = trio.current_time() + SHELL_TIMEOUT_S
        while True:
            try:
                return await self._herdr.start(name, Path(program).name, pane, args, profile.limit_s)
            except HerdrError as error:
                if error.code not in _BUSY or trio.current_time() > deadline:
                    raise
            await trio.sleep(POLL_S)

    async def snapshot(self, terminal: str) -> Screen | None:
        """Return the agent's screen, or None if the agent has exited."""
        try:
            return await self._herdr.snapshot(await self._herdr.agent(terminal))
        except HerdrError as error:
            if error.code in _GONE:
                return None
            raise LaunchError("runtime", str(error)) from error

    async def end(self, suffix: str) -> None:
        """Close the workspaces whose labels end with `suffix`. A missing server or workspace is not an error."""
        try:
            for workspace in await self._herdr.workspaces():
                if workspace.label.endswith(suffix):
                    await self._herdr.close_workspace(workspace.workspace_id)
        except HerdrError as error:
            if error.code not in (*_GONE, "workspace_not_found"):
                raise LaunchError("runtime", str(error)) from error
