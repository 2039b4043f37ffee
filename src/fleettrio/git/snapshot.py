"""Make one commit, on top of HEAD, of a worktree's uncommitted changes and its untracked, unignored files.

The commit exists only in the `ScratchRepository`. The same worktree always gives the same commit.
"""

import os
import re
from collections.abc import Collection, Iterable, Sequence
from pathlib import Path
from typing import NamedTuple

from fleettrio._util.phrases import name_list
from fleettrio._util.transfers import FileError
from fleettrio.git.likely_secrets import by_place
from fleettrio.git.omissions import Omitted
from fleettrio.git.packing import NO_LIMIT, Limit, check_untracked
from fleettrio.git.safety import find_worktree_root
from fleettrio.git.scope import Scope
from fleettrio.git.scratch_repository import SUBMODULE, Change, ScratchRepository
from fleettrio.git.secret_files import filters_of, moved_plaintext, secret_changes, worktree_filters

SUBJECT = "Uncommitted work"


class Snapshot(NamedTuple):
    """A worktree as a commit, which is HEAD if nothing differs."""

    commit: str
    included: list[str]
    """Notes on the files that one might not expect in it."""
    omitted: Omitted
    """The uncommitted changes that it lacks."""


def take_snapshot(repo: ScratchRepository, scratch: Path, scope: Scope, limit: Limit = NO_LIMIT) -> Snapshot:
    """Commit what `scope` allows of the worktree, without the folder `scratch`, which holds temporary files."""
    included, omitted = _stage(repo, scope, scratch.resolve(), limit)
    return Snapshot(_commit(repo), included, {**omitted, "submodule": _changed_submodules(repo, repo.folder)})


def omissions_of(repo: ScratchRepository, snapshot: Snapshot, changes: Collection[Change]) -> Omitted:
    """Return all that is missing for the recipient of these committed `changes`, by reason code."""
    filters = filters_of(repo, {change.path for change in changes if change.new})
    omitted = {
        **snapshot.omitted,
        "submodule": {*snapshot.omitted["submodule"], *(each.path for each in changes if each.mode == SUBMODULE)},
        "lfs": {path for path, name in filters.items() if name == "lfs"},
        "stored-form": {path for path, name in filters.items() if name != "lfs"},
    }
    return {reason: paths for reason, paths in omitted.items() if paths}


def _stage(repo: ScratchRepository, scope: Scope, into: Path, limit: Limit) -> tuple[list[str], dict[str, set[str]]]:
    """Update the temporary index from the worktree. Return notes on what it includes, and the omissions."""
    changed, others = repo.changes(by_folder=not scope.has_untracked)
    top = repo.tree.resolve()
    within = scope.within
    in_output = _prefixes(repo.tree, [into])
    in_private = _prefixes(repo.tree, (folder.resolve() for folder in scope.private))
    listed = {path for path in others if not path.casefold().startswith(in_output)}
    untracked = listed if scope.has_untracked else set()
    conflicts = {change.path for change in changed if change.status == "U"}
    deleted = {change.path for change in changed if not int(change.mode)}
    written = {*(change.path for change in changed), *untracked} - deleted
    nested = {path for path in written if path.endswith("/")}
    submodules = {change.path for change in changed if change.mode == SUBMODULE}
    own = {path for path in written if path.casefold().startswith(in_private)}
    outside = {path for path in untracked - own if within and not (top / path).is_relative_to(within)}
    rest = written - nested - submodules - own - outside
    # Without its filter, such a file would be committed as plain text (git-crypt) or in full (Git LFS).
    filtered = set(worktree_filters(repo, rest))
    candidates = set() if scope.has_secrets else (rest & untracked) - filtered
    hidden = {path for path in candidates if by_place((top / path).relative_to(within or top))}
    added = rest - filtered - hidden
    check_untracked({path: (top / path).lstat().st_size for path in added & untracked}, limit)

    kept = conflicts - deleted - added
    repo.git_paths("update-index", "--force-remove", paths=sorted(deleted | kept))
    if repo.head and kept:  # a tree cannot hold a conflict, so these keep their committed version
        repo.git("update-index", "-z", "--index-info", data=repo.git("ls-tree", "-z", repo.head, "--", *kept))
    repo.add(sorted(added))

    uncommitted = repo.diff("diff-index", "--cached", repo.head or repo.git("mktree"))
    plaintext = moved_plaintext(repo, uncommitted)
    unstaged = [change._replace(old="") for change in uncommitted if change.path in added]
    suspects = [] if scope.has_secrets else uncommitted if within else unstaged
    secret = set(secret_changes(repo, suspects, scope.tokens)) - plaintext
    if withheld := plaintext | secret:
        undo = "".join(change.undo for change in uncommitted if change.path in withheld)
        repo.git("update-index", "-z", "--index-info", data=undo)
    included = {
        "untracked files": (untracked & added) - withheld,
        "files with unresolved conflicts, as they are in the worktree": conflicts - kept - withheld,
    }
    return [f"includes {text}: {name_list(paths)}" for text, paths in included.items() if paths], {
        "unstaged-filter": filtered,
        "plaintext": plaintext,
        "secret" if within else "unstaged-secret": secret | hidden,
        "untracked": listed - untracked,
        "outside": outside,
        "nested-repository": nested - outside - own,
        "own-files": own,
    }


