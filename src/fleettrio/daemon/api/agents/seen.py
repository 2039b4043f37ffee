"""Remember who has seen which permission request, for a decision that names none.

A `peek` counts for later commands of the same job, which is a script or one command line. If it was displayed, it also
counts for the other jobs on that terminal. An interactive shell gives each job a process group of its own, so what a
script has read never counts for a command that the operator types.
"""

from __future__ import annotations

import contextlib
import os
from collections import OrderedDict
from typing import NamedTuple

from fleettrio._util.processes import arguments_of
from fleettrio.daemon.api.auth.callers import Process
from fleettrio.ids import Gid

__all__ = ("SeenRequests", "Viewer", "viewer_of")

MAX_ENTRIES = 4_096
_WRAPPERS = ("timeout", "gtimeout")
"""Programs that move their command out of a script's process group."""


class Viewer(NamedTuple):
    """A caller's process group, and its terminal with the session, since terminals are reused. Empty if unknown."""

    job: str = ""
    terminal: str = ""


def viewer_of(ancestors: tuple[Process, ...]) -> Viewer:
    """Locate the caller with this lineage. May block."""
    if not ancestors:
        return Viewer()
    caller, group = ancestors[0], 0
    with contextlib.suppress(OSError):  # the process has exited
        group = os.getpgid(caller.pid)
        leader = next((process for process in ancestors if process.pid == group), None)
        is_detached = leader is caller and not caller.tty  # a program has started it in a new session
        if leader and (is_detached or os.path.basename("".join(arguments_of(group)[:1])) in _WRAPPERS):
            group = os.getpgid(leader.ppid)
    return Viewer(str(group), caller.tty and f"{caller.tty} {caller.session}")


class SeenRequests:
    """The id of the request that each job and terminal last saw of each agent. The oldest entries are dropped."""

    def __init__(self) -> None:
        self._requests: OrderedDict[tuple[Gid, str], str] = OrderedDict()

    def record(self, gid: Gid, viewer: Viewer, request: str, *, is_displayed: bool) -> None:
        for place in viewer if is_displayed and viewer.terminal else (viewer.job,):
            self._requests[gid, place] = request
            self._requests.move_to_end((gid, place))
        while len(self._requests) > MAX_ENTRIES:
            self._requests.popitem(last=False)

    def get(self, gid: Gid, viewer: Viewer) -> str:
        """Return the request that the job has seen, or else its terminal. Empty if there is none."""
        return self._requests.get((gid, viewer.job), self._requests.get((gid, viewer.terminal or viewer.job), ""))
