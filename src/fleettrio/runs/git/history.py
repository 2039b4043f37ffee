"""Read what an agent did with git, and copy its commits to the run's repository.

Its git directory may be damaged or configured in any way, so refs are read as files, and git gets only its objects and
its index.
"""

import contextlib
import re
import stat
import tempfile
from collections.abc import Collection
from pathlib import Path

from fleettrio._util.files import read_regular
from fleettrio.runs.git.command import Change, Git, GitError, lines
from fleettrio.runs.git.git_folders import ID, head_of, logged, refs_of, text_of
from fleettrio.runs.git.objects import Objects
from fleettrio.runs.git.worktree_files import files_below, mode_of


class History:
    """The commits in the worktree of `git`, whose attempt began with those in `given`."""

    def __init__(self, objects: Objects, git: Git, given: Collection[str]) -> None:
        self._git = git
        self._scratch = objects.path
        self._folder = folder = git.cwd / ".git"
        self._borrowing = git.using(GIT_ALTERNATE_OBJECT_DIRECTORIES=".git/objects")
        self._known = {*given, *re.findall(rf"(?m)^{ID}", text_of(objects.shared_refs))}
        self._refs = refs = refs_of(folder)
        head = head_of(folder, refs)
        merging = text_of(folder / "MERGE_HEAD").split()
        names = {tip: ref.split("/", 2)[-1] for ref, tip in refs.items() if not ref.startswith("refs/remotes/")}
        names |= dict.fromkeys(self._logged("logs/refs/stash"), "stash")
        linked = (name for name in files_below(folder / "worktrees") if name.endswith("logs/HEAD"))
        logs = ("logs/HEAD", *(f"worktrees/{name}" for name in linked))
        stashed = (text_of(folder / name) for name in ("MERGE_AUTOSTASH", "rebase-merge/autostash"))
        tips = {head, *merging, *names, *stashed, *(tip for log in logs for tip in self._logged(log))}
        self._new = self._fetch(sorted(tip for tip in tips - self._known if re.fullmatch(ID, tip)))
        self._names = {self._new[tip]: name for tip, name in names.items() if tip in self._new}
        self.tips = (sorted(self._new.values()), sorted(self._names.items()))
        """The new commits, and the names of those that have one."""
        self._usable = {*self._known, *self._new.values()}
        self.head = self.head_in(folder)
        """Empty if it cannot be read."""
        self.merging = [commit for commit in merging if commit in self._usable]
        self.is_rebasing = any(mode_of(folder, name) for name in ("rebase-merge", "rebase-apply", "sequencer"))

    def head_in(self, folder: Path) -> str:
        """Return the commit of the worktree with this git directory, or "" if it cannot be read."""
        head = head_of(folder, self._refs)
        return head if head in self._usable else ""

    def has_index(self, original: Path) -> bool:
        """Return whether the agent's index is still a copy of `original`."""
        with contextlib.suppress(OSError):
            return read_regular(self._folder / "index", original.stat().st_size) == original.read_bytes()
        return False

    def staged(self, tree: str) -> tuple[list[Change], list[str]]:
        """Return how the agent's index differs from `tree`, and the conflicts that it has marked as resolved."""
        if self.head and stat.S_ISREG(mode_of(self._folder, "index")):
            git = self._borrowing.using(GIT_INDEX_FILE=self._folder / "index")
            with contextlib.suppress(GitError):
                resolved = [entry.partition("\t")[2] for entry in git.fields("ls-files", "--resolve-undo")]
                return git.changes("diff-index", "--cached", tree, "--"), resolved
        return [], []

    def sparse(self) -> set[str]:
        """Return the files that are absent only because of a sparse checkout."""
        if self.head and mode_of(self._folder, "info/sparse-checkout"):
            with contextlib.suppress(GitError):
                entries = self._borrowing.using(GIT_INDEX_FILE=self._folder / "index").fields("ls-files", "-t")
                return {entry[2:] for entry in entries if entry[0] == "S" and not mode_of(self._git.cwd, entry[2:])}
        return set()

    def side_work(self, reached: Collection[str]) -> dict[str, str]:
        """Map the tips that `reached` does not lead to, to the name of their branch or tag, `stash`, or ""."""
        tips = set(self._new.values()).difference(reached)
        if not tips:
            return {}
        revisions = lines([*tips, *(f"^{commit}" for commit in (*reached, *self._known))])
        rows = [line.split() for line in self._git("rev-list", "--parents", "--stdin", data=revisions).splitlines()]
        parents = {parent for row in rows for parent in row[1:]}
        return {tip: self._names.get(tip, "") for tip, *_ in rows if tip in self._names or tip not in parents}

    def _logged(self, log: str) -> list[str]:
        return [tip for tip, _ in logged(self._folder / log)]

    def _fetch(self, tips: list[str]) -> dict[str, str]:
        """Copy the tips whose history is complete and valid, and map them to their commits."""
        if not tips:
            return {}
        try:
            commits = self._borrowing.commits(tips)
            revisions = lines([*commits.values(), *(f"^{commit}" for commit in self._known)])
            with tempfile.TemporaryFile(dir=self._scratch) as pack:
                self._borrowing.copy(
                    "pack-objects", "-q", "--revs", "--stdout", "--window=0", data=revisions, into=pack
                )
                pack.seek(0)
                self._git("unpack-objects", "-q", "--strict", data=pack)
            self._git("rev-list", "--objects", "--quiet", "--stdin", data=revisions)
        except GitError:
            half = len(tips) // 2
            return self._fetch(tips[:half]) | self._fetch(tips[half:]) if half else {}
        return commits
