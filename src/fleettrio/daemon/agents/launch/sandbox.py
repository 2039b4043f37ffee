"""Choose the folder that a sandboxed agent may write to, and the parts of its repository that it sees."""

import os
from collections.abc import Iterator, Mapping
from pathlib import Path

from fleettrio.boundary.rules import checkout_of
from fleettrio.config.paths import Paths
from fleettrio.config.profiles import Profile
from fleettrio.config.sandbox import Mount, bind, checkout_mounts, existing, sandboxed
from fleettrio.daemon.agents.launch.worktree import Worktree


def agent_command(
    profile: Profile, cwd: Path, worktree: Worktree | None, paths: Paths, env: Mapping[str, str]
) -> tuple[str, ...]:
    """Return the command line that runs the profile's program in `cwd`. Blocks briefly, and may raise `OSError`."""
    if worktree:
        return sandboxed(profile, cwd, worktree.path, _git_mounts(worktree), paths, env)
    if checkout := checkout_of(cwd, paths):
        return sandboxed(profile, cwd, checkout, checkout_mounts(checkout), paths, env)
    return sandboxed(profile, cwd, cwd, [bind("--ro-bind", path) for path in existing([cwd / ".git"])], paths, env)


def _git_mounts(worktree: Worktree) -> Iterator[Mount]:
    own, shared = worktree.git_dir, worktree.git_dir.parent.parent
    branches = worktree.ref_anchor.parent
    reflogs = shared / "logs" / branches.relative_to(shared)
    objects = shared / "objects"
    for folder in (branches, reflogs, objects / "info", objects / "pack"):
        folder.mkdir(parents=True, exist_ok=True)
    worktree.ref_anchor.touch()
    (own / "config.worktree").touch()
    alternates = objects / "info" / "alternates"
    borrowed = os.fsdecode(alternates.read_bytes()).splitlines() if alternates.exists() else []
    links = (worktree.path / ".git", own / "commondir", own / "gitdir", own / "config.worktree")
    for path in (shared, objects / "info", objects / "pack", *links, *existing(objects / line for line in borrowed)):
        if path != objects:
            yield bind("--ro-bind", path)
    for path in (own, objects, branches, reflogs, *existing([shared / "lfs"])):
        yield bind("--bind", path)
