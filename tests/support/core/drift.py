"""Agents in worktrees, and results of the drift check."""

import msgspec

from fleettrio.core.model import events as ev
from fleettrio.core.model.drift import Drift, WorktreeSnapshot
from tests.support.core.builders import Host, World, pair

REPO, HEAD, MOVED = "a" * 40, "b" * 40, "c" * 40
SNAPSHOT = WorktreeSnapshot("/work/lead", REPO, "d" * 40, ("src/herdr.rs",), (b"\1" * 32,))
NOTE = "herdr.rs changed twice since this was written, by w9 · HEAD bbbbbbb → ccccccc, 3 commits"
STALE, INFORMATIONAL = Drift(NOTE, is_stale=True), Drift("written against another branch", is_stale=False)


def pair_with_worktrees() -> tuple[World, Host, Host]:
    """Return `pair()` with both agents in worktrees that have been announced to the other host."""
    world, alpha, beta = pair()
    for host, name in ((alpha, "lead"), (beta, "worker")):
        entity = host.gateway.roster.entities[host.gid(name)]
        host.gateway.roster.put(msgspec.structs.replace(entity, cwd=f"/work/{name}"))
        host.run(ev.TreeMoved(entity.gid, REPO, HEAD))
        host.wait(1)
    world.settle()
    return world, alpha, beta
