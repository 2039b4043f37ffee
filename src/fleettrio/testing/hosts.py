"""Run isolated hosts on this machine, each with its own home directory, keys, broker login and daemon.

A host is observed from outside, through its command line, local socket and log. Its store can be read only while its
daemon is stopped. Processes are stopped by pid. All methods block.
"""

import contextlib
import dataclasses
import json
import os
import shlex
import shutil
import signal
import sqlite3
import subprocess
import sys
import tempfile
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import psutil

import fleettrio
from fleettrio._util.environment import HARNESS_MARKS
from fleettrio._util.processes import suspend
from fleettrio.boundary.kernel import ABI_VARIABLE, missing_boundary
from fleettrio.client.connection import Client, ConnectionLost, DaemonMissing
from fleettrio.config.paths import resolve_paths
from fleettrio.daemon.agents.launch.launcher import server_name
from fleettrio.identity.private_files import make_private_folder, write_private
from fleettrio.schema import AgentView, Empty, Status
from fleettrio.testing.waiting import BOUND_S, HostTrouble, wait_until

__all__ = (
    "COMMAND",
    "END_S",
    "HOOK_PATIENCE",
    "POPEN",
    "Host",
    "Outcome",
    "clean_environment",
    "end_process",
    "unconfined_options",
)

COMMAND = (sys.executable, "-P", "-m", "fleettrio")
POPEN = subprocess.Popen
"""Starts the hosts' daemons and commands. A test suite may substitute a subclass that does so faster."""
END_S = 60.0
HOOK_PATIENCE = "FLEETTRIO_HOOK_ALIVE_S"
"""The environment variable that sets how long hooks wait for the daemon to respond.

Test hosts raise the limit, because they share a machine and a slow daemon must not be mistaken for a hung one.
"""


def unconfined_options() -> list[str]:
    """Return the option without which a run would be refused on this machine, if there is one."""
    return ["--skip-permissions"] if missing_boundary() else []


def clean_environment() -> dict[str, str]:
    """Return the caller's environment without its fleettrio settings, agent identity and tmux variables."""
    source = str(Path(fleettrio.__file__).resolve().parent.parent)
    dropped = {"TMUX", "TMUX_PANE", "CLAUDE_CODE_SESSION_ATTENDED", "CLAUDE_CODE_ENTRYPOINT", *HARNESS_MARKS}
    imitations = ("FLEETTRIO_NO_EXTENSIONS", ABI_VARIABLE)
    kept = {
        name: value
        for name, value in os.environ.items()
        if name not in dropped and (not name.startswith("FLEETTRIO_") or name in imitations)
    }
    path = [source, *filter(None, [kept.get("PYTHONPATH", "")])]
    kept["FLEETTRIO_CLIENTS_TOOLS_WAIT_S"] = "0"  # the fake agents load no MCP tools
    return {**kept, "PYTHONPATH": os.pathsep.join(path), "PYTHONUTF8": "1"}


def end_process(process: subprocess.Popen[bytes], how: signal.Signals = signal.SIGTERM) -> int:
    """Signal a child process and return its exit code. Kill it if it has not exited after `END_S` seconds."""
    if process.poll() is None:
        process.send_signal(how)
    try:
        return process.wait(END_S)
    except subprocess.TimeoutExpired:
        process.kill()
        return process.wait()


@dataclasses.dataclass(frozen=True, slots=True)
class Outcome:
    """The exit code, output and duration of a command."""

    command: str
    code: int
    out: bytes
    err: str
    seconds: float

    @property
    def text(self) -> str:
        return self.out.decode("utf-8", "replace")

    def json(self) -> Any:
        return json.loads(self.out)


