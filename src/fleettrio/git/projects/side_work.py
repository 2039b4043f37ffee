"""Find an agent's *side work*: the branches, stashes and abandoned commits that its HEAD does not lead to.

Worktrees share their branches and stashes, so the reflog of the worktree's HEAD decides whose they are.
"""

import re
from collections.abc import Iterable
from typing import NamedTuple

from fleettrio.git.projects.branches import current_ref, list_refs, resolve
from fleettrio.git.projects.packs import present
from fleettrio.git.scratch_repository import ScratchRepository
from fleettrio.schema.spawns import BRANCH_PREFIX

_SWITCH = re.compile(r"^\w+ (?:checkout: moving from|Branch: renamed) (\S+) to (\S+)$", re.MULTILINE)
_STASH = re.compile(r"^(\w+) (\w+)[\w ]*\t(?:WIP on|On) ([^:]+):", re.MULTILINE)


class SideWork(NamedTuple):
    """The tips of a worktree's side work."""

    branches: dict[str, str]
    stashes: list[str]
    abandoned: list[str]
    """Commits that were amended, reset or rebased away, and that no remote has."""

    @property
    def commits(self) -> list[str]:
        return [*self.branches.values(), *self.stashes, *self.abandoned]


def side_work(repo: ScratchRepository, known: Iterable[str]) -> SideWork:
    """Return the side work that the `known` commits do not lead to. Blocks."""
    own = f"refs/heads/{BRANCH_PREFIX}{repo.tree.name}"
    reflog = repo.query("log", "--ignore-missing", "--walk-reflogs", "--format=%H %gs", "HEAD", own, "--")
    original = resolve(repo, "ORIG_HEAD^{commit}")
    refs = list_refs(repo, "refs/heads", "refs/remotes")
    visited = {repo.head, original, refs.get(own, ""), *(line.partition(" ")[0] for line in reflog.split("\n"))} - {""}

    current = current_ref(repo)
    switches = (name for pair in _SWITCH.findall(reflog) for name in pair)
    used = {name.removeprefix("refs/heads/") for name in (own, current, "(no branch)", *switches)}
    entries = repo.query("log", "--ignore-missing", "--walk-reflogs", "--format=%H %P%x09%s", "refs/stash", "--")
    stashes = [commit for commit, parent, branch in _STASH.findall(entries) if parent in visited and branch in used]

    reached = [repo.head, *present(repo, filter(None, known))]
    new = _parents(repo, [*visited, *stashes], reached)
    heads = {ref.removeprefix("refs/heads/"): tip for ref, tip in refs.items() if ref.startswith("refs/heads/")}
    branches = {name: tip for name, tip in heads.items() if tip in visited and tip in new}
    pushed = [tip for ref, tip in refs.items() if ref.startswith("refs/remotes/")]
    rest = _parents(repo, visited, [*reached, *branches.values(), *stashes, *pushed]) if new else {}
    abandoned = sorted(set(rest).difference(*rest.values()))
    return SideWork(branches, [commit for commit in stashes if commit in new], abandoned)


def _parents(repo: ScratchRepository, tips: Iterable[str], without: Iterable[str]) -> dict[str, list[str]]:
    """Map each commit that `tips` lead to, and `without` do not, to its parents."""
    revisions = "\n".join([*tips, *(f"^{commit}" for commit in without), ""])
    listed = repo.git("rev-list", "--parents", "--stdin", data=revisions)
    return {commit: parents for commit, *parents in map(str.split, listed.splitlines())}
