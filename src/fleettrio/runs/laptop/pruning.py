"""Remove the local branches of the runs that the caller has merged.

Invariants:
1. HEAD, which is a branch of the caller's own, has the work of each branch that is removed.
2. No commit becomes unreachable. After a squash, the refs that track the last fetch still lead to them.
"""

import re
from collections import defaultdict
from typing import NamedTuple

from fleettrio.git.projects.branches import in_use, list_refs, update_refs
from fleettrio.git.scratch_repository import ScratchRepository
from fleettrio.runs.laptop.fetching import FETCHED
from fleettrio.runs.laptop.merged import has_work_of, is_on_own_branch, standings
from fleettrio.runs.laptop.results import load_results

_HEADS = "refs/heads/"


class Branches(NamedTuple):
    """The branches of merged runs, by name."""

    merged: list[str]
    kept: list[str]
    """Those that have other work, or that a worktree uses."""


def prune_branches(repo: ScratchRepository, *, remove: bool) -> Branches:
    """Find the branches, and delete the merged ones if `remove` is set."""
    if not is_on_own_branch(repo):
        return Branches([], [])
    tips = {ref.removeprefix(_HEADS): tip for ref, tip in list_refs(repo, _HEADS).items()}
    in_head = _reached(repo, repo.head)
    found: set[str] = set()
    merged: set[str] = set()
    for run, fetched in _fetched_runs(repo).items():
        combined = next((fetched[name] for name in sorted(fetched) if name.endswith(("/all", "/proposed"))), "")
        names = {*fetched, *(name.replace("/", "-") for name in fetched)}
        own = {name for name in tips if re.sub(r"\.\d+$", "", name) in names}
        if own and combined and (work := _merged_work(repo, run, combined)):
            found |= own
            merged |= own & (in_head | _reached(repo, combined))
            merged |= {name for name in own if tips[name] in work.intersection(fetched.values())}
    merged -= in_use(repo)
    if remove:
        update_refs(repo, [f"delete {_HEADS}{name} {tips[name]}" for name in merged])
    return Branches(sorted(merged), sorted(found - merged))


def _merged_work(repo: ScratchRepository, name: str, combined: str) -> set[str]:
    """Return the combined commit and those of its tasks, unless HEAD lacks the work of one."""
    results = load_results(repo, name)
    if not results or results.summary.combined.commit != combined:
        return {combined} if has_work_of(repo, combined) else set()

    judged = zip(results.parts, standings(repo, results), strict=True)
    found = {part.commit: standing for part, standing in judged if part.commit and part.final == combined}
    return {combined, *found} if all(standing == "merged" for standing in found.values()) else set()


def _fetched_runs(repo: ScratchRepository) -> dict[str, dict[str, str]]:
    """Return the commit of each branch at its last fetch, for each run."""
    runs = defaultdict[str, dict[str, str]](dict)
    for ref, tip in list_refs(repo, FETCHED).items():
        key, _, name = ref.removeprefix(FETCHED).partition("/")
        if key.startswith("run-") and name.startswith("run/"):
            runs[key][name] = tip
    return runs


def _reached(repo: ScratchRepository, commit: str) -> set[str]:
    return {ref.removeprefix(_HEADS) for ref in list_refs(repo, f"--merged={commit}", _HEADS)}
