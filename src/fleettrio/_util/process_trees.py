"""End a program with everything that it started, even after its parent has gone.

A *tree* has a name, and its first process gets `tree_mark(name)` in its environment and a session of its own. The tree
comprises the processes with that mark or its *stamp*, the members of their sessions, and their descendants. Trees can
be nested.

A daemon that sets its title erases its environment. So the stamp repeats up to two marks in the soft limit on file
locks, which children inherit and Linux does not enforce. Other systems have no stamp: there, a process escapes if it
drops its environment, leaves its session and loses its parent.
"""

import functools
import hashlib
import os
import resource
import signal
import time
from collections.abc import Callable, Collection, Iterable, Mapping

from fleettrio._util.environment import TREE_PREFIX
from fleettrio._util.processes import (
    Status,
    environment_of,
    has_variable,
    lock_limit_of,
    running_pids,
    set_lock_limit,
    signal_all,
    status_of,
)

Members = dict[int, Status]
"""Running processes, by pid."""

_KILL_S = 10.0
_FIRST_POLL_S = 0.001
_POLL_S = 0.05
_MARK_BITS = 31
_STAMPED = 1 << 2 * _MARK_BITS
"""The highest bit of every stamp."""


def tree_mark(name: str) -> dict[str, str]:
    """Return the variable that marks the processes of a tree. `name` must be unique on this machine."""
    return {f"{TREE_PREFIX}{hashlib.blake2b(os.fsencode(name), digest_size=8).hexdigest()}": "1"}


def stamper(env: Mapping[str, str]) -> Callable[[], None] | None:
    """Return the `preexec_fn` that stamps a process with the marks in `env`, or None if there is nothing to do."""
    stamp = _stamp_for(env)
    return functools.partial(set_lock_limit, 0, stamp) if stamp and lock_limit_of(0) is not None else None


def stamp_tree(name: str) -> None:
    """Stamp the members of a tree that was started without `stamper`."""
    [mark] = tree_mark(name)
    members = members_of(name)
    if stamp := next((_stamp_for(env) for env in map(environment_of, members) if mark in env), 0):
        for pid in members:
            set_lock_limit(pid, stamp)


def members_of(name: str) -> Members:
    """Return the members of a tree. The caller and its ancestors are never members."""
    return _members(tree_mark(name), {})


def end_tree(*names: str, grace_s: float = 2.0, spare: Callable[[Members], Collection[int]] = lambda _: ()) -> bool:
    """Send SIGTERM to trees, and SIGKILL after `grace_s`. Block until they have ended, and return whether they have.

    `spare` selects the members that stay.
    """
    marks = [mark for name in names for mark in tree_mark(name)]
    kill_at = time.monotonic() + grace_s
    pause_s = _FIRST_POLL_S
    signalled: dict[int, int] = {}

    def remaining() -> dict[int, int]:
        members = _members(marks, signalled)
        spared = spare(members)
        return {pid: status.started for pid, status in members.items() if pid in signalled or pid not in spared}

    # One scan can miss a process that forks and exits meanwhile, or is in the middle of an exec.
    while found := remaining() or remaining():
        now = time.monotonic()
        if now > kill_at + _KILL_S:
            return False
        if now >= kill_at:
            signal_all(found, signal.SIGKILL)
        else:
            signal_all(found.keys() - signalled.keys(), signal.SIGTERM)
        signalled |= found
        time.sleep(pause_s)
        pause_s = min(2 * pause_s, _POLL_S)
    return True


def _number(mark: str) -> int:
    return int.from_bytes(hashlib.blake2b(os.fsencode(mark), digest_size=4).digest()) >> (32 - _MARK_BITS)


def _stamp_for(env: Iterable[str]) -> int:
    numbers = [_number(name) for name in env if name.startswith(TREE_PREFIX)]
    return _STAMPED | numbers[0] << _MARK_BITS | numbers[-1] if numbers else 0


def _stamped_numbers(pid: int) -> tuple[int, ...]:
    limit = lock_limit_of(pid) or 0
    is_stamp = limit >= _STAMPED and limit != resource.RLIM_INFINITY
    return divmod(limit - _STAMPED, 2**_MARK_BITS) if is_stamp else ()


def _members(marks: Collection[str], known: Mapping[int, int]) -> Members:
    """`known` has the start times of earlier members, which may have lost their ties to the tree."""
    # If a member has started fleettrio's daemon, the stamp is also on the caller and on everyone's agents.
    numbers = {*map(_number, marks)}.difference(_stamped_numbers(0))
    pids = running_pids()
    found = {pid for pid in pids if numbers.intersection(_stamped_numbers(pid)) or has_variable(pid, marks)}
    if not (found or known):
        return {}
    table = {pid: status for pid in pids if (status := status_of(pid)) and not status.is_zombie}
    own_sessions = set()
    ancestor = os.getpid()
    while own := table.pop(ancestor, None):
        own_sessions.add(own.session)
        ancestor = own.ppid
    members: set[int] = set()
    found = {pid for pid, status in table.items() if pid in found or known.get(pid) == status.started}
    while found:
        members |= found
        # A session whose leader is no member is someone else's, such as that of a shell.
        sessions = {table[pid].session for pid in members} - own_sessions - (table.keys() - members) - {0}
        found = {pid for pid, status in table.items() if status.ppid in members or status.session in sessions} - members
    return {pid: table[pid] for pid in members}
