"""A fake agent for each delivery path. Each logs when it reads a message, which ends a latency measurement."""

import contextlib
import dataclasses
import functools
import json
import pathlib
import secrets
import shlex
import sys
import time
from collections.abc import Callable, Iterator
from typing import Any

from fleettrio.bench.processes import MeasurementFailed, run_process, wait_ready
from fleettrio.integrations.acp.command import ACP
from fleettrio.integrations.harnesses.claude import configuration as claude
from fleettrio.schema import Attach, Attached, Detach
from fleettrio.testing.agents.room import TmuxRoom
from fleettrio.testing.agents.room import harness as harness_command
from fleettrio.testing.hosts import Host
from fleettrio.testing.waiting import wait_until

_POLL_S = 0.0005
_TIMEOUT_S = 30.0


@dataclasses.dataclass(frozen=True, slots=True)
class DeliveryPath:
    """A delivery mechanism and the function that starts its fake agent.

    `goal_ms` bounds the median time from a send until the agent reads it. `reports_idle` is true if the agent reports
    the end of each turn.
    """

    name: str
    start: Callable[[AgentSpec], contextlib.AbstractContextManager[None]]
    goal_ms: float = 50.0
    reports_idle: bool = False


@dataclasses.dataclass(frozen=True, slots=True)
class AgentSpec:
    """Parameters for starting a fake agent."""

    host: Host
    name: str
    log: pathlib.Path
    room: TmuxRoom | None
    options: tuple[str, ...]

    def attach(self, **params: Any) -> Attached:
        """Attach the agent to its host."""
        with self.host.client() as client:
            attached: Attached = client.call("attach", Attach(name=self.name, **params))
        return attached

    def reader(self, mode: str) -> list[str]:
        return [sys.executable, "-P", "-m", "fleettrio.bench.readers", mode, str(self.log), *self.options]


@dataclasses.dataclass(frozen=True, slots=True)
class Agent:
    """A running fake agent, observed through its log file."""

    address: str
    log: pathlib.Path
    host: Host
    reports_idle: bool

    def wait_idle(self) -> None:
        """Wait until the current turn ends, if the agent reports that."""
        if self.reports_idle:
            wait_until(f"{self.address} is idle", self._is_idle)

    def _is_idle(self) -> bool:
        found = self.host.agent(self.address)
        return found is not None and found.status == "idle"

    def turns(self) -> list[float]:
        """Return the wall-clock time at which each message was read."""
        lines = self.log.read_bytes().splitlines() if self.log.exists() else []
        found = [json.loads(line) for line in lines if line.endswith(b"}")]
        return [event["at"] for event in found if event["event"] == "turn"]

    def parent_pid(self) -> int:
        """Return the process that started the agent, which must have read a message."""
        return int(json.loads(self.log.read_bytes().splitlines()[0])["parent"])

    def wait_turn(self, number: int) -> float:
        """Wait for read `number` (from 0) and return its time. Raises `MeasurementFailed` after 30 s."""
        deadline = time.monotonic() + _TIMEOUT_S
        while len(found := self.turns()) <= number:
            if time.monotonic() > deadline:
                raise MeasurementFailed(f"{self.address} did not read its message within {_TIMEOUT_S:g} s")
            time.sleep(_POLL_S)
        if len(found) > number + 1:
            raise MeasurementFailed(f"{self.address} read more messages than were sent")
        return found[number]


@contextlib.contextmanager
def run_agent(
    host: Host, path: DeliveryPath, folder: pathlib.Path, *, room: TmuxRoom | None = None, answers: bool = False
) -> Iterator[Agent]:
    """Run a fake agent that receives through `path` on `host`. Detach and stop it on exit."""
    name = f"{path.name}-{secrets.token_hex(2)}"
    spec = AgentSpec(host, name, folder / f"{name}.jsonl", room, ("--answer",) if answers else ())
    with path.start(spec):
        try:
            yield Agent(f"{name}@{host.name}", spec.log, host, path.reports_idle)
        finally:
            with host.client() as client:
                client.call("detach", Detach(name=name, forget=True))


# --- agent launchers


@contextlib.contextmanager
def _client(spec: AgentSpec, mode: str) -> Iterator[None]:
    token = spec.attach(takes="pull").token
    with run_process(spec.reader(mode), b"", {**spec.host.env, "FLEETTRIO_TOKEN": token}) as process:
        wait_ready(process)
        yield


@contextlib.contextmanager
def _stream(spec: AgentSpec, mode: str = "stream", **params: str) -> Iterator[None]:
    """Attach a long-running process. On exit, wait for the daemon to stop it, or it would outlive the daemon."""
    gid = spec.attach(command=spec.reader(mode), stream=True, **params).gid
    programs = spec.host.paths.state_dir / "streams"
    try:
        yield
    finally:
        if spec.host.is_up:
            wait_until(f"the program of {spec.name} has ended", lambda: not any(programs.glob(f"{gid}-*")))


@contextlib.contextmanager
def _process(spec: AgentSpec) -> Iterator[None]:
    """Attach a shell command that logs the time. A heavier program would add its own start-up time."""
    log_time = f"""printf '{{"event":"turn","at":%s}}\\n' "$(date +%s.%N)" >> {shlex.quote(str(spec.log))}"""
    spec.attach(command=["/bin/sh", "-c", f"cat > /dev/null; {log_time}"])
    yield


@contextlib.contextmanager
def _tmux(spec: AgentSpec) -> Iterator[None]:
    """Run a fake Claude Code without hooks, so that each message is typed with that harness's shipped settings."""
    with _pane(spec, "--work", "0"):
        yield


@contextlib.contextmanager
def _hook(spec: AgentSpec) -> Iterator[None]:
    """Run an idle fake Claude Code with fleettrio's hooks; the waiting hook wakes it for each message."""
    with _pane(spec, "--settings", json.dumps(claude.settings())):
        yield


@contextlib.contextmanager
def _pane(spec: AgentSpec, *options: str) -> Iterator[None]:
    host_env = {name: spec.host.env[name] for name in ("FLEETTRIO_HOME", "PYTHONPATH")}
    home = spec.log.with_suffix("")
    home.mkdir()
    assignments = [f"{name}={value}" for name, value in {**host_env, "HOME": str(home)}.items()]
    assert spec.room is not None
    pane = spec.room.run(["env", *assignments, *harness_command("claude", spec.log, *options)])
    try:
        room = spec.room
        wait_until(f"{spec.name} is on the screen", lambda: "stand-in agent" in room.screen(pane))
        spec.attach(pane=f"{spec.room.socket}:{pane}", harness="claude")
        yield
    finally:
        spec.room.tmux("kill-pane", "-t", pane, check=False)


PATHS = {
    path.name: path
    for path in (
        DeliveryPath("pull", functools.partial(_client, mode="pull")),
        DeliveryPath("mcp", functools.partial(_client, mode="mcp")),
        DeliveryPath("stream", _stream),
        DeliveryPath("acp", functools.partial(_stream, mode="acp", harness=ACP), reports_idle=True),
        DeliveryPath("process", _process),
        DeliveryPath("tmux", _tmux, goal_ms=80.0),
        DeliveryPath("hook", _hook, reports_idle=True),
    )
}
