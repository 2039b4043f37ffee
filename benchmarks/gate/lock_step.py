"""Two real daemons, their clients and a broker that take turns, on a clock that only the caller moves.

While the daemons run, nothing else does. Each therefore finds the same input at each step, forms the same batches and
fires the same timers in every run.
"""

import collections
import contextlib
import json
import pathlib
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping
from typing import Any

import msgspec

from benchmarks.gate import ROOT, stepped_daemon
from benchmarks.gate.amqp_server import AmqpServer
from benchmarks.gate.cachegrind import REPEATABLE, Cachegrind, CountingFailed
from benchmarks.gate.stepped_daemon import PROBE, SNAPSHOT
from benchmarks.gate.streams import Stream
from fleettrio.identity.private_files import make_private_folder
from fleettrio.schema import Hello
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import Host

_STEP_LIMIT_S = 600.0
_WAIT_LIMIT_MS = 10_000

_UPKEEP_ON_REQUEST = {"FLEETTRIO_TIMERS_RESTORE_S": "86400"}
"""Restoring the topology is a workload of its own, and must not fall within another."""


class _Hosts(Fleet):
    """The configuration and keys of two hosts, whose daemons are started separately."""

    def __init__(self, folder: pathlib.Path, env: Mapping[str, str]) -> None:
        super().__init__(None, "alpha", "beta", env={**REPEATABLE, **_UPKEEP_ON_REQUEST, **env}, folder=folder)
        for host in self.hosts.values():
            host.configure("amqp://127.0.0.1/", host.name, "unused")  # `stepped_daemon` replaces the address
        self._join()


class _Daemon:
    """A `stepped_daemon` process, under Valgrind if `counter` is given."""

    def __init__(self, host: Host, broker: pathlib.Path, began: int, counter: Cachegrind | None) -> None:
        self._host, self._counter = host, counter
        self._control, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        self._control.settimeout(_STEP_LIMIT_S)
        make_private_folder(host.paths.state_dir)
        command = [*(counter.command if counter else ()), sys.executable, "-m", stepped_daemon.__name__]
        command += [str(theirs.fileno()), str(broker), str(began), "plain" if counter else "trace"]
        with theirs, open(host.paths.log_file, "ab") as log:
            self._process = subprocess.Popen(
                command,
                cwd=ROOT,
                env=host.env,
                stdout=log,
                stderr=log,
                pass_fds=[theirs.fileno()],
                start_new_session=True,
            )

    def tell(self, command: bytes) -> None:
        with contextlib.suppress(ConnectionError):  # `answer` reports it
            self._control.send(command)

    def answer(self) -> bytes:
        with contextlib.suppress(OSError):
            if answer := self._control.recv(4096):
                return answer
        raise CountingFailed(f"the daemon on {self._host.name} exited or hung:\n{self._host.last_words()}")

    def totals(self) -> dict[str, int]:
        self.tell(PROBE)
        store: dict[str, int] = json.loads(self.answer())
        if self._counter is None:
            return store
        self.tell(SNAPSHOT)
        instructions = self._counter.instructions(int(self.answer()))
        fsyncs = self._counter.fsyncs(self._process.pid)
        return {"instructions": instructions, "fsyncs": fsyncs}

    def close(self) -> None:
        self._process.kill()
        self._process.wait()
        self._control.close()


