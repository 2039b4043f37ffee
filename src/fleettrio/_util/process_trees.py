"""End a program with everything that it started, even after its parent has gone.

A *tree* has a name, and its first process gets `tree_mark(name)` in its environment and a session of its own. The tree
comprises the processes with that mark, the members of their sessions, and their descendants. So only a process that
drops its environment, leaves its session and loses its parent escapes. Trees can be nested.
"""

from __future__ import annotations

import hashlib
import os
import signal
import time

from fleettrio._util.environment import TREE_PREFIX
from fleettrio._util.processes import environment_of, running_pids, signal_all, status_of

__all__ = ("end_tree", "tree_mark")

_KILL_S = 10.0
_POLL_S = 0.02


def tree_mark(name: str) -> dict[str, str]:
    """Return the variable that marks the processes of a tree. `name` must be unique on this machine."""
    return {f"{TREE_PREFIX}{hashlib.blake2b(os.fsencode(name), digest_size=8).hexdigest()}": "1"}


def end_tree(name: str, grace_s: float = 2.0) -> bool:
    """Send SIGTERM to a tree, and SIGKILL after `grace_s`. Block until it has ended, and return whether it has."""
    [mark] = tree_mark(name)
    kill_at = time.monotonic() + grace_s
    signalled: dict[int, int] = {}
    # One scan can miss a process that forks and exits meanwhile, or is in the middle of an exec.
    while members := _members(mark, signalled) or _members(mark, signalled):
        now = time.monotonic()
        if now > kill_at + _KILL_S:
            return False
        if now >= kill_at:
            signal_all(members, signal.SIGKILL)
        else:
            signal_all(members.keys() - signalled.keys(), signal.SIGTERM)
        signalled |= members
        time.sleep(_POLL_S)
    return True


def _members(mark: str, known: dict[int, int]) -> dict[int, int]:
    """Return the start time of each running member by its pid. The caller and its ancestors are never members."""
    table = {pid: status for pid in running_pids() if (status := status_of(pid)) and not status.is_zombie}
    own_sessions = set()
    ancestor = os.getpid()
    while own := table.pop(ancestor, None):
        own_sessions.add(own.session)
        ancestor = own.ppid
    members: set[int] = set()
    found = {pid for pid, status in table.items() if known.get(pid) == status.started or mark in environment_of(pid)}
    while found:
        members |= found
        # A session whose leader is no member is someone else's, such as that of a shell.
        sessions = {table[pid].session for pid in members} - own_sessions - (table.keys() - members) - {0}
        found = {pid for pid, status in table.items() if status.ppid in members or status.session in sessions} - members
    return {pid: table[pid].started for pid in members}
