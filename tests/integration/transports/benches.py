"""Fake agents for running the transport contract against the process, HTTP and stream transports."""

import contextlib
import os
import secrets
import shlex
import signal
import sys
import tempfile
from pathlib import Path

from fleettrio.testing.agents.room import SOURCE, StandIn, until
from fleettrio.testing.bench import Situation
from fleettrio.testing.opencode_server import OpencodeServer
from fleettrio.transports.base import DeliveryOutcome, Reserved, Text
from fleettrio.transports.http import HttpTransport
from fleettrio.transports.process import ProcessTransport
from fleettrio.transports.stream import StreamTransport
from fleettrio.transports.text.stream_dialects import LINES, STREAM_JSON


class CommandAgent:
    """A command that saves each message to its own file and keeps running while the file `busy` exists."""

    def __init__(self, folder: Path, situation: Situation) -> None:
        self.folder, self.situation = folder, situation
        self.busy, self._transport = folder / "busy", self._make_transport()

    def _make_transport(self) -> ProcessTransport:
        folder = shlex.quote(str(self.folder))
        keep = f"cat >{folder}/new.$$ && n=$(ls {folder} | grep -c turn); mv {folder}/new.$$ {folder}/turn-$n"
        wait = f"while [ -e {folder}/busy ]; do sleep 0.01; done"
        script = "exec tail -f /dev/null" if self.situation is Situation.DEAF else f"{keep}; {wait}"
        bound_s = 0.3 if self.situation is Situation.DEAF else 30.0
        return ProcessTransport(["sh", "-c", script], cwd=str(self.folder), read_bound_s=bound_s)

    def open(self) -> ProcessTransport:
        """Return the agent's single transport instance, since only that instance tracks the running command."""
        return self._transport

    def turns(self) -> list[str]:
        return [file.read_text() for file in sorted(self.folder.glob("turn-*"))]

    def trace(self) -> object:
        return [turn for turn in self.turns() if turn]

    async def become(self, situation: Situation) -> None:
        assert situation is Situation.WORKING
        self.busy.touch()
        with tempfile.TemporaryFile() as nothing:
            self._transport._start(nothing, Text("", "", "busy", ""))
        await until("the command runs", lambda: self.turns() == [""])

    def end(self) -> None:
        self.busy.unlink(missing_ok=True)
        child = self._transport._running
        if child is not None and child.poll() is None:
            with contextlib.suppress(ProcessLookupError):  # the watcher thread reaped it first
                os.killpg(child.pid, signal.SIGKILL)
            child.wait()


class ProcessBench:
    """Agents that run a command per message. They have no composer or dialog, and no process to be replaced."""

    starts = frozenset({Situation.IDLE, Situation.DEAF})
    becomes = frozenset({Situation.WORKING})

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self.agents: list[CommandAgent] = []

    async def start(self, situation: Situation) -> CommandAgent:
        folder = self._folder / secrets.token_hex(4)
        folder.mkdir()
        self.agents.append(CommandAgent(folder, situation))
        return self.agents[-1]


class SessionAgent:
    """A session of the fake opencode server."""

    def __init__(self, server: OpencodeServer, situation: Situation) -> None:
        self.server = server
        self._turn_s = 0.3 if situation is not Situation.IDLE else 30.0

    def open(self) -> HttpTransport:
        return HttpTransport(f"{self.server.url}/session/ses_1", turn_s=self._turn_s)

    def turns(self) -> list[str]:
        return list(self.server.turns)

    def trace(self) -> object:
        return list(self.server.turns), list(self.server.queue)

    async def become(self, situation: Situation) -> None:
        match situation:
            case Situation.WORKING:
                self.server.hold, self.server.busy = True, {"ses_1": False}
            case Situation.DIALOG:
                self.server.asking = ["ses_1"]
            case Situation.DEAD:
                self.server.close()
            case Situation.REPLACED:
                self.server.sessions = {"ses_2"}
            case _:
                raise ValueError(f"a session cannot become {situation}")


class HttpBench:
    """Agents in opencode sessions. Drafts do not apply, because nothing is typed."""

    starts = frozenset({Situation.IDLE, Situation.WORKING, Situation.DIALOG, Situation.DEAF})
    becomes = frozenset({Situation.WORKING, Situation.DIALOG, Situation.DEAD, Situation.REPLACED})

    def __init__(self) -> None:
        self.servers: list[OpencodeServer] = []

    async def start(self, situation: Situation) -> SessionAgent:
        server = OpencodeServer("ses_1", deaf=situation is Situation.DEAF)
        self.servers.append(server.__enter__())
        agent = SessionAgent(server, situation)
        if situation in self.becomes:
            await agent.become(situation)
        return agent


class StreamAgent:
    """A long-running fake agent with its own directory."""

    def __init__(self, folder: Path, situation: Situation) -> None:
        self._folder, self._log = folder, folder / "log.jsonl"
        options = {Situation.DEAF: ["--deaf"], Situation.WORKING: ["--hold"]}.get(situation, [])
        self._argv = [sys.executable, "-m", "fleettrio.testing.agents.talker", "--log", str(self._log), *options]
        self._dialect = STREAM_JSON if situation is Situation.DEAF else LINES
        self._turn_s = 0.4 if situation is Situation.DEAF else 30.0

    def open(self) -> StreamTransport:
        return CommittingStream(
            self._argv,
            env={"PATH": os.environ["PATH"], "PYTHONPATH": SOURCE},
            cwd=str(self._folder),
            folder=self._folder / "stream",
            dialect=self._dialect,
            turn_s=self._turn_s,
        )

    def turns(self) -> list[str]:
        return [turn for turn in StandIn("", "", self._log).turns() if turn != "begin"]

    def trace(self) -> object:
        return self.turns()

    async def become(self, situation: Situation) -> None:
        transport = self.open()
        match situation:
            case Situation.DEAD:
                os.kill(self._pid(), signal.SIGKILL)
                await until("the process has exited", lambda: not transport._child.is_alive)
            case Situation.REPLACED:
                await transport._child.end()
                transport._child.start()
            case _:
                raise ValueError(f"a stream agent cannot become {situation}")

    async def ready(self) -> None:
        transport = self.open()
        assert isinstance(await transport.reserve("idle"), Reserved)
        await until("the agent has started", lambda: StandIn("", "", self._log).events("begun"))

    async def work(self) -> None:
        """Start a turn that does not end."""
        transport = self.open()
        reserved = await transport.reserve("idle")
        assert isinstance(reserved, Reserved)
        assert (await transport.deliver(reserved, Text("begin", "", "", ""))).outcome is DeliveryOutcome.SUBMITTED

    async def end(self) -> None:
        await self.open().end()

    def _pid(self) -> int:
        pid: int = StandIn("", "", self._log).events("begun")[-1]["pid"]
        return pid


class CommittingStream(StreamTransport):
    """Commits its finished turns at each readiness check, as the daemon does."""

    async def reserve(self, when):
        found = await super().reserve(when)
        self.turns_over()
        self.commit_turns()
        return found


class StreamBench:
    """Long-running stream agents. They have no composer or dialog."""

    starts = frozenset({Situation.IDLE, Situation.WORKING, Situation.DEAF})
    becomes = frozenset({Situation.DEAD, Situation.REPLACED})

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self.agents: list[StreamAgent] = []

    async def start(self, situation: Situation) -> StreamAgent:
        folder = self._folder / secrets.token_hex(4)
        folder.mkdir()
        agent = StreamAgent(folder, situation)
        self.agents.append(agent)
        await agent.ready()
        if situation is Situation.WORKING:
            await agent.work()
        return agent
