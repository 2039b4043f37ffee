"""Tracking and termination of processes that outlive the daemon.

Pids are reused, so a process is identified by its pid *and* its start time. This module never signals or adopts a
process other than the one that was originally started.
"""

import signal

import msgspec
import trio

from fleettrio._util.backoff import Backoff
from fleettrio._util.processes import is_running, session_members, signal_all, status_of

GRACE_PERIOD_S = 5.0
"""Grace period between SIGHUP/SIGTERM and SIGKILL."""
FIRST_POLL_S, POLL_S = 0.002, 0.05


class Process(msgspec.Struct, frozen=True):
    """A process identity. `started` is the start time from `fleettrio._util.processes.Status`, or 0 if unknown."""

    pid: int
    started: int

    @property
    def is_alive(self) -> bool:
        """Whether this process, rather than another with the same pid, is still running."""
        return is_running(self.pid, self.started)


def process_of(pid: int) -> Process | None:
    """Return the running process with this pid, or None."""
    status = status_of(pid) if pid > 1 else None
    return Process(pid, status.started) if status is not None and not status.is_zombie else None


async def end_process(process: Process) -> None:
    """Terminate `process` and its whole session, using SIGKILL after a grace period.

    After cancellation the processes may still be running.
    """
    signal_all(_remaining(process), signal.SIGHUP)
    signal_all(_remaining(process), signal.SIGTERM)
    backoff = Backoff(POLL_S, first_s=FIRST_POLL_S)
    with trio.move_on_after(GRACE_PERIOD_S):
        while _remaining(process):  # only child processes can be awaited
            await backoff.pause()
        return
    signal_all(_remaining(process), signal.SIGKILL)


def _remaining(process: Process) -> set[int]:
    """Return the pids of `process` and of the other members of its session, as far as they are still running."""
    members = set(session_members(process.pid, process.started))
    return members | {process.pid} if process.is_alive else members
