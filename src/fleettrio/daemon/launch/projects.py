"""The repositories that this host keeps for `spawn --from-here`: `projects/NAME-ID` in the state folder.

One has no files checked out, and no remote. It is not bare, because clients trust a worktree by its main one.
"""

from __future__ import annotations

import re
import shutil
import tempfile
from collections.abc import Mapping
from pathlib import Path

import trio

from fleettrio.daemon.launch.errors import LaunchError
from fleettrio.daemon.launch.worktree import run_git
from fleettrio.wire.selectors import PROJECT_CHARS

__all__ = ("Projects",)


class Projects:
    """Finds and creates the repositories in `folder`. A project is identified by its root commit."""

    def __init__(self, folder: Path, env: Mapping[str, str]) -> None:
        self._folder = folder
        self._env = env
        self._creation = trio.Lock()

    def find(self, project: str) -> Path:
        """Return the project's repository. Raises `LaunchError`."""
        if found := self._find(project):
            return found
        raise LaunchError("worktree", "the project has not been sent to this host")

    async def prepare(self, project: str, name: str, user: str, email: str) -> Path:
        """Return the project's repository, created if necessary, with this author. Raises `LaunchError`."""
        async with self._creation:
            path = self._find(project) or await self._create(project, name)
            for key, value in (("user.name", user), ("user.email", email)):
                if value and value.isprintable():
                    await run_git(path, self._env, "config", "--", key, value)
        return path

    def _find(self, project: str) -> Path | None:
        return min(self._folder.glob(f"*-{project[:PROJECT_CHARS]}"), default=None)

    async def _create(self, project: str, name: str) -> Path:
        name = re.sub(r"^[.-]|[^A-Za-z0-9._-]", "_", name[:40]) or "project"
        self._folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        draft = Path(tempfile.mkdtemp(dir=self._folder, prefix=".new_"))
        try:
            hashing = "sha1" if len(project) == 40 else "sha256"
            await run_git(draft, self._env, "init", "--quiet", "--template=", f"--object-format={hashing}")
            return Path(await trio.Path(draft).rename(self._folder / f"{name}-{project[:PROJECT_CHARS]}"))
        finally:
            shutil.rmtree(draft, ignore_errors=True)
