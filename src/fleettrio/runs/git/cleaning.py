"""Make a folder hold exactly the files of a commit, and rewrite only those that may differ."""

import os
import time
from pathlib import Path

from fleettrio.attachments.scratch_repository import SUBMODULE
from fleettrio.runs.git.command import Git
from fleettrio.runs.git.worktree_files import delete

__all__ = ("Layout", "check_out", "renew")

_NEVER_KEPT = (".gitignore", "__pycache__", "*.pyc")
"""An untracked `.gitignore` would protect a task's files. Python uses stale bytecode if the size and second match."""
_SECOND_NS = 10**9
_MARGIN_NS = 2 * _SECOND_NS
_FOLDER = "040000"


class Layout:
    """The paths of a commit."""

    def __init__(self, git: Git, commit: str) -> None:
        self.commit = commit
        self.files: set[str] = set()
        self.folders: set[str] = set()
        self.submodules: dict[str, str] = {}
        self.attributes: dict[str, str] = {}
        """The versions of the `.gitattributes`, which decide how the other files are written."""
        for entry in git.fields("ls-tree", "-r", "-t", commit):
            version, _, name = entry.partition("\t")
            mode = version[:6]
            if mode == SUBMODULE:
                self.submodules[name] = version.split()[2]
            else:
                (self.folders if mode == _FOLDER else self.files).add(name)
            if name.endswith(".gitattributes"):
                self.attributes[name] = version


def check_out(git: Git, layout: Layout, since_ns: int, *, warm: bool) -> None:
    """Restore the worktree of `git`, whose index is from `since_ns`. With `warm`, keep ignored files."""
    _sweep(git.cwd, layout, since_ns, warm=warm)
    git("read-tree", "--reset", "-u", layout.commit)
    while warm and ".gitignore" in git("clean", "-ffd", *(f"--exclude=!{pattern}" for pattern in _NEVER_KEPT)):
        pass


def renew(git: Git, layout: Layout, since_ns: int) -> None:
    """Give the files that were not written since then new times, as in a fresh clone.

    A cache outside the checkout, such as uv's, would otherwise skip a build whose output has been cleaned away. The new
    times lie just before this second, since git reads a file again for as long as it is not older than the index.
    """
    new_ns = time.time_ns() // _SECOND_NS * _SECOND_NS - 1
    top = git.cwd
    old = [path for path in (f"{top}/{name}" for name in layout.files) if os.lstat(path).st_mtime_ns < since_ns]
    for path in old:
        os.utime(path, ns=(new_ns, new_ns), follow_symlinks=False)
    if old:
        git("update-index", "-q", "--ignore-submodules", "--refresh")


def _sweep(top: Path, layout: Layout, since_ns: int, *, warm: bool) -> None:
    """Delete what the commit lacks, and the touched files that git would take for unchanged.

    git restores a file that was touched in any way, even only in its mode, unless it had written it in the same second.
    Then it also changed the file's folder, so the files of other folders need no look. Only the commit's folders are
    entered, so the depth of others does not matter. They all get the mode of `top`.
    """
    mode = top.stat().st_mode
    pending = [""]
    while pending:
        prefix = pending.pop()
        folder = f"{top}/{prefix}"
        status = os.stat(folder)
        if status.st_mode != mode:
            os.chmod(folder, mode)
        is_recent = status.st_ctime_ns >= since_ns - _MARGIN_NS
        for entry in list(os.scandir(folder)):
            name = prefix + entry.name
            is_folder = entry.is_dir(follow_symlinks=False)
            if name in layout.files:
                if is_folder or (is_recent and entry.stat(follow_symlinks=False).st_ctime_ns >= since_ns):
                    delete(top / name)
            elif is_folder and name in layout.folders:
                pending.append(f"{name}/")
            elif not warm or entry.name in (".git", ".gitattributes") or name in layout.submodules:
                delete(top / name)
