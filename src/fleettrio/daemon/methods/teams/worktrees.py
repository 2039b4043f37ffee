"""Find the worktrees of this host's spawned agents, also those that a restored store does not know."""

from pathlib import Path
from typing import NamedTuple

from fleettrio.core.gateway import Gateway
from fleettrio.daemon.agents.launch.launcher import Launcher
from fleettrio.daemon.agents.launch.worktree_records import groups_of
from fleettrio.ids import Gid


class AgentWorktree(NamedTuple):
    """A worktree that exists, and its agent."""

    path: Path
    name: str
    groups: tuple[str, ...]
    is_stopped: bool
    spawner_host: str
    """Empty if unknown."""


def agent_worktrees(gateway: Gateway, launcher: Launcher) -> dict[Gid, AgentWorktree]:
    """Return the worktrees by agent, newest first. An unknown agent's gid is made from its folder. Blocks briefly."""
    rows = gateway.spawns.rows.values()
    found = {}
    for row in reversed(rows):
        if row.tree and (path := Path(row.tree)).is_dir():
            name = row.name or path.name.rpartition("-")[0]
            found[row.spawn_id] = AgentWorktree(path, name, row.groups, not row.state.is_in_use, row.host)
    known = {tree.path.name[-8:] for tree in found.values()} | {row.spawn_id[:8] for row in rows if row.state.is_in_use}
    for path in launcher.worktrees():
        name, _, start = path.name.rpartition("-")
        if start not in known and path.is_dir():
            found[Gid(f"{start}-0000-8000-8000-000000000000")] = AgentWorktree(path, name, groups_of(path), True, "")
    return found
