"""Collect the details of a process that identify a caller."""

import os

from fleettrio._util.environment import COMMAND_PREFIX, HARNESS_MARKS
from fleettrio._util.processes import arguments_of, environment_of, status_of
from fleettrio.daemon.socket.auth.callers import Process, hash_token
from fleettrio.daemon.socket.auth.terminals import tmux_command
from fleettrio.integrations.harnesses import HARNESSES, integration_of

_INTEGRATIONS = sorted(map(integration_of, HARNESSES), key=lambda integration: integration.is_shared_server is None)
"""Harnesses with a shared server come first: only their own variable distinguishes the sessions in it."""
_THREADS = tuple(filter(None, (integration.session_variable for integration in _INTEGRATIONS)))
_SERVER_TESTS = tuple(filter(None, (integration.is_shared_server for integration in _INTEGRATIONS)))


def read_process(pid: int) -> Process | None:
    """Look up a process. Return None if it has exited or cannot be read. May block."""
    status = status_of(pid)
    if status is None:
        return None
    environment = environment_of(pid)
    marks = tuple(mark for mark in HARNESS_MARKS if mark in environment)
    commands = tuple(name for name in environment if name.startswith(COMMAND_PREFIX))
    thread = next(filter(None, map(environment.get, _THREADS)), "")
    argv = arguments_of(pid)
    is_server = any(test(argv) for test in _SERVER_TESTS)
    token = hash_token(environment.get("FLEETTRIO_TOKEN", "")) if is_server else b""
    return Process(
        pid,
        status.ppid,
        status.tty,
        marks,
        status.session,
        thread,
        is_server,
        token,
        tmux=tmux_command(argv),
        commands=commands,
        script=os.path.basename(argv[1]) if argv[1:] and os.path.basename(argv[0]) == "node" else "",
    )
