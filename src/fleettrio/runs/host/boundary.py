"""Fix a run's boundary at its start, and check that it can be what the operator expects."""

import os
from collections.abc import Mapping, Sequence
from pathlib import Path

from fleettrio.boundary.kernel import NEWEST_ABI, host_abi, require_boundary, unenforced
from fleettrio.boundary.rules import HOME, boundary_of
from fleettrio.config.paths import Paths
from fleettrio.errors import USAGE, ConfigError
from fleettrio.git.projects.packs import opened
from fleettrio.runs.host.store import RunStore
from fleettrio.runs.model.records import Run, RunError
from fleettrio.runs.model.rights import guard_of_commands, is_confined, permit_of
from fleettrio.schema.runs import RunProfile, StartedRun


def fix_boundary(run: Run, profiles: Sequence[RunProfile], source: Path) -> None:
    """Give a new run its boundary, or refuse it if it needs one on a host that can have none."""
    if any(_needs_boundary(run, each) for each in profiles):
        try:
            require_boundary()
        except ConfigError as error:
            raise RunError("no-boundary", str(error)) from None
    run.closed_folders = [HOME, *_worktrees(source)]
    run.landlock_abi = host_abi() or NEWEST_ABI


def _needs_boundary(run: Run, profile: RunProfile) -> bool:
    has_commands = bool(run.options.setup or run.options.check or run.extra.teardown)
    guard = guard_of_commands(has_sandbox=profile.has_sandbox, skips_permissions=run.options.skip_permissions)
    return is_confined(run, profile.name) or (has_commands and guard == "boundary")


def _worktrees(source: Path) -> list[str]:
    """Return the clone that the run comes from, with its other worktrees. They have files that were not included."""
    with opened(source) as repo:
        lines = repo.query("worktree", "list", "--porcelain").split("\n")
    return [line.removeprefix("worktree ") for line in lines if line.startswith("worktree ")]


def check_paths(run: Run, given: Mapping[str, object]) -> None:
    """Refuse a `given` path that does not exist, because the boundary can allow only what does."""
    for option in given.keys() & {"read", "write"}:
        for path in getattr(run.extra, option):
            if not os.path.exists(real := os.path.expanduser(path)):
                hint = "correct the path, create it there, or give the folder that contains it"
                raise RunError("usage", f"--{option} names {real}, which does not exist on the host", hint, USAGE)


def describe_boundary(started: StartedRun, store: RunStore, paths: Paths) -> None:
    """Add to `started` what the run's boundary leaves open on this host. Blocks briefly."""
    run = store.run()
    if run.options.skip_permissions:
        return
    try:
        boundary = boundary_of(store.folder / "checkouts/all", paths, os.environ, permit_of(run, run.check_profile))
    except ConfigError:  # the runner reports that
        started.left_open = ["home", *unenforced(min(run.landlock_abi, host_abi()))]
        return
    started.left_open = boundary.left_open()
    started.exposed = "" if boundary.hides(paths.state_dir) else str(paths.state_dir)