class Host:
    """A fleettrio host whose daemon is not started until `begin` or `up`.

    `env` is the environment of every process that runs on the host.
    """

    def __init__(self, name: str, home: Path, env: Mapping[str, str] | None = None) -> None:
        self.name = name
        overrides = {"FLEETTRIO_HOME": str(home), HOOK_PATIENCE: "5"}
        self.env = {**(clean_environment() if env is None else env), **overrides}
        self.paths = resolve_paths(self.env)
        self._daemon: subprocess.Popen[bytes] | None = None

    def configure(self, broker: str = "", user: str = "", password: str = "", more: str = "") -> None:
        """Write the configuration file, appending the TOML in `more`. With a broker, also write a password file."""
        make_private_folder(self.paths.config_dir)
        settings = f'[host]\nid = "{self.name}"\n'
        if broker:
            write_private(self.password_file, f"{password}\n".encode(), replace=True)
            settings += f'[broker]\nuris = ["{broker}"]\nuser = "{user}"\npassword_file = "{self.password_file}"\n'
        write_private(self.paths.config_file, f"{settings}{more}\n".encode(), replace=True)

    @property
    def password_file(self) -> Path:
        return self.paths.config_dir / "broker.password"

    # Command line and socket

    @property
    def operator_token(self) -> str:
        """The token that identifies a caller as this host's operator."""
        return self.paths.token_file.read_text().strip() if self.paths.token_file.exists() else ""

    def popen(
        self, *arguments: str, token: str | None = None, env: Mapping[str, str] | None = None, cwd: Path | None = None
    ) -> Any:
        """Start a `fleettrio` command on this host with its standard streams piped.

        The command runs as the operator if `token` is None, and without a token if it is empty.
        """
        credential = self.operator_token if token is None else token
        token_env = {"FLEETTRIO_TOKEN": credential} if credential else {}
        return POPEN(
            [*COMMAND, *arguments],
            env={**self.env, **token_env, **(env or {})},
            cwd=cwd,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            start_new_session=True,
        )

    def cli(
        self,
        *arguments: str,
        token: str | None = None,
        given: bytes = b"",
        env: Mapping[str, str] | None = None,
        cwd: Path | None = None,
        limit_s: float = 2 * BOUND_S,
    ) -> Outcome:
        """Run a `fleettrio` command on this host, with `given` on standard input, and wait for it to exit."""
        started = time.monotonic()
        process = self.popen(*arguments, token=token, env=env, cwd=cwd)
        try:
            out, err = process.communicate(given, limit_s)
        except subprocess.TimeoutExpired:
            process.kill()
            process.communicate()
            raise HostTrouble(f"{self.name}$ fleettrio {' '.join(arguments)}: timed out after {limit_s:g} s") from None
        except KeyboardInterrupt:  # Ctrl-C does not reach the command's session
            end_process(process, signal.SIGKILL)
            raise
        elapsed = time.monotonic() - started
        command = f"{self.name}$ fleettrio {' '.join(arguments)}"
        return Outcome(command, process.returncode, out, err.decode("utf-8", "replace").strip(), elapsed)

    def ok(self, *arguments: str, token: str | None = None, given: bytes = b"", cwd: Path | None = None) -> Outcome:
        """Run a command like `cli`, but raise `HostTrouble` if its exit code is not 0."""
        result = self.cli(*arguments, token=token, given=given, cwd=cwd)
        if result.code != 0:
            raise HostTrouble(f"{result.command}: exit {result.code}\n{result.text}{result.err}")
        return result

    def client(self, token: str | None = None) -> Client:
        """Connect to the local socket, by default as the operator. The caller must close the client."""
        return Client.connect(self.paths.socket, self.operator_token if token is None else token)

    def status(self) -> Status:
        with self.client() as client:
            status: Status = client.call("status", Empty())
        return status

    def agent(self, address: str) -> AgentView | None:
        """Return this host's view of the agent `name@host`, or None if the agent is unknown."""
        agents = self.status().fleet.agents
        return next((agent for agent in agents if agent.address == address), None)

    def attach_filter(self, name: str, *program: str) -> None:
        """Attach an agent that pipes each framed message through `program` and replies with the output."""
        script = f'{shlex.join(program)} | {shlex.join(COMMAND)} reply "$FLEETTRIO_MSG_ID" -'
        self.ok("attach", "--name", name, "--command", shlex.join(["/bin/sh", "-c", script]))

    # Daemon

    @property
    def pid(self) -> int:
        assert self._daemon is not None, f"the daemon on {self.name} is not running"
        return self._daemon.pid

    @property
    def is_up(self) -> bool:
        return self._daemon is not None and self._daemon.poll() is None

    @property
    def is_frozen(self) -> bool:
        return self.is_up and psutil.Process(self.pid).status() == psutil.STATUS_STOPPED

    def begin(self, env: Mapping[str, str] | None = None) -> None:
        """Start the daemon with `env` added, and do not wait."""
        assert not self.is_up, f"the daemon on {self.name} is already running"
        make_private_folder(self.paths.state_dir)
        with open(self.paths.log_file, "ab") as log:
            # Use a new session without a terminal, as a service manager would.
            self._daemon = POPEN(
                [*COMMAND, "up", "--foreground"],
                env={**self.env, **(env or {})},
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def up(
        self, env: Mapping[str, str] | None = None, *, broker: tuple[str, ...] = ("standalone", "connected")
    ) -> None:
        """Start the daemon and wait until its broker connection is in one of the states in `broker`."""
        self.begin(env)
        self.wait_broker(*broker)

    def wait_broker(self, *states: str, limit_s: float = BOUND_S) -> None:
        """Wait until the link to the broker is in one of these states."""
        wait_until(f"{self.name} is {' or '.join(states)}", lambda: self.broker_state() in states, limit_s)

    def broker_state(self) -> str:
        """Return the state of the broker connection, or an empty string while the daemon is starting.

        Raises `HostTrouble` if the daemon has exited.
        """
        if not self.is_up:
            raise HostTrouble(f"the daemon on {self.name} exited:\n{self.last_words()}")
        try:
            return self.status().broker
        except DaemonMissing, ConnectionLost:
            return ""

    def kill(self) -> None:
        """Simulate a crash by sending SIGKILL to the daemon."""
        daemon, self._daemon = self._daemon, None
        if daemon is not None:
            end_process(daemon, signal.SIGKILL)

    def stop(self) -> None:
        """Shut the daemon down cleanly, if it is running. Raises `HostTrouble` if it exits with an error."""
        daemon, self._daemon = self._daemon, None
        if daemon is not None and (code := end_process(daemon)) > 0:
            raise HostTrouble(f"the daemon on {self.name} exited with code {code}:\n{self.last_words()}")

    def end_panes(self) -> None:
        """Kill the tmux server of the agents that this host spawned, which outlive its daemon."""
        if shutil.which("tmux"):
            command = ["tmux", "-L", server_name(self.paths), "kill-server"]
            subprocess.run(command, env=self.env, capture_output=True, check=False, timeout=END_S)

    def wait_end(self) -> int:
        """Wait for the daemon to exit by itself and return its exit code."""
        assert self._daemon is not None
        daemon = self._daemon
        try:
            code = daemon.wait(BOUND_S)
        except subprocess.TimeoutExpired:
            raise HostTrouble(
                f"the daemon on {self.name} did not exit within {BOUND_S:g} s\n{self.last_words()}"
            ) from None
        self._daemon = None
        return code

    def freeze(self) -> None:
        """Suspend the daemon and wait until it has stopped. `thaw` resumes it."""
        suspend(self.pid)

    def thaw(self) -> None:
        os.kill(self.pid, signal.SIGCONT)

    @property
    def log(self) -> str:
        """The log output of all runs of the daemon."""
        return self.paths.log_file.read_text("utf-8", "replace") if self.paths.log_file.exists() else ""

    def last_words(self) -> str:
        """Return the last 15 lines of the log."""
        return "\n".join(self.log.splitlines()[-15:])

    def rows(self, query: str, values: Sequence[object] = ()) -> list[dict[str, Any]]:
        """Run an SQL query against the store. The daemon must be stopped."""
        assert not self.is_up, "stop the daemon before reading its store"
        with tempfile.TemporaryDirectory(prefix="ft-") as folder:
            # Query a copy, because opening the original would checkpoint a write-ahead log left by a crash.
            for file in self.paths.store.parent.glob(f"{self.paths.store.name}*"):
                shutil.copy(file, folder)
            with contextlib.closing(sqlite3.connect(Path(folder) / self.paths.store.name)) as connection:
                connection.row_factory = sqlite3.Row
                return [dict(row) for row in connection.execute(query, values)]
