"""Describe what the caller's HEAD lacks of an agent's fetched work, and the git command that takes it.

The branch may begin with the caller's own uncommitted work. A merge would commit that, and git refuses one while those
files are still uncommitted. The command then picks only the agent's commits.
"""

import shlex

from fleettrio._util.usertext import escaped
from fleettrio.git.projects.branches import Placed, is_snapshot, unmerged
from fleettrio.git.projects.packs import present
from fleettrio.git.scratch_repository import ScratchRepository
from fleettrio.schema.projects import Fetched, Packed


def summarise(repo: ScratchRepository, agent: str, packed: Packed, placed: Placed) -> Fetched:
    result = Fetched(agent=agent, outcome=placed.outcome, branch=placed.branch, commit=packed.commit)
    result.notes = [*(f"it {note}" for note in packed.omitted), *placed.notes]
    base = present(repo, filter(None, [packed.base]))
    has_snapshot = any(is_snapshot(repo, commit) and unmerged(repo, commit) for commit in base)
    new = unmerged(repo, packed.commit, *base, by_patch=has_snapshot)
    if not new:
        return result
    result.has_uncommitted = packed.commit != packed.head and packed.commit in new
    result.commits = len(new) - result.has_uncommitted
    known = [*filter(None, [repo.head]), *base]
    start = (known and repo.git("merge-base", packed.commit, *known, empty_on=(1,))) or repo.git("mktree")
    command = ["merge", placed.branch]
    if has_snapshot and [start] == base and all(len(parents) == 1 for parents in new.values()):
        *later, start = (parents[0] for parents in new.values())
        is_range = [packed.commit, *later] == [*new]
        picked = [f"{start[:12]}..{placed.branch}"] if is_range else [commit[:12] for commit in reversed(new)]
        command = ["cherry-pick", *picked]
    result.merge_command = shlex.join(["git", *command])
    if has_snapshot and repo.head:
        result.commit_first = _in_the_way(repo, [*(unmerged(repo, packed.commit) if command[0] == "merge" else new)])
    # A partial clone may lack the earlier versions of the changed files.
    compare = ("diff-tree", "-r", "--shortstat", start, packed.commit)
    result.changes = repo.git(*compare, empty_on=(128,) if repo.is_partial else ()).strip()
    return result


def _in_the_way(repo: ScratchRepository, commits: list[str]) -> list[str]:
    """Return the caller's staged files, and the uncommitted ones that these commits change."""
    changed, untracked = repo.changes(by_folder=True)
    uncommitted = {*(change.path for change in changed), *untracked}
    folders = tuple(path for path in untracked if path.endswith("/"))
    touched = {change.path for change in repo.commit_changes(commits)}
    nested = {path for path in touched if path.startswith(folders) and (repo.tree / path).exists()}
    staged = {change.path for change in repo.diff("diff-index", "--cached", repo.head)}
    return sorted(map(escaped, (touched & uncommitted) | nested | staged))
