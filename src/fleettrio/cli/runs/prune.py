"""The local branches among the results of `fleettrio prune`."""

from __future__ import annotations

from fleettrio._util.git import find_worktree_root
from fleettrio.attachments.base import FileError
from fleettrio.attachments.omissions import name_list
from fleettrio.attachments.projects.packs import opened
from fleettrio.cli.common.output import note, warn
from fleettrio.cli.common.paths import reportable_directory
from fleettrio.runs.laptop.pruning import prune_branches
from fleettrio.schema import Orphan

__all__ = ("merged_branches",)


def merged_branches(*, remove: bool) -> list[Orphan]:
    """Return the merged branches of this project's runs, and name those that stay."""
    here = reportable_directory(required=False)
    if not (here and find_worktree_root(here)):
        return []
    try:
        with opened(here) as repo:
            merged, kept = prune_branches(repo, remove=remove)
    except FileError as error:
        warn(f"the branches of runs were not pruned: {error}")
        return []
    if kept:
        note(f"these branches of merged runs stay, because they have other work or are in use: {name_list(kept)}")
    return [Orphan("branch", name, "merged", remove) for name in merged]
