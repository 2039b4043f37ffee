"""Find the files of the caller's clone that a merge would replace, which git does without asking.

Those are ignored files and, on a disk that ignores case, files whose names differ only in that from a new one.

Accepting the loss of ignored files makes a copy of them. The acceptance lasts until one of the files changes.
"""

import hashlib
import os
import shutil
import unicodedata
from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from fleettrio._util.files import make_folder, sync_files
from fleettrio._util.usertext import escaped
from fleettrio.git.projects.packs import present
from fleettrio.git.scratch_repository import SUBMODULE, ScratchRepository
from fleettrio.runs.git.worktree_files import delete, files_below
from fleettrio.runs.host.views import bounded
from fleettrio.runs.laptop.diffs import origin_of
from fleettrio.schema.runs import RunTask, RunView
from fleettrio.wire.causal import is_object_id

_COPIES = "fleettrio-saved"


class Overwrites(NamedTuple):
    """What a merge would replace without the caller's consent."""

    is_any: bool = False
    others: Sequence[str] = ()
    """The paths among them that no task has added."""


def mark_overwrites(repo: ScratchRepository, view: RunView, head: str, accepted: Collection[int]) -> Overwrites:
    """Compare the combined work with the caller's commit `head`, and mark the tasks that would replace files.

    The tasks `accepted` may replace ignored files. 0 stands for the paths of no task.
    """
    tip = view.summary.combined.commit
    if tip and present(repo, [tip]):
        at_risk, collisions = _overwritten(repo, head, tip), _collisions(repo, head, tip)
    else:  # while the tasks are combined again, an acceptance is about their own work
        tasks = (task for task in view.tasks if task.n in accepted and task.combined != "dropped")
        at_risk = {name for task in tasks for span in _spans(repo, view, task) for name in _overwritten(repo, *span)}
        collisions = set()
    if not (at_risk or collisions):
        return Overwrites()

    is_any = bool(collisions)
    unclaimed, unclaimed_collisions = set(at_risk), set(collisions)
    for task in (task for task in view.tasks if task.combined != "dropped"):
        spans = _spans(repo, view, task) if task.combined == "yes" or task.verification or not tip else []
        files = sorted(at_risk.intersection(name for span in spans for name in _overwritten(repo, *span)))
        own = collisions.intersection(one.path for span in spans for one in repo.diff("diff-tree", "-r", *span))
        unclaimed.difference_update(files)
        unclaimed_collisions -= own

        task.overwrites = bounded([*map(escaped, files)])
        task.collisions = bounded(sorted(map(escaped, own)))
        task.saved_in = _saved_in(repo, view, files, is_accepted=task.n in accepted)
        if own or (files and not task.saved_in):
            task.decision = "held"
            is_any = True
        elif files:
            task.decision = task.decision or "accepted"

    if _saved_in(repo, view, sorted(unclaimed), is_accepted=0 in accepted):
        unclaimed.clear()
    return Overwrites(is_any or bool(unclaimed), bounded(sorted(map(escaped, unclaimed | unclaimed_collisions))))


def _spans(repo: ScratchRepository, view: RunView, task: RunTask) -> list[tuple[str, str]]:
    """Return the changes for which a task answers, as far as they have been fetched."""
    spans = [(f"{commit}^", commit) for commit in task.combined_commits]
    if task.commit:
        spans.append((origin_of(view.summary, task), task.commit))
    if repair := task.verification and task.verification.repair:
        spans.append((repair.origin, repair.commit))
    fetched = present(repo, [end for _, end in spans if is_object_id(end)])
    return [(start, end) for start, end in spans if end in fetched and is_object_id(start.removesuffix("^"))]


def _saved_in(repo: ScratchRepository, view: RunView, files: list[str], *, is_accepted: bool) -> str:
    """Return the folder with copies of these files as they are now, or "" if there is none."""
    if not files:
        return ""
    copy = _copy_of(repo, view.summary.name, files)
    if is_accepted and not copy.exists():
        _save(repo.tree, files, copy)
    return escaped(str(copy)) if copy.exists() else ""


def _collisions(repo: ScratchRepository, head: str, tip: str) -> set[str]:
    """Return the new files that the caller's disk would take for another file or folder."""
    if repo.query("config", "--bool", "core.ignoreCase", empty_on=(1,)) != "true":
        return set()

    files = repo.git("ls-tree", "-r", "-z", "--name-only", tip).split("\0")[:-1]
    by_name = defaultdict[str, set[str]](set)
    for path in files:
        by_name[_folded(path)].add(path)
    folders = {_folded(str(parent)) for path in files for parent in Path(path).parents}

    def collides(path: str) -> bool:
        is_below_file = any(_folded(str(parent)) in by_name for parent in Path(path).parents)
        return len(by_name[_folded(path)]) > 1 or _folded(path) in folders or is_below_file

    added = repo.git("diff-tree", "-r", "-z", "--name-only", "--diff-filter=A", head, tip).split("\0")[:-1]
    return set(filter(collides, added))


def _folded(path: str) -> str:
    return unicodedata.normalize("NFD", path).casefold()


def _overwritten(repo: ScratchRepository, origin: str, commit: str) -> set[str]:
    changes = (one for one in repo.diff("diff-tree", "-r", origin, commit) if one.mode not in ("000000", SUBMODULE))
    found = {name for one in changes for name in _in_the_way(repo.tree, one.path)}
    untracked = found and found.difference(repo.git("ls-files", "-z").split("\0"))
    names = "".join(f"./{name}\0" for name in untracked)  # git would take a leading colon for a pathspec
    env = {"GIT_LITERAL_PATHSPECS": "0"}
    ignored = names and repo.git("check-ignore", "--no-index", "-z", "--stdin", data=names, env=env, empty_on=(1,))
    return {name.removeprefix("./") for name in ignored.split("\0")[:-1]}


def _in_the_way(tree: Path, path: str) -> Iterator[str]:
    """Yield the file that has a path's name or that of one of its folders, or the files in a folder of its name."""
    for name in (*reversed(Path(path).parents[:-1]), Path(path)):
        if (tree / name).is_symlink() or (tree / name).is_file():
            yield str(name)
            return
    yield from (f"{path}/{name}" for name in files_below(tree / path))


def _copy_of(repo: ScratchRepository, run: str, files: list[str]) -> Path:
    versions = [(name, (found := (repo.tree / name).lstat()).st_size, found.st_mtime_ns) for name in files]
    return repo.common_dir / _COPIES / f"{run}-{hashlib.sha256(ascii(versions).encode()).hexdigest()[:12]}"


def _save(tree: Path, files: list[str], copy: Path) -> None:
    draft = copy.with_suffix(f".{os.getpid()}")
    try:
        for name in files:
            make_folder((draft / name).parent)
            shutil.copy2(tree / name, draft / name, follow_symlinks=False)
        sync_files(draft / name for name in files if not (draft / name).is_symlink())
        draft.rename(copy)
    finally:
        delete(draft)  # an incomplete copy must not pass for the real one
