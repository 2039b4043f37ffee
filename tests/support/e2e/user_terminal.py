"""An operator's terminals on one host. `claude`, `codex` and `opencode` on PATH are fakes; everything else is real."""

import contextlib
import json
import os
import shlex
import shutil
import signal
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Any, Self

from fleettrio.client.connection import ConnectionLost, DaemonMissing
from fleettrio.schema import AgentView
from fleettrio.testing.agents.headless import VERSIONS
from fleettrio.testing.agents.room import SOURCE, TmuxRoom
from fleettrio.testing.hosts import COMMAND, Host, clean_environment
from fleettrio.testing.waiting import wait_until

FLEETTRIO = shlex.join(COMMAND)
_FAKE_HARNESS = f"""#!/bin/sh
[ "$1" = --version ] && exec echo "KIND VERSION"
export PYTHONPATH={SOURCE}
exec {sys.executable} -m fleettrio.testing.agents.harness KIND --log "$STANDIN_LOGS/$$.jsonl" "$@"
"""
_FAKE_OPENCODE = """#!/bin/sh
[ "$1" = --version ] && exec echo "opencode v2.2.5"
echo "opencode is here"
while read -r line; do
  case $line in quit*) exit "${line#quit }";; esac
done
"""


class Workstation:
    """A context manager for a host with the operator's shells in tmux panes. It does not start the daemon."""

    def __init__(self, room: TmuxRoom) -> None:
        self.room = room
        self.folder = Path(tempfile.mkdtemp(prefix="ft-"))
        self.bin, self.logs, self.home, self.work = (self.folder / name for name in ("bin", "logs", "user", "work"))
        for folder in (self.bin, self.logs, self.home, self.work):
            folder.mkdir()
        for kind, version in VERSIONS.items():
            self.program(kind, _FAKE_HARNESS.replace("KIND", kind).replace("VERSION", version))
        self.program("opencode", _FAKE_OPENCODE)
        # The fake agent runs prompt lines of the form `run COMMAND` in a shell, and ignores all other text.
        self.program("obey", "#!/bin/sh\nsed -n 's/^run //p' | sh 2>&1\n")
        env = {
            **room.env,
            "PATH": f"{self.bin}{os.pathsep}{os.environ['PATH']}",
            "HOME": str(self.home),
            "PYTHONPATH": SOURCE,
            "STANDIN_LOGS": str(self.logs),
            "STANDIN_OPTIONS": f"--on-turn {self.bin}/obey",
            "SHELL": "/bin/sh",
        }
        self.host = Host("alpha", self.folder / "home", {**clean_environment(), **env})

    def program(self, name: str, text: str) -> None:
        (self.bin / name).write_text(text)
        (self.bin / name).chmod(0o755)

    def __enter__(self) -> Self:
        self.host.configure()
        self.host.ok("init", "--new-fleet", "test")
        return self

    def __exit__(self, *_: object) -> None:
        self.host.end_panes()
        self.host.kill()
        with contextlib.suppress(DaemonMissing, ConnectionLost, ProcessLookupError), self.host.client() as client:
            os.kill(client.welcome.pid, signal.SIGKILL)
        shutil.rmtree(self.folder, ignore_errors=True)

    # --- terminals

    def terminal(self) -> str:
        """Open an operator's shell in a new pane and return the pane id."""
        env = {key: value for key, value in self.host.env.items() if key not in ("TMUX", "TMUX_PANE")}
        argv = ["env", *(f"{key}={value}" for key, value in env.items()), "PS1=prompt> ", "sh"]
        pane = self.room.run(argv, cwd=self.work)
        self.wait_screen(pane, "prompt>")
        return pane

    def type(self, pane: str, text: str) -> None:
        self.room.tmux("send-keys", "-t", pane, "-l", text)
        self.room.tmux("send-keys", "-t", pane, "Enter")

    def start(self, pane: str, arguments: str) -> None:
        self.type(pane, f"{FLEETTRIO} {arguments}")

    def wait_screen(self, pane: str, text: str) -> None:
        def shown() -> bool:
            return text in self.room.tmux("capture-pane", "-p", "-J", "-S", "-200", "-t", pane)

        try:
            wait_until(f"{text!r} is on the screen", shown)
        except AssertionError as error:
            raise AssertionError(f"{error}\n{self.room.screen(pane)}") from None

    # --- agents

    def agents(self) -> dict[str, AgentView]:
        """Return this host's agents by name, excluding the operator. The result is empty if no daemon is running."""
        try:
            agents = self.host.status().fleet.agents
        except DaemonMissing, ConnectionLost:
            return {}
        return {agent.name: agent for agent in agents if agent.name != "human"}

    def wait_agent(self, name: str, *statuses: str, where: Callable[[AgentView], bool] = bool) -> AgentView:
        wanted = statuses or ("idle", "working")

        def find() -> AgentView | None:
            agent = self.agents().get(name)
            return agent if agent is not None and agent.status in wanted and where(agent) else None

        return wait_until(f"{name} is {' or '.join(wanted)}", find)

    def wait_up(self, agent: AgentView) -> None:
        """Wait until the agent's program has drawn its screen and accepts input."""
        wait_until(f"{agent.name} has started", lambda: self.events(agent, "begun"))

    def events(self, agent: AgentView, name: str) -> list[dict[str, Any]]:
        """Return the events of type `name` from the fake agent's log."""
        log = self.logs / f"{agent.pid}.jsonl"
        lines = log.read_bytes().split(b"\n")[:-1] if log.exists() else []
        return [event for event in map(json.loads, lines) if event["event"] == name]

    def saw(self, agent: AgentView, text: str) -> list[dict[str, Any]]:
        """Return the turn and context events in which the agent's model saw `text`."""
        return [event for name in ("turn", "context") for event in self.events(agent, name) if text in event["text"]]

    def wait_saw(self, agent: AgentView, text: str) -> None:
        wait_until(f"{agent.name} saw {text!r}", lambda: self.saw(agent, text))

    def kill_daemon(self) -> None:
        """Kill the daemon's whole process group, as a careless restart would."""
        with self.host.client() as client:
            pid = client.welcome.pid
        os.killpg(os.getpgid(pid), signal.SIGKILL)
        wait_until("the daemon has exited", lambda: not self.agents())
