"""Remember who has seen which permission request, for a decision that names none.

A `peek` counts for later commands of the same job, which is a script or one command line. If it was displayed, it also
counts for the other jobs on that terminal. An interactive shell gives each job a process group of its own, so what a
script has read never counts for a command that the operator types.
"""

import contextlib
import os
from typing import NamedTuple

from fleettrio._util.processes import arguments_of
from fleettrio.core.state.recent import Recent
from fleettrio.daemon.socket.auth.callers import Process
from fleettrio.ids import Gid

MAX_ENTRIES = 4_096
_WRAPPERS = ("timeout", "gtimeout")
"""Programs that move their command out of a script's process group."""


class Viewer(NamedTuple):
    """A caller's process groups, and its terminal with the session, since terminals are reused."""

    jobs: tuple[str, ...]
    terminal: str = ""


def viewer_of(ancestors: tuple[Process, ...]) -> Viewer:
    """Locate the caller with this lineage. Callers whose process cannot be read count as one job. May block.

    A command that a program has given a group of its own, by a new session or a wrapper, is also in that program's job.
    """
    groups = list[int]()
    with contextlib.suppress(OSError, IndexError):  # a process has exited, or is in another namespace
        caller = ancestors[0]
        groups.append(group := os.getpgid(caller.pid))
        if group == caller.pid and not caller.tty:
            groups.append(os.getpgid(ancestors[1].pid))
        elif group == caller.ppid and os.path.basename(arguments_of(group)[0]) in _WRAPPERS:
            groups.append(os.getpgid(ancestors[2].pid))
    if not groups:
        return Viewer(("unknown",))
    return Viewer(tuple(map(str, groups)), caller.tty and f"{caller.tty} {caller.session}")


class SeenRequests:
    """The id of the request that each job and terminal last saw of each agent. The oldest entries are dropped."""

    def __init__(self) -> None:
        self._requests = Recent[str](MAX_ENTRIES)

    def record(self, gid: Gid, viewer: Viewer, request: str, *, is_displayed: bool) -> None:
        for place in (*viewer.jobs, viewer.terminal) if is_displayed and viewer.terminal else viewer.jobs:
            self._requests.put((gid, place), request)

    def get(self, gid: Gid, viewer: Viewer) -> str:
        """Return the request that the job has seen, or else its terminal. Empty if there is none."""
        seen = (self._requests.get((gid, place)) for place in (*viewer.jobs, viewer.terminal))
        return next((request for request in seen if request is not None), "")
