"""Tell the client of a run's agent from its *leftovers*, the processes that its model has started.

The client comprises the processes that ran before the first prompt, any that the daemon or a terminal has started
since, and their helpers. A *helper*, such as an MCP server, a hook or the program behind a wrapper, is a child that
gets its input from the client. A model's command gets none, or else has a session of its own.
"""

from __future__ import annotations

from collections.abc import Collection

from fleettrio._util.process_trees import Members, end_tree, members_of
from fleettrio._util.processes import input_of, wait_for_exit

__all__ = ("agent_tree", "end_leftovers", "processes_of")

_EXIT_S = 1.0


def agent_tree(name: str, cwd: str) -> str:
    """Return the name of an agent's process tree, which both the daemon and the runner can derive."""
    return f"agent {name} {cwd}"


def processes_of(tree: str) -> list[str]:
    """Identify the running members of a tree."""
    members = members_of(tree)
    return [_identity(pid, members) for pid in members]


def end_leftovers(tree: str, earlier: Collection[str], daemon: int) -> bool:
    """End the members that are no part of the client, and return whether they have ended.

    `earlier` is from `processes_of`, and `daemon` is the daemon's pid.
    """
    members = members_of(tree)
    # A client that runs once for each message is about to exit, after which no child of it passes for a helper.
    for pid in {status.ppid for status in members.values()} & members.keys():
        if _identity(pid, members) not in earlier and _is_launched(pid, members, daemon):
            wait_for_exit(pid, _EXIT_S)
    return end_tree(tree, spare=lambda current: _client(current, earlier, daemon))


def _identity(pid: int, members: Members) -> str:
    return f"{pid}:{members[pid].started}"


def _client(members: Members, earlier: Collection[str], daemon: int) -> set[int]:
    old = {pid for pid in members if _identity(pid, members) in earlier}
    client: set[int] = set()
    found = old | {pid for pid in members if _is_launched(pid, members, daemon)}
    while found:
        client |= found
        children = (pid for pid in members.keys() - client if members[pid].ppid in found)
        found = {pid for pid in children if _is_helper(pid, members, is_parent_new=members[pid].ppid not in old)}
    return client


def _is_launched(pid: int, members: Members, daemon: int) -> bool:
    """An orphan has no terminal. It becomes the daemon's child only where that is the first process of a container."""
    status = members[pid]
    is_root = status.session == pid and status.ppid not in members
    return is_root and (bool(status.tty) or (status.ppid == daemon and input_of(pid) != "/dev/null"))


def _is_helper(pid: int, members: Members, *, is_parent_new: bool) -> bool:
    parent = members[pid].ppid
    source = input_of(pid)
    if is_parent_new and source is not None and source == input_of(parent):  # a sandbox may add a session
        return True
    has_channel = source is None or source.startswith(("pipe:", "socket:"))
    return has_channel and members[pid].session == members[parent].session
