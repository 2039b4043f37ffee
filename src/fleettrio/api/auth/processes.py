"""Read a process's parent, terminal and environment from `/proc`, or with `ps` if there is no `/proc`.

These reads may block.
"""

from __future__ import annotations

import contextlib
import pathlib
import subprocess

from fleettrio.api.auth.callers import Process, hash_token
from fleettrio.environment import HARNESS_MARKS
from fleettrio.panes.tty import tty_name

__all__ = ("HARNESS_MARKS", "read_process")

_THREADS = ("CODEX_THREAD_ID", "CLAUDE_CODE_SESSION_ID")
_PROC = pathlib.Path("/proc")

PS_LIMIT_S = 2.0
"""Timeout for `ps`. A client is waiting, so a slower run is treated as having no output."""


def read_process(pid: int) -> Process | None:
    """Look up a process. Return None if it has exited or cannot be read."""
    return _read_proc(_PROC / str(pid), pid) if _PROC.is_dir() else _read_ps(pid)


def _read_proc(folder: pathlib.Path, pid: int) -> Process | None:
    try:
        stat = (folder / "stat").read_bytes()
    except OSError:
        return None
    # The program name is in parentheses and may contain anything, so split after the last closing one.
    fields = stat.rpartition(b") ")[2].split()
    if len(fields) < 5:
        return None
    environment = b""
    with contextlib.suppress(OSError):  # another user's process, or one that is exiting
        environment = b"\0" + (folder / "environ").read_bytes()
    tty, session = tty_name(int(fields[4])), int(fields[3])
    return _process(pid, int(fields[1]), tty, session, _read_argv(folder), environment)


def _process(pid: int, ppid: int, tty: str, session: int, argv: list[str], environment: bytes) -> Process:
    """Build a `Process`. In `environment`, each variable must be preceded by a NUL byte."""
    marks = tuple(mark for mark in HARNESS_MARKS if f"\0{mark}=".encode() in environment)
    thread = next(filter(None, (_variable(environment, name) for name in _THREADS)), "")
    is_server = _is_server(argv)
    token = hash_token(_variable(environment, "FLEETTRIO_TOKEN")) if is_server else b""
    return Process(pid, ppid, tty, marks, session, thread, is_server, token)


def _variable(environment: bytes, name: str) -> str:
    """Return the value of a variable in a NUL-separated environment, or an empty string."""
    return environment.partition(f"\0{name}=".encode())[2].partition(b"\0")[0].decode("utf-8", "replace")


def _read_argv(folder: pathlib.Path) -> list[str]:
    try:
        return (folder / "cmdline").read_bytes().decode("utf-8", "replace").split("\0")
    except OSError:
        return []


def _is_server(argv: list[str]) -> bool:
    """Return whether this is Codex's `app-server`, which the first session starts and later sessions share."""
    return "app-server" in argv[1:4] and any("codex" in arg.rpartition("/")[2] for arg in argv[:3])


def _read_ps(pid: int) -> Process | None:
    fields = _run_ps("-o", "ppid=,tty=,sess=", "-p", str(pid)).split()
    if len(fields) < 3 or not fields[0].isdigit():
        return None
    argv = _run_ps("eww", "-o", "command=", "-p", str(pid)).split()
    tty = "" if fields[1].startswith("?") else f"/dev/{fields[1]}"
    session = int(fields[2]) if fields[2].isdigit() else 0
    return _process(pid, int(fields[0]), tty, session, argv, b"\0" + "\0".join(argv).encode())


def _run_ps(*arguments: str) -> str:
    try:
        done = subprocess.run(("ps", *arguments), capture_output=True, timeout=PS_LIMIT_S, check=False)
    except (OSError, subprocess.TimeoutExpired):
        return ""
    return done.stdout.decode("utf-8", "replace")