def _prefixes(tree: Path, folders: Iterable[Path]) -> tuple[str, ...]:
    """Return the case-folded path prefixes of those `folders` that are in `tree`. The disk may ignore case."""
    top, *others = (os.path.join(folder, "").casefold() for folder in (tree, *folders))
    return tuple(folder.removeprefix(top) for folder in others if folder.startswith(top))


def _changed_submodules(repo: ScratchRepository, scratch: Path) -> set[str]:
    """Return the checked-out submodules that differ from the commit in the index, or cannot be inspected."""
    found = set()
    for commit, path in re.findall(rf"(?<![^\0]){SUBMODULE} (\w+) \d\t([^\0]+)", repo.git("ls-files", "-z", "--stage")):
        tree = repo.tree / path
        if find_worktree_root(str(tree)) != str(tree):
            continue
        try:
            inner = ScratchRepository(tree, scratch, confined=repo.is_confined)
            if (
                inner.head != commit
                or any(inner.changes())
                or inner.git("diff-index", "--cached", "--name-only", commit)
                or _changed_submodules(inner, scratch)
            ):
                found.add(path)
        except FileError:
            found.add(path)
    return found


def _commit(repo: ScratchRepository) -> str:
    """Commit the temporary index on top of HEAD. Return HEAD if nothing differs."""
    tree = repo.git("write-tree", "--missing-ok")  # a partial clone lacks the files outside its sparse checkout
    if tree == (repo.git("rev-parse", f"{repo.head}^{{tree}}") if repo.head else repo.git("mktree")):
        return repo.head
    return commit_tree(repo, tree, [repo.head] if repo.head else [], SUBJECT)


def commit_tree(repo: ScratchRepository, tree: str, parents: Sequence[str], message: str) -> str:
    """Make a commit with the date of its first parent, so that the same arguments give the same commit."""
    identity = {
        "NAME": repo.settings.get("user.name", "").strip() or "fleettrio",
        "EMAIL": repo.settings.get("user.email") or "fleettrio@localhost",
        "DATE": f"@{repo.git('log', '-1', '--format=%ct', parents[0], '--') or 0 if parents else 0} +0000",
    }
    env = {f"GIT_{role}_{field}": value for role in ("AUTHOR", "COMMITTER") for field, value in identity.items()}
    return repo.git(
        "commit-tree", *(word for parent in parents for word in ("-p", parent)), "-m", message, tree, env=env
    )
