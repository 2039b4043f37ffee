"""pytest plugin that forks fleettrio's daemons and commands from processes that have already imported its modules.

Imports are most of the cost of a start. A process is forked only if it would behave as after an `exec`. Tests marked
`real_exec` or `timing` fork none, and FLEETTRIO_TEST_FORK=0 turns forking off.
"""

import itertools
import os
import socket
import subprocess
import sys
import threading
from pathlib import Path

import pytest

from fleettrio._util.environment import HARNESS_MARKS
from fleettrio.testing import hosts
from tests.support import fork_server
from tests.support.fork_server import ForkingPopen, fixed_variables

IS_ENABLED = sys.platform == "linux" and os.environ.get("FLEETTRIO_TEST_FORK") != "0"
RUNNER_CRASHES = str(Path(__file__).parents[2] / "faults/runner_crashes")
"""Its `sitecustomize` changes only runners. Unlike any other, it can run again after the fork."""

_USUAL = fixed_variables(hosts.clean_environment())
_DAEMON_SERVERS = itertools.cycle(range(3))
"""Forks share their server's hash seed, so the hosts of a fleet take turns among several servers."""
_SERVERS = {}
_LOCK = threading.Lock()


def server_for(words, env):
    """Return the key of the server that can fork this process, or None if it needs an `exec`.

    It does if it is an agent's, or if Python starts in an unusual way. A release in PYTHONPATH has its own server.
    """
    fixed = fixed_variables(env)
    path = env.get("PYTHONPATH", "")
    folders = set(path.split(os.pathsep)) - {RUNNER_CRASHES}
    is_patched = any(os.path.exists(f"{folder}/sitecustomize.py") for folder in folders)
    if is_patched or fixed != _USUAL | {"PYTHONPATH": path} or env.keys() & HARNESS_MARKS:
        return None
    number = next(_DAEMON_SERVERS) if words == fork_server.DAEMON and fixed == _USUAL else 0
    return number, fork_server.start_state(env)


def _channel_for(words, env):
    key = server_for(words, env)
    if key is None:
        return None
    with _LOCK:
        if key not in _SERVERS:
            _SERVERS[key] = _start_server(fixed_variables(env))
    return _SERVERS[key][0]


def _start_server(env):
    channel, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
    with theirs:
        return channel, subprocess.Popen(
            [sys.executable, "-P", fork_server.__file__, str(theirs.fileno())],
            env=env,
            cwd="/",
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            pass_fds=[theirs.fileno()],
            start_new_session=True,
        )


def set_forking(is_on):
    ForkingPopen.channel_for = staticmethod(_channel_for if is_on and IS_ENABLED else lambda *_: None)


def pytest_configure():
    subprocess.Popen = ForkingPopen
    hosts.POPEN = ForkingPopen


def pytest_unconfigure():
    for channel, process in _SERVERS.values():
        with channel, process:
            process.kill()


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item):
    is_marked = item.get_closest_marker("real_exec") or item.get_closest_marker("timing")
    set_forking(not is_marked and not item.nodeid.startswith("tests/real/"))
