"""The permissions of a client that nobody watches. It never gets fewer than its own settings give."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

import msgspec

from fleettrio.integrations.harnesses.requirements import find_setting

__all__ = ("Unattended",)


class Unattended(msgspec.Struct, frozen=True):
    """A client that starts in `cwd`, and may edit `worktree` and run `commands`, or else do `everything`."""

    commands: tuple[str, ...]
    everything: bool
    worktree: Path
    cwd: Path
    env: Mapping[str, str]
    automatic: bool = True
    """Whether it may use a mode in which its provider reviews requests."""

    def setting(self, key: str, files: tuple[str, ...]) -> object:
        """Return one of the client's settings, or None. The arguments are as for `Setting`."""
        return find_setting(key, files, self.env, self.cwd)[0]

    @property
    def add_dir(self) -> tuple[str, ...]:
        """The option by which a client that starts in a subfolder gets the whole worktree."""
        return () if self.cwd == self.worktree else (f"--add-dir={self.worktree}",)
