"""A fleet whose daemons and commands run in the test's own process, on the model of the broker.

The daemons are the real ones, with their stores and sockets. They share a thread, the counters of `COUNTERS` and
`os.environ`. Tests of crashes, signals, caller identity and terminals need the processes of a `Fleet`.
"""

import contextlib
import contextvars
import copy
import io
import os
import signal
import sys
import tempfile
import threading
import time
from unittest import mock

import anyio.from_thread
import pytest
import structlog
import trio
import trio.lowlevel

from fleettrio import __main__ as program
from fleettrio._util.observe import set_up_log
from fleettrio.cli.common.output import set_reader
from fleettrio.config.settings import load_config
from fleettrio.core.model.topology import EXCHANGES, shared_queues
from fleettrio.daemon import app
from fleettrio.daemon import main as daemon
from fleettrio.daemon.broker import amqp
from fleettrio.daemon.socket.auth.callers import lineage
from fleettrio.daemon.socket.auth.processes import read_process
from fleettrio.identity.private_files import make_private_folder
from fleettrio.testing.fleet import Fleet, FleetHost
from fleettrio.testing.hosts import END_S, Outcome
from fleettrio.testing.waiting import BOUND_S
from fleettrio.transports.process import end_command
from tests.support.broker_model.session import SETTINGS, MemoryBroker
from tests.support.store_template import copied_stores

_HOST = contextvars.ContextVar("the host whose daemon runs this task")
PIPE_BYTES = 16_384
"""What a pipe holds on every system."""
PROCESS_COMMANDS = ("up", "down", "restart", "uninstall")
"""The commands that start or signal a daemon's process, which here is the test's."""


class _Logs(io.TextIOBase):
    """Writes each line to the log of the host that it comes from."""

    def write(self, text):
        if host := _HOST.get(None):
            with open(host.paths.log_file, "a", encoding="utf-8") as file:
                file.write(text)
        return len(text)


def _open_lanes(settings, epoch):
    return _HOST.get().fleet.memory_broker.open_lanes(settings, epoch)


async def _stop_on_request(stopping, *_):
    await _HOST.get().stop_requested.wait()
    stopping.set()


@contextlib.contextmanager
def shared_process():
    """Replace the parts of the daemon that need a process of its own or RabbitMQ. `InProcessFleet` needs this."""
    set_up_log(_Logs())
    # Nearly every connection comes from this process, whose ancestors need to be read only once.
    ancestors = {process.pid: process for process in lineage(os.getpid(), read_process)}
    with (
        copied_stores(),
        mock.patch.object(app, "read_process", lambda pid: ancestors.get(pid) or read_process(pid)),
        mock.patch.multiple(
            daemon,
            _run_signals=_stop_on_request,
            _tune_memory=mock.Mock(),
            _collect_garbage=mock.AsyncMock(),
        ),
        mock.patch.multiple(
            amqp,
            open_adapter=contextlib.nullcontext,
            open_lanes=_open_lanes,
        ),
    ):
        yield
    structlog.reset_defaults()


class InProcessHost(FleetHost):
    """A host of an `InProcessFleet`. Only `popen` starts a process."""

    _task = None

    @property
    def is_up(self):
        return self._task is not None and not self._task.done()

    @property
    def pid(self):
        raise AssertionError("this daemon has no process of its own; the test belongs in tests/e2e")

    @property
    def is_frozen(self):
        return False

    def begin(self, env=None):
        assert not self.is_up, f"the daemon on {self.name} is already running"
        assert daemon._run_signals is _stop_on_request, "this fleet needs `shared_process`, as in tests/api"
        make_private_folder(self.paths.state_dir)
        self.stop_requested = trio.Event()
        self._scope = trio.CancelScope()
        self._task = self.fleet.portal.start_task_soon(self._run, self.env | (env or {}))

    async def _run(self, env):
        _HOST.set(self)
        with self._scope:
            await daemon.run_daemon(load_config(env), env)

    def stop(self):
        if self._task is not None:
            self._end(self.stop_requested.set)

    def kill(self):
        """Cancel the daemon, as a second signal does. Unlike a crash, this closes the store."""
        if self._task is not None:
            self._end(self._scope.cancel)

    def _end(self, request):
        task, self._task = self._task, None
        self.fleet.portal.call(request)
        task.result(END_S)

    def last_words(self):
        if self._task is not None and self._task.done():
            self._task.result()
        return super().last_words()

    def popen(self, *arguments, **options):
        assert set(arguments[:1]).isdisjoint(PROCESS_COMMANDS), "use `up` and `stop`, or a test in tests/e2e"
        return super().popen(*arguments, **options)

    def cli(self, *arguments, token=None, given=b"", env=None, cwd=None, limit_s=2 * BOUND_S):
        # The streams and the environment are global, so one thread may use them. A caller without a token is
        # identified by its process.
        needs_process = token == "" or set(arguments[:1]) & {*PROCESS_COMMANDS, "mcp", "hook"}
        if needs_process or len(given) > PIPE_BYTES or threading.current_thread() is not threading.main_thread():
            return super().cli(*arguments, token=token, given=given, env=env, cwd=cwd, limit_s=limit_s)
        command = f"{self.name}$ fleettrio {' '.join(arguments)}"
        variables = {**self.env, "FLEETTRIO_TOKEN": token or self.operator_token, **(env or {})}
        started = time.monotonic()
        code, out, err = run_in_process(arguments, variables, given=given, cwd=cwd, limit_s=limit_s)
        return Outcome(command, code, out, err.decode("utf-8", "replace").strip(), time.monotonic() - started)


