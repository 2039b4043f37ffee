"""A fake daemon that serves canned results on a real socket, and a runner for CLI commands."""

import contextlib
import dataclasses
import io
import os
import pathlib
import pty
import queue
import re
import subprocess
import sys
import termios
import threading
from collections.abc import Callable
from typing import Any

import msgspec
import pytest
import trio

from fleettrio import schema
from fleettrio.cli.main import run
from fleettrio.config.paths import resolve_paths
from fleettrio.daemon.socket.auth.callers import Caller, CallerRules, Process
from fleettrio.daemon.socket.listener import serve
from fleettrio.daemon.socket.service import Connection
from fleettrio.testing.hosts import clean_environment
from tests.support.cli.canned import status

_HOST_ENVIRONMENT = clean_environment()

Answer = Any
"""A result, an exception to raise, a function of the parameters, or a list of these to use one per call."""


class FakeDaemon:
    """Responds from `answers` and records `calls`. Use `hang` as the answer for a call that never returns."""

    def __init__(self, home: pathlib.Path) -> None:
        self.home = home
        self.calls: list[tuple[str, Any]] = []
        self.called: queue.Queue[str] = queue.Queue()
        self.answers: dict[str, Answer] = {
            "hello": self._hello,
            "beside": schema.operator.ActivitySummary(),
            "attention": schema.attention.Attention([]),
            "places": schema.teams.Places([]),
            "status": status(),
            "stranded": schema.keys.StrandedFound([]),
        }
        self._started = threading.Event()
        self._thread = threading.Thread(target=trio.run, args=(self._main,))

    @staticmethod
    def _hello(params: schema.Hello) -> schema.Welcome:
        return schema.Welcome("alpha", params.version, "human", "gid-human", True, "", os.getpid())

    @staticmethod
    async def hang(_params: Any) -> Any:
        await trio.sleep_forever()

    def start(self) -> None:
        self._thread.start()
        assert self._started.wait(60)

    def stop(self) -> None:
        """Stop abruptly, leaving requests in flight unanswered. Several threads may call this."""
        if self._thread.is_alive():
            with contextlib.suppress(trio.RunFinishedError):  # the thread outlives its Trio run
                self._token.run_sync_soon(self._scope.cancel)
            self._thread.join(60)

    def params_of(self, method: str) -> list[Any]:
        return [params for called, params in self.calls if called == method]

    async def _main(self) -> None:
        rules = CallerRules(uid=os.getuid(), human="gid-human", entities=tuple, read=lambda pid: Process(pid, 0, "tty"))
        self._token = trio.lowlevel.current_trio_token()
        methods = {name: self._handler(name) for name in schema.METHODS}
        path = resolve_paths({"FLEETTRIO_HOME": str(self.home)}).socket
        with trio.CancelScope() as self._scope:
            await serve(path, methods, rules, task_status=_Started(self._started))

    def _handler(self, method: str) -> Callable[[Any, Caller, Connection], Any]:
        async def handle(params: Any, _caller: Caller, _connection: Connection) -> Any:
            self.calls.append((method, params))
            self.called.put(method)
            answer = self.answers[method]
            if isinstance(answer, list):
                answer = answer.pop(0)
            if callable(answer):
                answer = answer(params)
            if isinstance(answer, Exception):
                raise answer
            return await answer if hasattr(answer, "__await__") else answer

        return handle


class _Started(trio.TaskStatus[None]):
    """Signals a waiting thread, instead of a nursery, once the socket is listening."""

    def __init__(self, event: threading.Event) -> None:
        self._event = event

    def started(self, value: object = None) -> None:
        self._event.set()


@dataclasses.dataclass
class CliResult:
    """The exit code and output of a finished command."""

    code: int
    out: bytes
    err: str

    @property
    def text(self) -> str:
        return self.out.decode()

    def decoded(self, kind: type[Any]) -> Any:
        """Decode standard output as a single JSON document."""
        return msgspec.json.decode(self.out, type=kind)


class Cli:
    """Runs commands in this process, with captured standard streams that are not terminals."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, home: pathlib.Path) -> None:
        self._monkeypatch = monkeypatch
        self.home = home

    def __call__(self, *args: str, stdin: bytes = b"") -> CliResult:
        out = io.TextIOWrapper(io.BytesIO(), encoding="utf-8", write_through=True)
        err = io.TextIOWrapper(io.BytesIO(), encoding="utf-8", write_through=True)
        with self._monkeypatch.context() as patched:
            patched.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(stdin), encoding="utf-8"))
            patched.setattr(sys, "stdout", out)
            patched.setattr(sys, "stderr", err)
            code = run(list(args))
        return CliResult(code, _written(out), _written(err).decode())

    def start(self, *args: str, **options: Any) -> subprocess.Popen[bytes]:
        """Start the command as a subprocess."""
        pipes: dict[str, Any] = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        # With a test host's settings for Python, the process can be forked.
        env = os.environ | {name: _HOST_ENVIRONMENT[name] for name in ("PYTHONPATH", "PYTHONUTF8")}
        return subprocess.Popen([sys.executable, "-m", "fleettrio", *args], **(pipes | {"env": env} | options))

    def on_terminal(self, *args: str, columns: int = 80) -> list[str]:
        """Run the command on a pseudo-terminal of the given width and return its unstyled output lines."""
        controller, terminal = pty.openpty()
        termios.tcsetwinsize(terminal, (50, columns))
        with self.start(*args, stdout=terminal) as process:
            os.close(terminal)
            output = b""
            with contextlib.suppress(OSError):  # raised once the last writer closes the terminal
                while chunk := os.read(controller, 10_000):
                    output += chunk
            process.wait(90)
        os.close(controller)
        return re.sub(r"\x1b\[[0-9;]*m", "", output.decode()).splitlines()


def _written(stream: io.TextIOWrapper) -> bytes:
    stream.flush()
    buffer = stream.buffer
    assert isinstance(buffer, io.BytesIO)
    return buffer.getvalue()
