"""pytest plugin that forks test hosts' daemons and commands from processes that have already imported their modules.

Imports are most of the cost of a start. A process is forked only if it would behave as after an `exec`; `EXEC_TESTS`
and `server_for` decide that. Set FLEETTRIO_TEST_FORK=0 to fork none.
"""

import contextlib
import functools
import inspect
import itertools
import marshal
import os
import re
import socket
import subprocess
import sys
import threading
import time
import weakref
from pathlib import Path

import pytest

from fleettrio.cli import quick
from fleettrio.cli.main import COMMANDS
from fleettrio.testing import hosts
from tests.support import fork_server

EXEC_TESTS = (
    # Start-up, and the costs of a process
    "tests/bench/",
    "tests/demo/",
    "tests/e2e/admin/test_deleted_directory.py",
    "tests/e2e/agents/test_start.py",
    "tests/e2e/files/test_large.py",
    "tests/e2e/hooks/test_start_costs.py",
    "tests/e2e/messages/test_quick_commands.py",
    "tests/faults/test_idle.py",
    # Caller identity and environments, for which the daemon reads the process tree
    "tests/e2e/admin/test_operator.py",
    "tests/e2e/agents/test_callers.py",
    "tests/e2e/agents/test_inheritance.py",
    "tests/e2e/agents/test_sandbox.py",
    "tests/e2e/mcp/test_callers.py",
    "tests/real/",
)
"""Prefixes of the ids of tests that fork nothing, like those marked `timing`."""
EXEC_COMMANDS = ("mcp", "peek", "approve", "deny")
"""The commands whose parent matters to the daemon."""
SET_AFTER_FORK = re.compile(
    "HOME|PATH|TMUX_TMPDIR|PYTEST_CURRENT_TEST|FLEETTRIO_(?!FAILPOINT|MSG_ID|NAME|NO_EXTENSIONS).*"
)
"""The variables in which a fork may differ from its server. No import reads them, and none marks an agent."""
IS_ENABLED = sys.platform == "linux" and os.environ.get("FLEETTRIO_TEST_FORK") != "0"

_COMMAND = list(hosts.COMMAND)
_FIRST_NAMES = {name: names[0] for names in COMMANDS.values() for name in names if name not in EXEC_COMMANDS}
_DAEMON_SERVERS = itertools.cycle(range(3))
"""Forks share their server's hash seed, so the hosts of a fleet take turns among several servers."""


def _fixed_variables(env):
    return {name: value for name, value in env.items() if not SET_AFTER_FORK.fullmatch(name)}


def _inherited_state():
    """Return what a child inherits from this thread, apart from its environment and directory."""
    own = Path("/proc/thread-self")
    status = re.findall(r"^(?:Umask|Uid|Gid|SigBlk|SigIgn|Cpus_allowed):.*", (own / "status").read_text(), re.MULTILINE)
    return status, (own / "limits").read_text(), (own / "cgroup").read_text()


_VARIABLES = _fixed_variables(hosts.clean_environment())


def _is_quick(command, arguments):
    with contextlib.suppress(ValueError):
        return command in quick.OPTIONS and bool(quick.parse(command, arguments))
    return False


def server_for(argv, env):
    """Return the name and number of the server that can fork this process, or None if it needs an `exec`.

    It does if it has a fail point, another release, interpreter or environment, or no token to identify it.
    """
    prefix, arguments = argv[: len(_COMMAND)], argv[len(_COMMAND) :]
    if prefix != _COMMAND or not arguments or _fixed_variables(env) != _VARIABLES:
        return None
    if arguments == ["up", "--foreground"]:
        return fork_server.DAEMON, next(_DAEMON_SERVERS)
    command, *rest = arguments
    if command not in _FIRST_NAMES or "FLEETTRIO_TOKEN" not in env or _is_quick(command, rest):
        return None
    return command if command in quick.OPTIONS else _FIRST_NAMES[command], 0


class _Server:
    """A running `fork_server`, which ends when neither the cache nor a process refers to it."""

    def __init__(self, command):
        self._lock = threading.Lock()
        self._channel, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        with theirs:
            self._process = subprocess.Popen(
                [sys.executable, "-P", fork_server.__file__, str(theirs.fileno()), command],
                env=_VARIABLES,
                cwd="/",
                # Python sets up its streams according to their kind, and forks keep them.
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.PIPE,
                pass_fds=[theirs.fileno()],
                start_new_session=True,
            )
        weakref.finalize(self, self._close, self._channel, self._process)

    @staticmethod
    def _close(channel, process):
        with channel, process:
            process.kill()

    def ask(self, request, streams=()):
        with self._lock, contextlib.suppress(ConnectionError):
            socket.send_fds(self._channel, [request], streams)
            if answer := self._channel.recv(64):
                return marshal.loads(answer)  # noqa: S302  from our child
        raise RuntimeError(f"the fork server exited:\n{self._process.stderr.read().decode()}")


@functools.lru_cache(maxsize=20)
def _server(command, _number, _state):
    return _Server(command)


class ForkingPopen(subprocess.Popen):
    """A `Popen` for the arguments that `Host` passes: all three streams, an environment and a new session."""

    _server = None

    def _execute_child(self, *arguments):
        given = inspect.signature(super()._execute_child).bind(*arguments).arguments
        argv, env = [os.fsdecode(word) for word in given["args"]], dict(given["env"])
        cwd = os.fspath(given["cwd"] or os.getcwd())
        request = marshal.dumps((argv[len(_COMMAND) :], env, os.path.abspath(cwd)))
        chosen = server_for(argv, env)
        if chosen is None or len(request) > fork_server.MAX_REQUEST or not os.path.isdir(cwd):
            super()._execute_child(*arguments)
            return
        self._server = _server(*chosen, repr(_inherited_state()))
        self.pid = self._server.ask(request, [given[name] for name in ("p2cread", "c2pwrite", "errwrite")])
        self._close_pipe_fds(*(given[pipe + end] for pipe in ("p2c", "c2p", "err") for end in ("read", "write")))

    def poll(self):
        if self._server is None:
            return super().poll()
        with self._waitpid_lock:
            if self.returncode is None:
                self.returncode = self._server.ask(marshal.dumps(self.pid))
        return self.returncode

    def wait(self, timeout=None):
        if self._server is None:
            return super().wait(timeout)
        began, pause_s = time.monotonic(), 0.001
        while self.poll() is None:
            if timeout is not None and time.monotonic() - began > timeout:
                raise subprocess.TimeoutExpired(self.args, timeout)
            time.sleep(pause_s := min(2 * pause_s, 0.05))
        return self.returncode


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item):
    may_fork = IS_ENABLED and not item.nodeid.startswith(EXEC_TESTS) and not item.get_closest_marker("timing")
    hosts.POPEN = ForkingPopen if may_fork else subprocess.Popen
