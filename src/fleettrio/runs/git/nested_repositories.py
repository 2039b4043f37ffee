"""Distinguish local work from upstream commits in a clone or a submodule within a checkout."""

import contextlib
import os
import re
import stat
import tempfile
from pathlib import Path

from fleettrio.runs.git.command import Git, GitError, lines
from fleettrio.runs.git.git_folders import ID, git_folder, head_of, logged, refs_of, text_of
from fleettrio.runs.git.worktree_files import changed_files, files_below, mode_of

_MOVES = ("checkout:", "reset:", "branch:")
"""The reflog messages of commands that create no commit."""
_REFTABLE = "[core]\nrepositoryFormatVersion = 1\n[extensions]\nrefStorage = reftable\nobjectFormat = {}\n"


class NestedRepository:
    """The repository in the folder `name` of the checkout `top`. `git` lends it a scratch index, and stores nothing."""

    def __init__(self, git: Git, name: str, top: Path) -> None:
        folder = git_folder(git.cwd / name)
        self._folder = folder if folder.is_relative_to(top.resolve()) else Path(os.devnull)
        objects = re.sub(r'["\\]', r"\\\g<0>", f"{self._folder}/objects")
        self.git = git.using(
            GIT_WORK_TREE=git.cwd / name,
            GIT_INDEX_FILE=f"{git.env['GIT_INDEX_FILE']}.nested",
            GIT_ALTERNATE_OBJECT_DIRECTORIES=f'"{objects}"',
        )
        shown = re.findall(rf"(?m)^({ID}) (.+)", self._from_reftable("show-ref", "--head"))
        self._refs = refs_of(self._folder) | {ref: tip for tip, ref in shown}
        self.head = self._refs.get("HEAD") or head_of(self._folder, self._refs)

    def load(self, commit: str) -> bool:
        """Fill the scratch index with `commit`. If that cannot be read, leave it empty and return False."""
        Path(self.git.env["GIT_INDEX_FILE"]).unlink(missing_ok=True)
        return bool(commit and self.head) and not self.git.run("read-tree", commit, codes=(0, 128)).returncode

    def committed_files(self) -> set[str]:
        """Return the files that are the same as in its `HEAD`."""
        with contextlib.suppress(GitError):
            if self.load(self.head):
                return set(self.git.fields("ls-files")).difference(changed_files(self.git))
        return set()

    def export(self, patch: Path, since_ns: int) -> bool:
        """Write its own commits and stashes as patches, and return whether it has any. Its upstream may be huge.

        It has none if no ref has changed since `since_ns`, or if it is a linked worktree, which only borrows them.
        """
        logs = [self._folder / "logs" / name for name in files_below(self._folder / "logs")]
        stored = (self._folder / at / name for at in ("refs", "reftable") for name in files_below(self._folder / at))
        is_linked = (self._folder / "commondir").exists()
        if is_linked or not any(path.lstat().st_ctime_ns > since_ns for path in (*logs, *stored)):
            return False
        remote = self._folder / "logs/refs/remotes"
        entries = [entry for log in logs if not log.is_relative_to(remote) for entry in logged(log)]
        reflogs = self._from_reftable("log", "-g", "--exclude=refs/remotes/*", "--all", "--format=%H %gs")
        entries += re.findall(rf"(?m)^({ID}) (.*)", reflogs)
        tips = {tip for tip, message in entries if not message.startswith(_MOVES)}
        tips.update(tip for ref, tip in self._refs.items() if ref.startswith(("refs/heads/", "refs/stash")))
        upstream = {tip for tip, message in entries if message.startswith("clone:")}
        upstream.update(tip for ref, tip in self._refs.items() if ref.startswith("refs/remotes/"))
        for name in ("FETCH_HEAD", "shallow"):
            upstream.update(re.findall(rf"(?m)^{ID}", text_of(self._folder / name)))
        if not (own := sorted(tip for tip in tips - upstream if re.fullmatch(ID, tip) and int(tip, 16))):
            return False
        git = self.git.using(GIT_SHALLOW_FILE=self._folder / "shallow")
        known = git.commits(tip for tip in upstream if re.fullmatch(ID, tip))
        revisions = lines([*own, *(f"^{tip}" for tip in known)])
        rows = git("rev-list", "--reverse", "--parents", "--stdin", data=revisions).splitlines()
        if rows:
            patch.parent.mkdir(parents=True, exist_ok=True)
            first_parents = lines(" ".join(row.split()[:2]) for row in rows)
            with patch.open("wb") as file:
                options = ("--format=email", "--binary", "--root", "--always")
                git.copy("diff-tree", *options, "--stdin", data=first_parents, into=file)
        return bool(rows)

    def _from_reftable(self, *command: str) -> str:
        """Run a command on its refs if they are in a reftable, which only git can read. Its settings are not used."""
        if not stat.S_ISDIR(mode_of(self._folder, "reftable")):
            return ""
        with tempfile.TemporaryDirectory() as scratch:
            Path(scratch, "refs").mkdir()
            Path(scratch, "reftable").symlink_to(self._folder / "reftable")
            Path(scratch, "HEAD").write_text("ref: refs/heads/.invalid\n")
            Path(scratch, "config").write_text(_REFTABLE.format(self.git("rev-parse", "--show-object-format")))
            return self.git.using(GIT_DIR=scratch)(*command, codes=(0, 1, 128))
