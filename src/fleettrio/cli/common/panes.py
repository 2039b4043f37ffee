"""Run a program in a new session on fleettrio's own tmux server, in the foreground or background.

A session on the user's server would inherit that server's environment, or need the agent's on a command line.
"""

import functools
import os
import secrets
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence

import trio

from fleettrio._util.environment import HARNESS_MARKS, OPERATOR_PANE, inheritable
from fleettrio.cli.common.downloads import reporting
from fleettrio.cli.common.output import note, warn
from fleettrio.client.connection import Client
from fleettrio.config.paths import resolve_paths
from fleettrio.daemon.agents.launch.launcher import server_name
from fleettrio.deploy.downloads.tmux import ensure_tmux
from fleettrio.errors import FleetTrioError
from fleettrio.panes.processes import process_of
from fleettrio.panes.tmux_program import attach_line, with_known_terminal
from fleettrio.panes.tmux_server import Pane, PrivateTmuxServer
from fleettrio.schema import AgentView, Empty, Fleet
from fleettrio.transports.base import AgentState
from fleettrio.transports.harness import load_harness, read_screen

_LAST_LINES = 12
_POLL_S = 0.1
_START_S, _QUIET_S = 30.0, 2.0
"""How long to watch a harness that is starting, and how long a screen that is not recognised must stay the same."""
_EXIT_TIMEOUT_S = 5.0
"""How long to wait for tmux to notice that a program has exited. It can lag considerably on a busy machine."""
_TOKEN = "FLEETTRIO_TOKEN"  # noqa: S105  a variable name, not a secret


class NewPane:
    """A new tmux pane that runs `argv` in `cwd` with `env`, by default this command's. `title` prefixes its name."""

    def __init__(self, title: str, argv: Sequence[str], *, cwd: str = "", env: Mapping[str, str] = os.environ) -> None:
        with reporting() as reporter:
            ensure_tmux(reporter)
        # The command runs again in the pane, on behalf of the same caller and in the same repository.
        own = {key: value for key, value in env.items() if key == _TOKEN or key.startswith("GIT_")}
        env = inheritable(env) | own | {key: env[key] for key in HARNESS_MARKS if key in env}
        self._env = env
        self._server = PrivateTmuxServer(server_name(resolve_paths(os.environ)), env)
        name = f"{title}-{secrets.token_hex(2)}"
        argv = ["/usr/bin/env", f"{OPERATOR_PANE}=1", *argv]  # further panes would inherit it from `env`
        self._pane: Pane = trio.run(self._server.start, name, "", argv, cwd or os.getcwd(), env)
        self.pid = self._pane.pid

    @property
    def attach_command(self) -> str:
        return attach_line(str(self._server.socket), self._pane.pane)

    def show(self) -> int:
        """Attach this terminal to the pane. Return the program's exit code, or 0 if the user detaches."""
        # A terminal opened from inside tmux is not a pane; the filtered environment avoids tmux's nesting warning.
        with subprocess.Popen(
            self._server.attach_command(self._pane), env=with_known_terminal(self._env)
        ) as tmux_client:
            self._wait_for_detach(tmux_client)
        code = self._exit_code()
        if code is None:
            self.release()
            note("the agent is still running; to reattach:")
            print(f"  {self.attach_command}", file=sys.stderr)  # not wrapped, for copying
            return 0
        lines = self.close()
        for line in lines if code != 0 else ():
            note(line)
        return code

    def _exit_code(self) -> int | None:
        """Return the program's exit code, or None if it is still running."""
        deadline = time.monotonic() + _EXIT_TIMEOUT_S
        while (code := trio.run(self._server.exit_code, self._pane.pane)) is None and self.has_exited:
            if time.monotonic() > deadline:
                raise FleetTrioError(
                    "the program exited, but tmux reported no exit code",
                    hint=f"inspect the pane: {self.attach_command}",
                )
            time.sleep(_POLL_S)
        return code

    @property
    def has_exited(self) -> bool:
        """Whether the pane's program has exited."""
        return process_of(self._pane.pid) is None

    def _wait_for_detach(self, tmux_client: subprocess.Popen[bytes]) -> None:
        """Wait for the tmux client to exit, detaching it once the pane's program has exited.

        This polls the process because tmux 3.3a sometimes misses the exit of its child.
        """
        while True:
            try:
                tmux_client.wait(_POLL_S)
            except subprocess.TimeoutExpired:
                if self.has_exited:
                    trio.run(self._server.detach_clients, self._pane)
            else:
                return

    def wait_attached(self, client: Client, limit_s: float) -> AgentView:
        """Wait for the program to attach and return its agent. Raise if it exits first or `limit_s` passes."""
        started = time.monotonic()
        while time.monotonic() - started < limit_s:
            fleet: Fleet = client.call("list", Empty())
            agent = next((agent for agent in fleet.agents if agent.pid == self._pane.pid), None)
            if agent is not None:
                return agent
            if trio.run(self._server.exit_code, self._pane.pane) is not None:
                for line in self.close():
                    note(line)
                raise FleetTrioError("the program exited before attaching as an agent", hint="see its output above")
            time.sleep(_POLL_S)
        raise FleetTrioError(
            f"the agent did not attach within {limit_s:.0f} s", hint=f"inspect the pane: {self.attach_command}"
        )

    def wait_started(self, harness: str, *, after: str) -> None:
        """Wait briefly for the harness to draw its screen below the text `after`. Raise if it fails before that.

        A screen that is not recognised, such as a login, counts once it has stopped changing.
        """
        description, previous = load_harness(harness), ""
        started = changed = time.monotonic()
        while not self.has_exited:
            if (now := time.monotonic()) - started > _START_S:
                return warn(f"{harness} is still starting after {_START_S:g} s; if it exits, its pane keeps its screen")
            if (screen := trio.run(functools.partial(self._server.snapshot, self._pane.pane, joined=False))) is None:
                break
            if (text := "\n".join(screen.lines).rpartition(after)[2].strip()) != previous:
                previous, changed = text, now
            if text and (read_screen(description, screen).screen is not AgentState.UNKNOWN or now - changed > _QUIET_S):
                break
            time.sleep(_POLL_S)
        if (code := self._exit_code()) is None:
            return self.release()
        lines = self.close()
        if code != 0:
            for line in lines:
                note(line)
            raise FleetTrioError(f"{harness} exited with code {code} while starting", hint="see its output above")
        return None

    def close(self) -> tuple[str, ...]:
        """Close the pane, and return the last lines of its screen."""
        lines = trio.run(self._server.last_lines, self._pane.pane, _LAST_LINES)
        trio.run(self._server.end, self._pane)
        return lines

    def release(self) -> None:
        """Make the pane close when its program exits."""
        trio.run(functools.partial(self._server.keep_screen, self._pane, keep=False))
