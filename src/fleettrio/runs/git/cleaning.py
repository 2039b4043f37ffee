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
        entries = dict(entry.split("\t", 1)[::-1] for entry in git.fields("ls-tree", "-r", "-t", commit))
        self.folders = {name for name, entry in entries.items() if entry.startswith(_FOLDER)}
        self.submodules = {name: entry.split()[2] for name, entry in entries.items() if entry.startswith(SUBMODULE)}
        self.files = entries.keys() - self.folders - self.submodules.keys()
        self.attributes = {name: entry for name, entry in entries.items() if name.endswith(".gitattributes")}
        """These decide how the other files are written."""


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
