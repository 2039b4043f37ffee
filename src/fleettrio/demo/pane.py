"""Run the demo's worker in a private tmux server."""

import contextlib
import os
import secrets
import signal
import subprocess
from collections.abc import Mapping

from fleettrio._util.processes import is_running
from fleettrio.demo.narrate import Narrator, WaitTimeout
from fleettrio.demo.workers import WorkerLog
from fleettrio.errors import FleetTrioError

_TMUX_TIMEOUT_S = 60.0
_EXIT_TIMEOUT_S = 20.0


class WorkerPane:
    """The tmux pane of the worker, which runs from `start` until `close`."""

    def __init__(self, log: WorkerLog, env: Mapping[str, str], narrator: Narrator) -> None:
        """Prepare to run the worker in `env`, which must have the same `TMUX_TMPDIR` as the worker's daemon."""
        self._env = env
        self._narrator = narrator
        self._socket = f"fleettrio-{secrets.token_hex(4)}"
        self._log = log
        self._pids: tuple[int, ...] = ()
        self.target = ""
        """The argument for `fleettrio attach --pane`."""

    def start(self) -> None:
        """Start the tmux server and wait until the worker accepts input."""
        size = ["-x", "100", "-y", "30"]
        fields = "#{pid} #{pane_pid} #{pane_id}"
        output = self._tmux("new-session", "-d", *size, "-P", "-F", fields, *self._log.command)
        server, program, pane = output.split()
        self._pids = (int(program), int(server))
        self.target = f"{self._socket}:{pane}"
        self._narrator.until("the worker to start in its pane", lambda: self._log.events("begun"), 90.0)

    def _tmux(self, *command: str) -> str:
        try:
            result = subprocess.run(
                ["tmux", "-u", "-L", self._socket, "-f", "/dev/null", *command],
                env=self._env,
                capture_output=True,
                text=True,
                timeout=_TMUX_TIMEOUT_S,
                check=False,
            )
        except FileNotFoundError as error:
            raise FleetTrioError("tmux is not installed on this machine", hint="apt-get install tmux") from error
        if result.returncode != 0:
            raise FleetTrioError(f"tmux {command[0]}: {result.stderr.strip()}")
        return result.stdout.strip()

    def screen(self) -> str:
        return self._tmux("capture-pane", "-p", "-t", self.target.partition(":")[2])

    def close(self) -> None:
        """Stop the worker and the tmux server by pid, if they were started."""
        self._log.release()
        pids, self._pids = self._pids, ()
        for pid in pids:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGTERM)
        try:
            self._narrator.until("the worker to exit", lambda: not any(map(is_running, pids)), _EXIT_TIMEOUT_S)
        except WaitTimeout:
            for pid in pids:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
