"""The demo's git project, of which the lead and the coder each have a clone."""

import os
import subprocess
from pathlib import Path

from fleettrio.errors import FleetTrioError


class Repository:
    """A git working tree, isolated from the user's git configuration and hooks."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder

    @classmethod
    def create(cls, folder: Path, name: str, text: str) -> Repository:
        """Create a repository with a single commit that adds the file `name`."""
        folder.mkdir(parents=True)
        repository = cls(folder)
        repository.git("init", "--quiet", "--initial-branch", "main")
        repository.commit("lead", name, text)
        return repository

    def clone(self, folder: Path) -> Repository:
        self.git("clone", "--quiet", str(self.folder), str(folder))
        return Repository(folder)

    def commit(self, author: str, name: str, text: str) -> None:
        """Write `text` to the file `name` and commit it as `author`."""
        (self.folder / name).write_text(text, "utf-8")
        self.git("add", "--all")
        self.git("commit", "--quiet", "--message", f"Update {name}", author=author)

    def git(self, *command: str, author: str = "lead") -> str:
        env = {name: value for name, value in os.environ.items() if not name.startswith("GIT_")}
        env |= {"GIT_CONFIG_NOSYSTEM": "1", "GIT_CONFIG_GLOBAL": os.devnull}
        for role in ("AUTHOR", "COMMITTER"):
            env |= {f"GIT_{role}_NAME": author, f"GIT_{role}_EMAIL": f"{author}@example.org"}
        try:
            result = subprocess.run(
                ["git", *command], cwd=self.folder, env=env, capture_output=True, text=True, check=False
            )
        except FileNotFoundError as error:
            raise FleetTrioError("git is not installed on this machine", hint="apt-get install git") from error
        if result.returncode != 0:
            raise FleetTrioError(f"git {command[0]}: {result.stderr.strip()}")
        return result.stdout.strip()
