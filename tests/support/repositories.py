"""Real git repositories for tests, with controlled commit times and authors."""

import contextlib
import os
import subprocess
from pathlib import Path

MESSAGE_TIME = 2_100_000_000_000
"""The time, in milliseconds, at which a test's message was written.

It is far in the future, so that changes made by a test are also newer than a message from a real daemon.
"""
NO_MAINTENANCE = {"GIT_CONFIG_COUNT": "1", "GIT_CONFIG_KEY_0": "maintenance.auto", "GIT_CONFIG_VALUE_0": "false"}
"""Keeps each commit, merge and fetch from starting a second process."""


class Repo:
    """A git worktree. Times are given in minutes after `MESSAGE_TIME`."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder

    @classmethod
    def new(cls, folder: Path, **files: str) -> Repo:
        folder.mkdir(parents=True)
        repo = cls(folder)
        repo.git("init", "-q", "-b", "main", "--template=")  # copying the sample hooks would double the cost
        (folder / ".git/hooks").mkdir()
        (folder / ".git/info").mkdir()
        (folder / ".git/info/exclude").touch()
        if files:
            repo.commit(-60, "lead", **files)
        return repo

    def git(self, *command: str, at_min: float = -60, by: str = "lead") -> str:
        env = {name: value for name, value in os.environ.items() if not name.startswith("GIT_")}
        when = f"@{MESSAGE_TIME // 1000 + int(at_min * 60)} +0000"
        env |= {"GIT_CONFIG_NOSYSTEM": "1", "GIT_CONFIG_GLOBAL": os.devnull, "GIT_ALLOW_PROTOCOL": "file"}
        env |= NO_MAINTENANCE
        for who in ("AUTHOR", "COMMITTER"):
            env |= {f"GIT_{who}_NAME": by, f"GIT_{who}_EMAIL": f"{by}@example.org", f"GIT_{who}_DATE": when}
        done = subprocess.run(["git", *command], cwd=self.folder, env=env, capture_output=True, text=True, check=True)
        return done.stdout.strip()

    def write(self, at_min: float, **files: str) -> None:
        """Write files with the given modification time. The keyword `a__b_rs` names the file `a/b.rs`."""
        for name, content in files.items():
            file = self.folder / name.replace("__", "/").replace("_", ".")
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_text(content)
            seconds = MESSAGE_TIME / 1000 + at_min * 60
            os.utime(file, (seconds, seconds))

    def commit(self, at_min: float, by: str, **files: str) -> str:
        self.write(at_min, **files)
        self.git("add", "-A")
        self.git("commit", "-q", "--allow-empty", "-m", "change", at_min=at_min, by=by)
        return self.head

    def worktree(self, folder: Path, branch: str) -> Repo:
        self.git("worktree", "add", "-q", "-b", branch, str(folder))
        return Repo(folder)

    @property
    def head(self) -> str:
        with contextlib.suppress(OSError):  # only a loose branch of the main worktree can be read without git
            branch = (self.folder / ".git/HEAD").read_text().removeprefix("ref: ").strip()
            if (commit := (self.folder / ".git" / branch).read_text().strip()).isalnum():
                return commit
        return self.git("rev-parse", "HEAD")

    @property
    def cwd(self) -> str:
        return str(self.folder)
