"""Synthetic git repositories with long histories."""

import os
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path

__all__ = ("TRACKED_FILE", "add_commit", "import_commits", "make_history")

TRACKED_FILE = "notes.txt"


def make_history(folder: Path, commits: int, author: str = "ann") -> Path:
    """Create a worktree with a linear history and no commit graph. Histories of different authors are unrelated."""
    script = "".join(
        f"commit refs/heads/main\ncommitter {author} <{author}@example.org> {1_600_000_000 + number} +0000\n"
        f"data 6\nchange\nM 644 inline {TRACKED_FILE}\ndata 9\n{number:08}\n\n"
        for number in range(commits)
    )
    folder.mkdir(parents=True)
    _git(folder, "init", "-b", "main")
    _git(folder, "fast-import", given=script)
    _git(folder, "reset", "--hard")
    return folder


def import_commits(folder: Path, commits: Sequence[Mapping[str, str]]) -> None:
    """Add commits to `main`, and check it out. Each commit maps paths to their new ASCII contents."""
    script = "reset refs/heads/main\nfrom refs/heads/main^0\n" + "".join(
        "commit refs/heads/main\ncommitter ann <ann@example.org> now\ndata 6\nchange\n"
        + "".join(f"M 644 inline {path}\ndata {len(text)}\n{text}\n" for path, text in files.items())
        for files in commits
    )
    _git(folder, "fast-import", "--date-format=now", given=script)
    _git(folder, "reset", "--hard")


def add_commit(folder: Path) -> None:
    """Add an empty commit, without starting git's maintenance."""
    options = ("user.name=ann", "user.email=ann@example.org", "maintenance.auto=false")
    _git(folder, *(word for option in options for word in ("-c", option)), "commit", "--allow-empty", "-m", "change")


def _git(folder: Path, *command: str, given: str = "") -> None:
    env = {name: value for name, value in os.environ.items() if not name.startswith("GIT_")}
    env |= {"GIT_CONFIG_NOSYSTEM": "1", "GIT_CONFIG_GLOBAL": os.devnull}
    subprocess.run(["git", *command], cwd=folder, env=env, input=given.encode(), capture_output=True, check=True)
