"""Put a fetched commit on a branch of the caller's repository, without disturbing the caller's own work.

Invariants:
1. A branch only moves forward, unless it still is where the last fetch of the same work left it, or HEAD has its
   work. Its earlier tip is then saved under `refs/fleettrio/saved/`.
2. A branch that cannot move, or that a worktree has checked out, is rebasing or is bisecting, stays. The commit then
   goes to `NAME.2`, and so on.
3. If a branch has the name of one of NAME's folders, the slashes in NAME become hyphens.
"""

import contextlib
import itertools
import os
import tempfile
from collections.abc import Mapping
from typing import NamedTuple

from fleettrio.git.scratch_repository import ScratchRepository
from fleettrio.git.snapshot import SUBJECT

SAVED = "refs/fleettrio/saved/"
_OPERATIONS = ("rebase-merge/head-name", "rebase-merge/update-refs", "rebase-apply/head-name", "BISECT_START")
"""The files in a worktree's git directory that name the branches to which an unfinished operation will return."""


class Placed(NamedTuple):
    """The branch that has a commit. `outcome` is `created`, `updated` or `unchanged`."""

    branch: str
    outcome: str
    notes: list[str]


def place(repo: ScratchRepository, name: str, commit: str, last_ref: str) -> Placed:
    """Put `commit` on the first variant of the branch `name` that can take it. `last_ref` tracks the last fetch."""
    placed = _place(repo, name, commit, resolve(repo, last_ref))
    repo.write("update-ref", last_ref, commit)
    return placed


def place_all(repo: ScratchRepository, branches: Mapping[str, str], last: str) -> dict[str, Placed]:
    """Like `place`, for many branches, each of which ends at exactly its commit. `last` prefixes the tracking refs.

    The notes name only the branches that were left alone. New and unchanged branches cost no git command of their own.
    """
    refs = list_refs(repo, "refs/heads/", last)
    existing = {ref.casefold() for ref in refs}
    occupied = existing.union(*map(folders_of, existing), (f"refs/heads/{name}".casefold() for name in in_use(repo)))
    placed = {}
    updates = []
    for name, commit in branches.items():
        ref = f"refs/heads/{name}"
        if refs.get(ref) == commit:
            placed[name] = Placed(name, "unchanged", [])
        elif ref.casefold() in occupied or existing.intersection(folders_of(ref.casefold())):
            placed[name] = _place(repo, name, commit, refs.get(last + name, ""), exact=True)
        else:
            placed[name] = Placed(name, "created", [])
            updates.append(f"create {ref} {commit}")
        if refs.get(last + name) != commit:
            updates.append(f"update {last}{name} {commit}")
    update_refs(repo, updates)
    return placed


def withdraw(repo: ScratchRepository, name: str, last_ref: str) -> bool:
    """Save and delete a branch that is still where the last fetch left it. Return whether it is gone."""
    tip = resolve(repo, ref := f"refs/heads/{name}")
    if tip and tip == resolve(repo, last_ref) and name not in in_use(repo):
        update_refs(repo, [f"update {SAVED}{name}/{tip[:12]} {tip}", f"delete {ref} {tip}"])
        return True
    return not tip


def list_refs(repo: ScratchRepository, *prefixes: str) -> dict[str, str]:
    listed = repo.query("for-each-ref", "--format=%(refname) %(objectname)", *prefixes)
    return dict(line.split(" ") for line in listed.split("\n") if line)


def update_refs(repo: ScratchRepository, commands: list[str]) -> None:
    """Apply commands of `git update-ref --stdin` in one transaction."""
    if commands:
        with tempfile.TemporaryFile(dir=repo.folder) as file:
            file.write("".join(f"{command}\n" for command in commands).encode())
            file.seek(0)
            repo.write("update-ref", "--no-deref", "-m", "fleettrio fetch", "--stdin", given=file)


def folders_of(ref: str) -> list[str]:
    return [ref[:at] for at, character in enumerate(ref) if character == "/"]


def resolve(repo: ScratchRepository, ref: str) -> str:
    return repo.query("rev-parse", "-q", "--verify", ref, empty_on=(1,))


