"""Make a folder hold exactly the files of a commit, and rewrite only those that may differ."""

from __future__ import annotations

import os
import stat
from pathlib import Path

from fleettrio.attachments.scratch_repository import SUBMODULE
from fleettrio.runs.git.command import Git
from fleettrio.runs.git.worktree_files import delete

__all__ = ("Layout", "check_out")

_NEVER_KEPT = (".gitignore", "__pycache__", "*.pyc")
"""An untracked `.gitignore` would protect a task's files. Python uses stale bytecode if the size and second match."""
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
    """Restore the worktree of `git`, which matched its index before `since_ns`. With `warm`, keep ignored files."""
    _sweep(git.cwd, layout, since_ns, warm=warm)
    git("read-tree", "--reset", "-u", layout.commit)
    while warm and ".gitignore" in git("clean", "-ffd", *(f"--exclude=!{pattern}" for pattern in _NEVER_KEPT)):
        pass


def _sweep(top: Path, layout: Layout, since_ns: int, *, warm: bool) -> None:
    """Delete what the commit lacks, and each file that was touched in any way: git overlooks modes and hard links.

    Only the commit's folders are entered, so the depth of others does not matter. They all get the mode of `top`.
    """
    mode = top.stat().st_mode
    pending = [""]
    while pending:
        prefix = pending.pop()
        for entry in list(os.scandir(f"{top}/{prefix}")):
            name = prefix + entry.name
            status = entry.stat(follow_symlinks=False)
            if name in layout.files:
                if status.st_ctime_ns >= since_ns or stat.S_ISDIR(status.st_mode):
                    delete(top / name)
            elif name in layout.folders and stat.S_ISDIR(status.st_mode):
                if status.st_mode != mode:
                    os.chmod(entry, mode)
                pending.append(f"{name}/")
            elif not warm or entry.name in (".git", ".gitattributes") or name in layout.submodules:
                delete(top / name)
