"""A client that nobody watches."""

import os
from collections.abc import Mapping
from pathlib import Path

import msgspec

from fleettrio.boundary.rules import Boundary, boundary_of
from fleettrio.config.paths import Paths, resolve_paths
from fleettrio.core.model.permit import Permit
from fleettrio.integrations.edits.conflicts import lookup
from fleettrio.integrations.harnesses.requirements import find_setting, read_settings, settings_files


class Unattended(msgspec.Struct, frozen=True):
    """A client that starts in `cwd`, and may edit `worktree` and do what `permit` says."""

    permit: Permit
    worktree: Path
    cwd: Path
    env: Mapping[str, str]

    def setting(self, key: str, files: tuple[str, ...]) -> object:
        """Return one of the client's settings, or None. The arguments are as for `Setting`."""
        return find_setting(key, files, self.env, self.cwd)[0]

    def values(self, key: str, files: tuple[str, ...]) -> list[object]:
        """Return what each of these files has for a setting, or None. A later one takes precedence."""
        return [lookup(read_settings(file), *key.split(".")) for file in settings_files(files, self.env, self.cwd)]

    def merged(self, key: str, files: tuple[str, ...]) -> list[str]:
        """Return the strings of a list, or the keys of a table, from all of these files."""
        values = self.values(key, files)
        return [each for value in values if isinstance(value, (list, dict)) for each in value if isinstance(each, str)]

    def without_project(self) -> Unattended:
        """Return the same client without the project's settings, which an agent can write."""
        return msgspec.structs.replace(self, cwd=Path(os.devnull))

    @property
    def paths(self) -> Paths:
        return resolve_paths(self.env)

    @property
    def has_terminal(self) -> bool:
        return not self.permit.journal

    @property
    def hook_spool(self) -> Path:
        """Where the hooks of a client in a terminal save their events while the daemon is down."""
        return self.paths.run_dir / "hooks"

    @property
    def run_folder(self) -> Path:
        """No agent can write there."""
        return self.worktree.parent.parent

    @property
    def settings_file(self) -> Path:
        return settings_file_of(self.worktree)

    @property
    def shell_script(self) -> Path:
        """A file that the client can run, and cannot change."""
        return self.run_folder / f"{self.worktree.name}.sh"

    def boundary(self) -> Boundary:
        """Return the boundary of its run's commands."""
        return boundary_of(self.worktree, self.paths, self.env, self.permit)

    @property
    def add_dir(self) -> tuple[str, ...]:
        """The option by which a client that starts in a subfolder gets the whole worktree."""
        return () if self.cwd == self.worktree else (f"--add-dir={self.worktree}",)


def settings_file_of(worktree: Path) -> Path:
    """Return the file for settings that may be secret. Its client can read it, and the runner removes it."""
    return worktree.parent.parent / f"{worktree.name}.settings.json"


def enforced_sandbox(client: str, cause: str) -> str:
    """Say why a client that must use its own sandbox can run no command."""
    problem = f"{client} must use its own sandbox ({cause}), which cannot start inside the run's boundary"
    return f"{problem}; use another client, or add --skip-permissions, with which only that sandbox limits it"
