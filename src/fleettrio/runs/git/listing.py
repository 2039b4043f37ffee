"""List the paths of a checkout that differ from a commit, as `git status` would in a clone."""

import errno
import os
import re
import stat
from collections.abc import Iterable, Mapping
from pathlib import Path

from fleettrio.git.scratch_repository import SUBMODULE
from fleettrio.runs.git.command import Git
from fleettrio.runs.git.nested_repositories import NestedRepository
from fleettrio.runs.git.worktree_files import changed_files, is_too_long, mode_of, permit

_UNOPENED = re.compile(r"(?m)^warning: could not open directory '(.*?)(?:': .*)?$")


def submodules_of(git: Git, tree: str) -> dict[str, str]:
    """Return the commit of each submodule of a tree."""
    entries = (entry.split("\t", 1) for entry in git.fields("ls-tree", "-r", "-d", tree))
    return {name: kind.split()[2] for kind, name in entries if kind.startswith(SUBMODULE)}


class Listing:
    """The paths in which the worktree of `git` differs from its index, apart from ignored ones.

    `submodules` has the commit with which to compare each, and `top` is the checkout.
    """

    def __init__(self, git: Git, submodules: Mapping[str, str], linked: Iterable[str], top: Path) -> None:
        self._git = git
        self._top = top
        self.unreadable: set[str] = set()
        others = self._untracked()
        self.modified = set(changed_files(git))
        """The tracked paths among the changed ones."""
        present = [name for name in (*submodules, *linked) if stat.S_ISDIR(mode_of(git.cwd, name))]
        self.modified.update(set(submodules).difference(present))
        self.changed = self.modified.union(name for name in others if not name.endswith("/"))
        self.nested: dict[str, str] = {}
        """Maps each changed file in a nested repository or a submodule to that folder."""
        for folder in {*(name for name in others if name.endswith("/")), *(f"{name}/" for name in present)}:
            names = self._inside(folder, submodules.get(folder[:-1], ""))
            self.nested |= {folder + name: folder for name in names}

    def _inside(self, folder: str, commit: str) -> set[str]:
        if not permit(self._git.cwd / folder):
            self.unreadable.add(folder)
            return set()
        if not os.listdir(self._git.cwd / folder):
            return set()
        repository = NestedRepository(self._git, folder, self._top)
        is_submodule = repository.load(commit)
        ignore = self._ignore_setting(folder[:-1]) if is_submodule else "none"
        if ignore in ("dirty", "all") and repository.head == commit:
            return set()
        inner = Listing(repository.git, submodules_of(repository.git, commit) if is_submodule else {}, (), self._top)
        self.unreadable.update(folder + name for name in inner.unreadable)
        return inner.changed.union(inner.nested) if ignore == "none" else inner.modified

    def _ignore_setting(self, path: str) -> str:
        declared = self._git("config", "-z", "--blob=:.gitmodules", "--list", codes=(0, 1, 128))
        settings = dict(entry.partition("\n")[::2] for entry in declared.split("\0"))
        keys = (key for key, value in settings.items() if key.endswith(".path") and value == path)
        return next((settings.get(f"{key.removesuffix('.path')}.ignore", "none") for key in keys), "none")

    def _untracked(self) -> list[str]:
        """Return the untracked paths. git only warns about a folder that it cannot open, and omits it."""
        top = self._git.cwd
        command = ("ls-files", "-z", "--others", "--exclude-standard")
        result = self._git.run(*command)
        if os.strerror(errno.EACCES).encode() in result.stderr:
            for parent, folders, files in os.walk(top):
                for name in folders + files:
                    permit(Path(parent, name))
            result = self._git.run(*command)
        unopened = _UNOPENED.findall(os.fsdecode(result.stderr))
        self.unreadable.update(name.rstrip("/") for name in unopened if mode_of(top / name) or is_too_long(top / name))
        return os.fsdecode(result.stdout).split("\0")[:-1]