def run_in_process(arguments, env, *, given=b"", cwd=None, limit_s=2 * BOUND_S):
    """Run a command in the main thread, with at most `PIPE_BYTES` of input. Return its exit code and both outputs."""
    with _environment(env), contextlib.chdir(cwd or "."), _time_limit(" ".join(["fleettrio", *arguments]), limit_s):
        return _run_command(arguments, given)


@contextlib.contextmanager
def _environment(variables):
    """Replace `os.environ` instead of changing it, because a daemon may be iterating over it."""
    encoded = {os.fsencode(name): os.fsencode(value) for name, value in variables.items()}
    environ = copy.copy(os.environ)  # noqa: PLW1507 - its data is replaced
    environb = copy.copy(os.environb)
    environ._data = environb._data = encoded
    with mock.patch.multiple(os, environ=environ, environb=environb), mock.patch("posix.environ", encoded):
        yield


@contextlib.contextmanager
def _time_limit(command, limit_s):
    """Fail a command that hangs, and restore the signal handlers, which commands may replace."""
    handlers = {number: signal.getsignal(number) for number in (signal.SIGALRM, signal.SIGINT, signal.SIGTERM)}
    signal.signal(signal.SIGALRM, lambda *_: pytest.fail(f"{command}: timed out after {limit_s:g} s"))
    signal.setitimer(signal.ITIMER_REAL, limit_s)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        for number, handler in handlers.items():
            signal.signal(number, handler)


def _run_command(arguments, given):
    """Run the program's entry point, and return its exit code, output and error output."""
    with contextlib.ExitStack() as stack:
        reading, writing = os.pipe()
        os.write(writing, given)
        os.close(writing)
        stdin = stack.enter_context(open(reading, encoding="utf-8", errors="surrogateescape", newline="\n"))
        stdout = stack.enter_context(tempfile.TemporaryFile("w+", encoding="utf-8"))
        stderr = stack.enter_context(tempfile.TemporaryFile("w+", encoding="utf-8"))
        argv = ["fleettrio", *arguments]
        stack.enter_context(mock.patch.multiple(sys, argv=argv, stdin=stdin, stdout=stdout, stderr=stderr))
        stack.enter_context(mock.patch.object(os, "_exit", sys.exit))
        stack.callback(set_reader, is_operator=True)
        code = 0
        try:
            program.main()
        except SystemExit as stop:
            code = stop.code or 0
        stdout.seek(0)
        stderr.seek(0)
        return code, stdout.buffer.read(), stderr.buffer.read()


class InProcessFleet(Fleet):
    """A `Fleet` without processes. `portal.call` runs a function in the thread of the daemons and `memory_broker`."""

    host_type = InProcessHost

    def __init__(self, *names, standalone=False, **options):
        super().__init__(None, *names, **options)
        self._is_standalone = standalone
        self._stack = contextlib.ExitStack()

    def uri(self, port=0):
        return f"amqp://127.0.0.1:1/{self.vhost}"

    def _prepare_broker(self):
        self.portal = self._stack.enter_context(anyio.from_thread.start_blocking_portal("trio"))
        if self._is_standalone:
            super()._prepare_broker()
            return
        timers, self.memory_broker = self.portal.start_task(_run_broker)
        self._stack.callback(timers.cancel)
        self.logins = {name: (name, "unused-password") for name in self.hosts}
        for host in self:
            self._configure(host)

    def close(self):
        """Also end the commands of agents. They outlive their daemon, and each keeps a thread in this process."""
        with self._stack:
            for host in self:
                host.kill()
                for file in host.paths.state_dir.glob("output/*.pid"):
                    self.portal.call(end_command, file)
            super().close()


async def _run_broker(task_status):
    broker = MemoryBroker()
    async with broker.open(SETTINGS, 1) as session:
        await session.declare(EXCHANGES, *shared_queues())
    task_status.started(broker)
    await broker.run_timers()
