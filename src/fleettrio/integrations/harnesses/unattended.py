"""A client that nobody watches."""

import os
from collections.abc import Mapping
from pathlib import Path

import msgspec

from fleettrio.boundary.rules import Boundary, boundary_of
from fleettrio.config.paths import Paths, resolve_paths
from fleettrio.core.model.permit import Permit
from fleettrio.integrations.harnesses.requirements import find_setting


class Unattended(msgspec.Struct, frozen=True):
    """A client that starts in `cwd`, and may edit `worktree` and do what `permit` says."""

    permit: Permit
    worktree: Path
    cwd: Path
    env: Mapping[str, str]

    def setting(self, key: str, files: tuple[str, ...]) -> object:
        """Return one of the client's settings, or None. The arguments are as for `Setting`."""
        return find_setting(key, files, self.env, self.cwd)[0]

    def merged(self, key: str, files: tuple[str, ...]) -> list[str]:
        """Return the strings of a list, or the keys of a table, from all of these files."""
        values = (self.setting(key, (file,)) for file in files)
        return [each for value in values if isinstance(value, (list, dict)) for each in value if isinstance(each, str)]

    def without_project(self) -> Unattended:
        """Return the same client without the project's settings, which an agent can write."""
        return msgspec.structs.replace(self, cwd=Path(os.devnull))

    @property
    def paths(self) -> Paths:
        return resolve_paths(self.env)

    @property
    def shell_script(self) -> Path:
        """A file that the client can run, and cannot change."""
        return self.worktree.parent.parent / f"{self.worktree.name}.sh"

    def boundary(self) -> Boundary:
        """Return the boundary of its run's commands."""
        return boundary_of(self.worktree, self.paths, self.env, self.permit)

    @property
    def add_dir(self) -> tuple[str, ...]:
        """The option by which a client that starts in a subfolder gets the whole worktree."""
        return () if self.cwd == self.worktree else (f"--add-dir={self.worktree}",)
