"""A private tmux server that runs fake agents in its panes.

The server has its own socket in a temporary directory and reads no configuration file.
"""

import dataclasses
import json
import os
import secrets
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Self

import trio

import fleettrio

__all__ = ("StandIn", "TmuxRoom", "composer", "harness", "until")

BOUND_S = 90.0
"""A generous timeout that detects hangs without failing on a busy machine."""
SOURCE = str(Path(fleettrio.__file__).resolve().parent.parent)


async def until[T](what: str, find: Callable[[], T]) -> T:
    """Poll `find` and return its first truthy result.

    Raises `AssertionError`, naming the condition `what`, after `BOUND_S` seconds.
    """
    with trio.move_on_after(BOUND_S):
        while True:
            if found := find():
                return found
            await trio.sleep(0.01)
    raise AssertionError(f"timed out after {BOUND_S:.0f} s waiting for: {what}")


def composer(log: Path, *options: str, program: str = "composer") -> list[str]:
    """Return the command line of the fake agent `program`, logging its events to `log`."""
    argv = ["env", f"PYTHONPATH={SOURCE}", sys.executable, "-m", f"fleettrio.testing.agents.{program}"]
    return [*argv, "--log", str(log), *options]


def harness(name: str, log: Path, *options: str) -> list[str]:
    """Return the command line of a fake harness with hooks. `name` is `claude` or `codex`."""
    argv = ["env", f"PYTHONPATH={SOURCE}", sys.executable, "-m", "fleettrio.testing.agents.harness", name]
    return [*argv, "--log", str(log), *options]


@dataclasses.dataclass(frozen=True, slots=True)
class StandIn:
    """A handle to a fake agent in a tmux pane."""

    pane: str
    target: str
    log: Path

    def events(self, name: str = "") -> list[dict[str, Any]]:
        """Return the events logged so far, optionally only those called `name`."""
        lines = self.log.read_bytes().split(b"\n")[:-1] if self.log.exists() else []
        events = [json.loads(line) for line in lines]
        return [event for event in events if name in ("", event["event"])]

    def turns(self) -> list[str]:
        """Return the exact text of each turn."""
        return [event["text"] for event in self.events("turn")]

    def raw(self) -> bytes:
        """Return every byte that the agent has read from its terminal."""
        file = self.log.with_name(f"{self.log.name}.raw")
        return file.read_bytes() if file.exists() else b""

    def open_dialog(self) -> None:
        os.kill(self.pid, signal.SIGUSR1)

    def finish(self) -> None:
        """End the agent's turn or close its dialog."""
        os.kill(self.pid, signal.SIGUSR2)

    def use_tool(self) -> None:
        """Fire the PreToolUse and PostToolUse hooks. Only fake harnesses support this."""
        os.kill(self.pid, signal.SIGVTALRM)

    @property
    def pid(self) -> int:
        pid: int = self.events("begun")[0]["pid"]
        return pid


class TmuxRoom:
    """A context manager that starts a private tmux server and kills it on exit."""

    def __init__(self) -> None:
        self.socket = f"fleettrio-{secrets.token_hex(4)}"
        # Keep the path short: socket paths under it must fit in 100 bytes.
        self.folder = Path(tempfile.mkdtemp(prefix="ft-"))
        self.env = {"TMUX_TMPDIR": str(self.folder)}

    def __enter__(self) -> Self:
        self.tmux("new-session", "-d", "-x", "110", "-y", "40", "cat")
        self.tmux("set-option", "-g", "remain-on-exit", "on")
        return self

    def __exit__(self, *_: object) -> None:
        self.tmux("kill-server", check=False)
        shutil.rmtree(self.folder, ignore_errors=True)

    def tmux(self, *command: str, check: bool = True) -> str:
        """Run a tmux command on this server and return its output."""
        inherited = {key: value for key, value in os.environ.items() if key not in ("TMUX", "TMUX_PANE")}
        result = subprocess.run(
            ["tmux", "-u", "-L", self.socket, "-f", "/dev/null", *command],
            env={**inherited, **self.env},
            capture_output=True,
            text=True,
            check=check,
            timeout=BOUND_S,
        )
        return result.stdout.strip()

    def run(self, argv: Sequence[str], cwd: Path | None = None) -> str:
        """Start a program in a new pane of 110 columns by 40 rows, and return the pane id."""
        cwd_option = ("-c", str(cwd)) if cwd else ()
        return self.tmux("new-window", "-d", "-P", "-F", "#{pane_id}", *cwd_option, shlex.join(argv))

    def place(self, *options: str, program: str = "composer") -> StandIn:
        """Start the fake agent `program` without waiting for it to draw its screen."""
        log = self.folder / f"{secrets.token_hex(4)}.jsonl"
        pane = self.run(composer(log, *options, program=program))
        return StandIn(pane, f"{self.socket}:{pane}", log)

    async def start(self, *options: str, program: str = "composer") -> StandIn:
        """Start the fake agent `program` and wait for it to draw its screen."""
        agent = self.place(*options, program=program)
        pane = agent.pane
        await until("the fake agent is on the screen", lambda: "stand-in agent" in self.screen(pane))
        return agent

    async def start_harness(self, name: str, *options: str, home: Path, **env: str) -> StandIn:
        """Start the fake harness `name`, with its files under `home`, and wait for it to draw its screen."""
        log = self.folder / f"{secrets.token_hex(4)}.jsonl"
        assignments = [f"{key}={value}" for key, value in {"HOME": str(home), **env}.items()]
        pane = self.run(["env", *assignments, *harness(name, log, *options)])
        await until("the fake agent is on the screen", lambda: "stand-in agent" in self.screen(pane))
        return StandIn(pane, f"{self.socket}:{pane}", log)

    def screen(self, pane: str) -> str:
        return self.tmux("capture-pane", "-p", "-t", pane)

    def fact(self, pane: str, name: str) -> str:
        """Return a tmux format variable of a pane, such as `pane_dead` or `pane_in_mode`."""
        return self.tmux("display-message", "-p", "-t", pane, f"#{{{name}}}")
