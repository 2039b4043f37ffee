"""Collect the details of a process that identify a caller."""

from __future__ import annotations

from fleettrio._util.environment import HARNESS_MARKS
from fleettrio._util.processes import arguments_of, environment_of, status_of
from fleettrio.daemon.api.auth.callers import Process, hash_token

__all__ = ("HARNESS_MARKS", "read_process")

_THREADS = ("CODEX_THREAD_ID", "CLAUDE_CODE_SESSION_ID")


def read_process(pid: int) -> Process | None:
    """Look up a process. Return None if it has exited or cannot be read. May block."""
    status = status_of(pid)
    if status is None:
        return None
    environment = environment_of(pid)
    marks = tuple(mark for mark in HARNESS_MARKS if mark in environment)
    thread = next(filter(None, map(environment.get, _THREADS)), "")
    is_server = _is_server(arguments_of(pid))
    token = hash_token(environment.get("FLEETTRIO_TOKEN", "")) if is_server else b""
    return Process(pid, status.ppid, status.tty, marks, status.session, thread, is_server, token)


def _is_server(argv: list[str]) -> bool:
    """Return whether this is Codex's `app-server`, which the first session starts and later sessions share."""
    return "app-server" in argv[1:4] and any("codex" in arg.rpartition("/")[2] for arg in argv[:3])
