"""Tracking and termination of processes that outlive the daemon.

Pids are reused, so a process is identified by its pid *and* its start time. This module never signals or adopts a
process other than the one that was originally started.
"""

from __future__ import annotations

import os
import shutil
import signal
from collections.abc import Iterator, Mapping
from pathlib import Path

import msgspec
import trio

__all__ = ("Process", "end_process", "process_of", "scope_prefix")

GRACE_PERIOD_S = 5.0
"""Grace period between SIGHUP/SIGTERM and SIGKILL."""
POLL_S = 0.05
_PROC = Path("/proc")


class Process(msgspec.Struct, frozen=True):
    """A process identity. `started` is field 22 of /proc/PID/stat, in ticks since boot, or 0 without /proc."""

    pid: int
    started: int

    @property
    def is_alive(self) -> bool:
        """Whether this process, rather than another with the same pid, is still running. Reads one small file."""
        stat = _stat(self.pid)
        return stat is not None and stat.started == self.started and not stat.is_zombie


class _Stat(msgspec.Struct, frozen=True):
    started: int
    session: int
    is_zombie: bool


def process_of(pid: int) -> Process | None:
    """Return the running process with this pid, or None."""
    stat = _stat(pid) if pid > 1 else None
    return Process(pid, stat.started) if stat is not None and not stat.is_zombie else None


def scope_prefix(env: Mapping[str, str]) -> tuple[str, ...]:
    """Return the command prefix that runs a program in its own systemd scope, or () without systemd.

    Without a separate scope, systemd would kill agents when it stops the daemon's unit.
    """
    runtime = env.get("XDG_RUNTIME_DIR", "")
    if not runtime or not (Path(runtime) / "systemd" / "private").exists():
        return ()
    program = shutil.which("systemd-run", path=env.get("PATH"))
    if program is None:
        return ()
    return (program, "--user", "--scope", "--quiet", "--collect", "--")


async def end_process(process: Process) -> None:
    """Terminate `process` and its whole session, using SIGKILL after a grace period.

    After cancellation the processes may still be running.
    """
    _signal_session(process, signal.SIGHUP)
    _signal_session(process, signal.SIGTERM)
    with trio.move_on_after(GRACE_PERIOD_S):
        while process.is_alive or any(_members(process)):  # noqa: ASYNC110 - only child processes can be awaited
            await trio.sleep(POLL_S)
        return
    _signal_session(process, signal.SIGKILL)


def _signal_session(process: Process, signum: signal.Signals) -> None:
    for pid in {process.pid, *_members(process)} if process.is_alive else set(_members(process)):
        try:
            os.kill(pid, signum)
        except (ProcessLookupError, PermissionError):
            continue


def _members(process: Process) -> Iterator[int]:
    """Yield the pids in the session that `process` leads. The kernel does not reuse the id of a non-empty session."""
    leader = _stat(process.pid)
    if leader is not None and leader.started != process.started:
        return
    for folder in _PROC.glob("[0-9]*"):
        stat = _stat(int(folder.name))
        if stat is not None and stat.session == process.pid and stat.started >= process.started and not stat.is_zombie:
            yield int(folder.name)


def _stat(pid: int) -> _Stat | None:
    if not _PROC.is_dir():
        return _stat_without_proc(pid)
    try:
        text = (_PROC / str(pid) / "stat").read_bytes()
        # The name in field 2 may contain spaces and brackets, so count fields from its end.
        fields = text.rpartition(b")")[2].split()
        return _Stat(int(fields[19]), int(fields[3]), fields[0] == b"Z")
    except (OSError, ValueError, IndexError):
        return None


def _stat_without_proc(pid: int) -> _Stat | None:
    """Identify a process by pid alone. Outside Linux, reading its start time would require another program."""
    try:
        return _Stat(0, os.getsid(pid), False)
    except OSError:
        return None
