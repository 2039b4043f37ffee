"""Tell the client of a run's agent from its *leftovers*, the processes that its model has started.

The client comprises the processes that ran before the first prompt, any that the daemon or a terminal has started
since, and their helpers. A *helper*, such as an MCP server, a hook or the program behind a wrapper, is a child whose
input and output are both pipes, or that shares a new parent's input. A model's command has no input, or a terminal, or
writes to a file. Where a process's streams are unknown, a helper is a child in its parent's session.
"""

from collections.abc import Collection

from fleettrio._util.process_trees import Members, end_tree, members_of
from fleettrio._util.processes import stream_of, wait_for_exit

_EXIT_S = 1.0
_CHANNELS = ("pipe:", "socket:")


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
    return is_root and (bool(status.tty) or (status.ppid == daemon and stream_of(pid, 0) != "/dev/null"))


def _is_helper(pid: int, members: Members, *, is_parent_new: bool) -> bool:
    parent = members[pid].ppid
    source = stream_of(pid, 0)
    sink = stream_of(pid, 1)
    if source is None or sink is None:
        return members[pid].session == members[parent].session
    is_wrapped = is_parent_new and source == stream_of(parent, 0)
    return is_wrapped or (source.startswith(_CHANNELS) and sink.startswith(_CHANNELS))
