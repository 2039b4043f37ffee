"""Store commits durably in a run's repository, and lend its objects to other git directories.

Objects are only ever added. Refs are written as plain files, so a kill leaves no lock behind.
"""

import hashlib
import os
import shutil
import time
from collections.abc import Sequence
from pathlib import Path

from fleettrio._util.files import make_folder, sync_folder, write_atomic
from fleettrio._util.usertext import escaped
from fleettrio.runs.git.command import Git, lines

BRANCH = "refs/heads/fleettrio-task"
"""The branch on which an attempt starts."""
ORIGIN_HEAD = "refs/remotes/origin/HEAD"
USER_ATTRIBUTES = "git/attributes"
"""The caller's `core.attributesFile` in a git directory. git finds it there if that is its `XDG_CONFIG_HOME`."""
_DEFAULTS = b"[core]\nautocrlf = false\neol = native\n"
"""Overrides the configuration of the host's user, unless the caller's has these too."""
_SETTINGS = f"""\
[core]
attributesFile = .git/{USER_ATTRIBUTES}
excludesFile = {os.devnull}
bare = false
logAllRefUpdates = true
[gc]
auto = 0
[maintenance]
auto = false
[commit]
gpgSign = false
[filter "lfs"]
clean =
smudge =
process =
required =
"""
"""Nobody is there to unlock a signing key, and what Git LFS stores in a checkout would be deleted with it.

Empty values override the user's, but `git lfs install --local` can still replace them.
"""
_CLOCK_STEP_S = 2
_SHA1_DIGITS = 40


def hash_name(commit: str) -> str:
    """Return the hash function of a commit's repository."""
    return "sha1" if len(commit) == _SHA1_DIGITS else "sha256"


def write_durably(path: Path, data: bytes) -> None:
    make_folder(path.parent)
    write_atomic(path, data, path.with_name(f".{os.urandom(8).hex()}.lock"), replace=True)
    sync_folder(path.parent)


class Objects:
    """The bare repository at `path`. Threads may share it."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.git = Git(path, {}).using(GIT_DIR=path, GIT_OBJECT_DIRECTORY=path / "objects", XDG_CONFIG_HOME=path)
        self.shared_refs = path / "shared-refs"
        """The `packed-refs` of each checkout."""
        self.include = path.parent / "include"
        """The ignored files that each checkout gets."""
        self._synced_at = 0.0

    def commit(self, tree: str, parents: Sequence[str], message: str) -> str:
        """Create a commit, or return the one that was created from the same arguments."""
        text = "\n".join(map(escaped, message.strip().split("\n"))) or "Task"
        name = hashlib.sha256(" ".join((tree, *parents, text)).encode()).hexdigest()[:32]
        ref = self.path / "refs/kept" / name
        if ref.exists():
            commit = ref.read_text().strip()
        else:
            options = (word for parent in parents for word in ("-p", parent))
            commit = self.git("commit-tree", *options, tree, data=os.fsdecode(f"{text}\n".encode()))
        self.keep(commit, name)
        return commit

    def keep(self, commit: str, name: str = "") -> None:
        """Give a commit a ref. git has flushed the contents of its objects, but not their names."""
        now = time.time()
        objects = self.path / "objects"
        for folder in (*objects.glob("??"), objects / "pack", objects):
            if folder.exists() and folder.stat().st_mtime >= min(now, self._synced_at) - _CLOCK_STEP_S:
                sync_folder(folder)
        self._synced_at = now
        write_durably(self.path / "refs/kept" / (name or f"commit-{commit}"), f"{commit}\n".encode())

    def lend(self, tree: Path, commit: str) -> None:
        """Create `tree/.git`, at `commit` and without an index."""
        git_dir = tree / ".git"
        for name in ("objects/info", "objects/pack", "refs/heads", "refs/tags", "info", "hooks"):
            (git_dir / name).mkdir(parents=True)
        # The relative path survives a move of the home. Git LFS follows only the absolute one.
        borrowed = (os.path.relpath(self.path / "objects", git_dir / "objects"), str(self.path.resolve() / "objects"))
        (git_dir / "objects/info/alternates").write_bytes(os.fsencode(lines(borrowed)))
        (git_dir / "config").write_bytes(_DEFAULTS + (self.path / "config").read_bytes() + _SETTINGS.encode())
        (git_dir / BRANCH).write_text(f"{commit}\n")
        (git_dir / "HEAD").write_text(f"ref: {BRANCH}\n")
        shutil.copyfile(self.shared_refs, git_dir / "packed-refs")
        for name in ("shallow", "info/exclude", "info/attributes", USER_ATTRIBUTES, ORIGIN_HEAD):
            if (self.path / name).exists():
                (git_dir / name).parent.mkdir(parents=True, exist_ok=True)
                shutil.copyfile(self.path / name, git_dir / name)
