"""A session of this home's own tmux server for a program that a person starts outside tmux: shown, or left alone.

Which tmux pane this very command runs in, if it does, and what a pane of its server is to the daemon.
"""

from __future__ import annotations

import os
import secrets
import shutil
import subprocess
import time
from collections.abc import Mapping, Sequence

import trio

from fleettrio.api.auth.processes import read_process
from fleettrio.cli.common.output import note
from fleettrio.client.connection import Client
from fleettrio.config.paths import resolve_paths
from fleettrio.environment import HARNESS_MARKS, inheritable
from fleettrio.errors import FleetTrioError
from fleettrio.launch.launcher import server_name
from fleettrio.panes.processes import process_of, scope_prefix
from fleettrio.panes.tmux_server import OwnServer, Pane
from fleettrio.schema import AgentView, Empty, Fleet

__all__ = ("NewPane", "own_pane", "pane_around")

_LAST_LINES = 12
_LOOK_S = 0.1
_END_S = 5.0
"""tmux is told of an ended program a little later than everybody can see it, on a busy machine much later."""
_TOKEN = "FLEETTRIO_TOKEN"  # noqa: S105  the variable's name

_LIMIT_S = 5.0


class NewPane:
    """`argv`, running in a pane with this command's environment; `title` begins the name of its session."""

    def __init__(self, title: str, argv: Sequence[str]) -> None:
        if shutil.which("tmux") is None:
            hint = "install the package tmux, or run it in a pane of another multiplexer and fleettrio attach"
            raise FleetTrioError("tmux is not installed: an agent's messages are typed into a pane of it", hint=hint)
        # The command runs again in the pane, on behalf of the same caller and in the same repository.
        own = {key: value for key, value in os.environ.items() if key == _TOKEN or key.startswith("GIT_")}
        env = inheritable(os.environ) | own | {key: os.environ[key] for key in HARNESS_MARKS if key in os.environ}
        self._env = env
        self._server = OwnServer(server_name(resolve_paths(os.environ)), env, scope_prefix(env))
        self._pane: Pane = trio.run(self._start, f"{title}-{secrets.token_hex(2)}", argv)

    async def _start(self, name: str, argv: Sequence[str]) -> Pane:
        return await self._server.start(name, "", argv, os.getcwd(), self._env)

    @property
    def attach_command(self) -> str:
        return f"tmux -L {self._server.socket} attach -t {self._pane.pane}"

    def show(self) -> int:
        """Show it in this terminal; returns its exit code, or 0 when the person left it running."""
        # A terminal that was opened from inside tmux is none of its panes, and tmux need not warn of that.
        with subprocess.Popen(self._server.watch(self._pane), env=self._env) as shown:
            self._let_go_at_its_end(shown)
        code = self._exit_code()
        if code is None:
            trio.run(self._let_be)
            note(f"it runs on; to look at it again: {self.attach_command}")
            return 0
        if code != 0:
            self._tell_last_lines()
        trio.run(self._server.end, self._pane)
        return code

    def _exit_code(self) -> int | None:
        """What its program ended with; None while it runs."""
        gone_by = time.monotonic() + _END_S
        while (code := trio.run(self._server.exit_code, self._pane.pane)) is None and self.has_ended:
            if time.monotonic() > gone_by:
                raise FleetTrioError("it has ended, and tmux does not say how", hint=f"look: {self.attach_command}")
            time.sleep(_LOOK_S)
        return code

    @property
    def has_ended(self) -> bool:
        """Whether its program has."""
        return process_of(self._pane.pid) is None

    def _let_go_at_its_end(self, shown: subprocess.Popen[bytes]) -> None:
        """Wait until nobody looks at it any more; once its program has ended there is nothing more to look at.

        tmux cannot be asked: it misses, now and then, that its child has ended (3.3a).
        """
        while True:
            try:
                shown.wait(_LOOK_S)
            except subprocess.TimeoutExpired:
                if self.has_ended:
                    trio.run(self._server.let_go, self._pane)
            else:
                return

    def wait_attached(self, client: Client, limit_s: float) -> AgentView:
        """The agent, once it is known and its program runs. Raises when it ended before, or not within `limit_s`."""
        began = time.monotonic()
        while time.monotonic() - began < limit_s:
            fleet: Fleet = client.call("list", Empty())
            agent = next((agent for agent in fleet.agents if agent.pid == self._pane.pid), None)
            if agent is not None:
                trio.run(self._let_be)
                return agent
            if trio.run(self._server.exit_code, self._pane.pane) is not None:
                self._tell_last_lines()
                trio.run(self._server.end, self._pane)
                raise FleetTrioError("it ended before it was an agent", hint="its last lines are above")
            time.sleep(_LOOK_S)
        raise FleetTrioError(f"it is not an agent after {limit_s:.0f} s", hint=f"look at it: {self.attach_command}")

    def _tell_last_lines(self) -> None:
        for line in trio.run(self._server.last_lines, self._pane.pane, _LAST_LINES):
            note(line)

    async def _let_be(self) -> None:
        """From now on the pane goes with its program."""
        await self._server.keep_screen(self._pane, keep=False)


def own_pane(env: Mapping[str, str]) -> str:
    """The pane of this terminal as the daemon takes it: `%3`, or `/path/of/socket:%3`; empty outside tmux.

    A terminal that was opened from inside tmux (an editor's, another window's) has tmux's variables too, without being
    one of its panes: so the pane must have our own terminal.
    """
    socket, pane = env.get("TMUX", "").rsplit(",", 2)[0], env.get("TMUX_PANE", "")
    ours = read_process(os.getpid())
    if not socket or not pane or ours is None or not ours.tty:
        return ""
    ask = ["tmux", "-u", "-S", socket, "display-message", "-p", "-t", pane, "#{pane_tty}"]
    try:
        done = subprocess.run(ask, capture_output=True, text=True, timeout=_LIMIT_S, check=False)
    except (OSError, subprocess.TimeoutExpired):
        return ""
    if done.stdout.strip() != ours.tty:
        return ""
    return pane_around(pane, env)


def pane_around(pane: str, env: Mapping[str, str]) -> str:
    """A pane of the tmux server that this command runs in: `%3`, or `/path/of/socket:%3`; as it is outside tmux.

    A name without its path would be another server where the daemon has another `TMUX_TMPDIR`.
    """
    socket = env.get("TMUX", "").rsplit(",", 2)[0]
    is_usual = socket == f"/tmp/tmux-{os.getuid()}/default" and not env.get("TMUX_TMPDIR")  # noqa: S108
    return pane if is_usual or not socket else f"{socket}:{pane}"
