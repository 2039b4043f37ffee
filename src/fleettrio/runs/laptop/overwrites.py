"""Find the ignored files of the caller's clone that a merge would replace, which git does without asking.

Accepting that makes a copy of them. The acceptance lasts until one of the files changes.
"""

import hashlib
import os
import shutil
from collections.abc import Collection, Iterator
from pathlib import Path

from fleettrio._util.files import make_folder, sync_files
from fleettrio._util.usertext import escaped
from fleettrio.git.scratch_repository import SUBMODULE, ScratchRepository
from fleettrio.runs.git.worktree_files import files_below
from fleettrio.runs.host.views import bounded
from fleettrio.runs.laptop.diffs import origin_of
from fleettrio.schema.runs import RunView

_COPIES = "fleettrio-saved"


def hold_overwriting(repo: ScratchRepository, view: RunView, accepted: Collection[int]) -> bool:
    """Mark the fetched tasks that would replace ignored files, and return whether any of them is held."""
    tip = view.summary.combined.commit
    if not tip or not (at_risk := _overwritten(repo, view.summary.base, tip)):
        return False
    is_held = False
    for task in view.tasks:
        spans = [(origin_of(view.summary, task), task.commit)] if task.combined == "yes" and task.commit else []
        if repair := task.verification and task.verification.repair:
            spans.append((repair.origin, repair.commit))
        if files := sorted(at_risk.intersection(name for span in spans for name in _overwritten(repo, *span))):
            copy = _copy_of(repo, view.summary.name, files)
            if task.n in accepted and not copy.exists():
                _save(repo.tree, files, copy)
            task.overwrites = bounded([*map(escaped, files)])
            if copy.exists():
                task.saved_in = escaped(str(copy))
                task.decision = task.decision or "accepted"
            else:
                task.decision = "held"
                is_held = True
    return is_held


def _overwritten(repo: ScratchRepository, origin: str, commit: str) -> set[str]:
    changes = (one for one in repo.diff("diff-tree", "-r", origin, commit) if one.mode not in ("000000", SUBMODULE))
    present = {name for one in changes for name in _in_the_way(repo.tree, one.path)}
    untracked = present and present.difference(repo.git("ls-files", "-z").split("\0"))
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
    for name in files:
        make_folder((draft / name).parent)
        shutil.copy2(tree / name, draft / name, follow_symlinks=False)
    sync_files(draft / name for name in files if not (draft / name).is_symlink())
    draft.rename(copy)