def current_ref(repo: ScratchRepository) -> str:
    """Return the ref of the branch that is checked out, or "" if HEAD is detached."""
    return repo.query("symbolic-ref", "-q", "HEAD", empty_on=(1,))


def unmerged(repo: ScratchRepository, tip: str, *without: str, by_patch: bool = False) -> dict[str, list[str]]:
    """Map the commits of `tip` that HEAD and `without` lack to their parents, newest first.

    With `by_patch`, HEAD also has those that it has cherry-picked. A partial clone may be unable to tell.
    """
    options = ["--cherry-pick"] if by_patch and not repo.is_partial else []
    revisions = [f"{repo.head}...{tip}" if repo.head else tip, *(f"^{commit}" for commit in without)]
    listed = repo.git("rev-list", "--parents", "--topo-order", "--right-only", *options, *revisions)
    return {commit: parents for commit, *parents in map(str.split, listed.splitlines())}


def is_snapshot(repo: ScratchRepository, commit: str) -> bool:
    return repo.git("log", "-1", "--format=%s", commit, "--") == SUBJECT


def is_merged(repo: ScratchRepository, tip: str) -> bool:
    """Return whether HEAD has all of a branch, apart from the caller's uncommitted work with which it began.

    After a squash, HEAD has the branch's version of every file that the branch changed.
    """
    rest = [*unmerged(repo, tip, by_patch=True)]
    if not rest or (rest == [*unmerged(repo, tip)][1:][-1:] and is_snapshot(repo, rest[0])):
        return True
    base = repo.head and repo.git("merge-base", tip, repo.head, empty_on=(1,))
    diff = ("diff-tree", "-r", "--name-only", tip)
    changed = base and repo.git(*diff, base, "--", empty_on=(128,))  # a partial clone may lack its tree
    return bool(changed) and set(changed.splitlines()).isdisjoint(repo.git(*diff, repo.head, "--").splitlines())


def _place(repo: ScratchRepository, name: str, commit: str, last: str, *, exact: bool = False) -> Placed:
    # The disk may ignore case.
    existing = repo.query("for-each-ref", "--format=%(refname:lstrip=2)", "refs/heads").casefold().split("\n")
    if any(name.casefold().startswith(f"{other}/") for other in existing):
        name = name.replace("/", "-")
    checked_out = in_use(repo)
    notes: list[str] = []
    for number in itertools.count(1):
        branch = f"{name}.{number}" if number > 1 else name
        if any(other.startswith(f"{branch.casefold()}/") for other in existing):
            continue
        ref = f"refs/heads/{branch}"
        tip = resolve(repo, ref)
        base = repo.git("merge-base", tip, commit, empty_on=(1,)) if tip else ""
        if tip == commit or (base == commit and tip != last and not exact):
            return Placed(branch, "unchanged", notes)
        is_free = branch not in checked_out and not repo.query("symbolic-ref", "-q", ref, empty_on=(1,))
        if is_free and (tip in (base, last) or (not exact and is_merged(repo, tip))):
            break
        notes.append(f"{branch} was left alone: it {'has other commits' if is_free else 'is in use in a worktree'}")
    if tip != base:
        repo.write("update-ref", saved := f"{SAVED}{branch}/{tip[:12]}", tip)
        if not exact:
            notes.append(f"its earlier tip is saved as {saved}")
    repo.write("update-ref", "--create-reflog", "-m", "fleettrio fetch", ref, commit, tip)
    return Placed(branch, "updated" if tip else "created", notes)


def in_use(repo: ScratchRepository) -> set[str]:
    """Return the branches that `git branch --force` would refuse to move."""
    lines = repo.query("worktree", "list", "--porcelain").split("\n")
    names = [line.removeprefix("branch ") for line in lines if line.startswith("branch ")]
    for git_dir, file in itertools.product((repo.common_dir, *repo.common_dir.glob("worktrees/*")), _OPERATIONS):
        with contextlib.suppress(FileNotFoundError, NotADirectoryError):
            names += os.fsdecode((git_dir / file).read_bytes()).split("\n")
    return {name.removeprefix("refs/heads/") for name in names}