class Caller:
    """A client of a daemon's socket. Requests are written at the next step."""

    def __init__(self, host: Host, wait: Callable[[str, Callable[[], bool]], None]) -> None:
        connection = socket.socket(socket.AF_UNIX)
        connection.connect(str(host.paths.socket))
        self.stream, self._wait = Stream(connection), wait
        self._methods: list[str] = []
        self._responses: dict[int, Any] = {}

    def begin(self, method: str, params: msgspec.Struct) -> int:
        """Queue a request and return its id."""
        request = {"jsonrpc": "2.0", "id": len(self._methods), "method": method, "params": params}
        self.stream.outgoing += msgspec.json.encode(request) + b"\n"
        self._methods.append(method)
        return len(self._methods) - 1

    def result(self, request: int) -> Any:
        """Step until a request is answered, and return its result as JSON values. Raises `CountingFailed`."""
        self._wait(f"the response to {self._methods[request]}", lambda: request in self._responses)
        response = self._responses.pop(request)
        if "error" in response:
            raise CountingFailed(f"{self._methods[request]} failed: {response['error']['message']}")
        return response["result"]

    def call(self, method: str, params: msgspec.Struct) -> Any:
        return self.result(self.begin(method, params))

    def step(self) -> bool:
        """Write the queued requests and read the responses. Return whether any bytes moved."""
        moved = self.stream.send() + self.stream.receive()
        *lines, self.stream.incoming = self.stream.incoming.split(b"\n")
        self._responses |= {response["id"]: response for response in map(json.loads, lines)}
        return bool(moved)


class LockStep:
    """The running hosts `alpha` and `beta`. Create one with `open_lock_step`."""

    def __init__(self, fleet: Fleet, broker: AmqpServer, daemons: list[_Daemon]) -> None:
        self._fleet, self._broker, self._daemons = fleet, broker, daemons
        self._now_ms = 0
        self._callers: list[Caller] = []

    def connect(self, host: str, token: str = "") -> Caller:
        """Connect to a host, by default as its operator."""
        self._callers.append(caller := Caller(self._fleet[host], self.wait))
        caller.call("hello", Hello(token or self._fleet[host].operator_token, "bench"))
        return caller

    def disconnect(self, caller: Caller) -> None:
        self._callers.remove(caller)
        caller.stream.close()
        self._run_daemons()

    def settle(self) -> None:
        """Take turns until nothing more happens at the current time."""
        while any([self._broker.step(), *(caller.step() for caller in self._callers)]):
            self._run_daemons()

    def sleep(self, milliseconds: int) -> None:
        """Move the clock in one jump, and handle the timers that are then due."""
        self.settle()
        self._now_ms += milliseconds
        self._run_daemons()
        self.settle()

    def wait(self, what: str, is_done: Callable[[], bool]) -> None:
        """Take turns until `is_done`, moving the clock only if necessary. Raises `CountingFailed`."""
        began = self._now_ms
        self.settle()
        while not is_done():
            if self._now_ms - began > _WAIT_LIMIT_MS:
                raise CountingFailed(f"timed out waiting for {what}:\n{self._fleet['alpha'].last_words()}")
            self.sleep(1 + (self._now_ms - began) // 4)

    def totals(self) -> collections.Counter[str]:
        """Return the counts of both hosts since they started."""
        totals = collections.Counter(publishes=self._broker.publishes, published=self._broker.received)
        for daemon in self._daemons:
            totals.update(daemon.totals())
        return totals

    def _run_daemons(self) -> None:
        for daemon in self._daemons:
            daemon.tell(b"%d" % self._now_ms)
        for daemon in self._daemons:
            daemon.answer()

    def close(self) -> None:
        for caller in self._callers:
            caller.stream.close()


@contextlib.contextmanager
def open_lock_step(folder: pathlib.Path, env: Mapping[str, str], *, under_valgrind: bool) -> Iterator[LockStep]:
    """Start the hosts with `env` added. Valgrind counts instructions and fsyncs in place of the other counts."""
    with contextlib.ExitStack() as stack:
        folder = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="", dir=folder)))
        counter = Cachegrind(folder) if under_valgrind else None
        broker = stack.enter_context(contextlib.closing(AmqpServer(folder / "amqp")))
        fleet = _Hosts(folder, env)
        began = int(time.time()) + 1
        daemons = [
            stack.enter_context(contextlib.closing(_Daemon(host, folder / "amqp", began, counter)))
            for host in fleet.hosts.values()
        ]
        for daemon in daemons:
            daemon.answer()
        yield stack.enter_context(contextlib.closing(LockStep(fleet, broker, daemons)))
