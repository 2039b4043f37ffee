"""One of a run's checkouts, with the set-up and the check that run in it."""

from __future__ import annotations

import errno
import os
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import msgspec

from fleettrio._util.shell_commands import Wrapper, end_commands, run_command
from fleettrio.config.paths import Paths
from fleettrio.config.sandbox import checkout_mounts, sandboxed
from fleettrio.config.settings import load_config
from fleettrio.errors import ConfigError
from fleettrio.integrations.harnesses import HARNESSES
from fleettrio.runs.git.repository import Repository
from fleettrio.runs.host.store import RunStore, is_disk_full

__all__ = ("Verdict", "Workspace", "require_space", "wrapper_for")


class Verdict(NamedTuple):
    """`passed`, `check-failed`, `check-error` or `setup-error`, with the end of the output."""

    outcome: str
    output: str


def require_space(folder: Path) -> None:
    """Raise `OSError` if the disk is full, in which case a failure says nothing about a task."""
    if is_disk_full(folder):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), str(folder))


def wrapper_for(paths: Paths, profile: str, checkout: Path, cwd: Path) -> Wrapper:
    """Return the sandbox and the variables of a profile, as it is configured now."""
    config = load_config(paths=paths)
    for found in config.profiles:
        if found.name == profile:
            shell = msgspec.structs.replace(found, command=Wrapper().argv)
            top = checkout.resolve()
            argv = sandboxed(shell, top / cwd.relative_to(checkout), top, checkout_mounts(top), paths, os.environ)
            return Wrapper(argv, found.env)
    if profile in HARNESSES and config.clients.builtin_profiles:
        return Wrapper()
    raise ConfigError([f"there is no longer a profile {profile}"], hint=f"restore it in {paths.config_file}")


class Workspace:
    """The checkout `name`, whose commands get the sandbox and environment of `profile`."""

    def __init__(self, paths: Paths, store: RunStore, repository: Repository, name: str, profile: str) -> None:
        self._paths = paths
        self._store = store
        self._profile = profile
        self.checkout = repository.checkout(name)
        self.cwd = self.checkout.path / store.run().folder

    def reset(self, commit: str, merge: str = "") -> None:
        require_space(self._store.folder)
        end_commands(self.cwd)
        self.checkout.reset(commit, merge)

    def set_up(self, is_cancelled: Callable[[], bool]) -> Verdict:
        code, output = self._run(self._store.run().options.setup, is_cancelled)
        return Verdict("passed" if code == 0 else "setup-error", output)

    def check(self, is_cancelled: Callable[[], bool]) -> Verdict:
        with self.checkout.checking():
            code, output = self._run(self._store.run().options.check, is_cancelled)
        return Verdict({0: "passed", None: "check-error"}.get(code, "check-failed"), output)

    def verify(self, commit: str, is_cancelled: Callable[[], bool]) -> Verdict:
        """Check out a commit, set it up and check it."""
        self.reset(commit)
        verdict = self.set_up(is_cancelled)
        return self.check(is_cancelled) if verdict.outcome == "passed" else verdict

    def remove(self) -> None:
        end_commands(self.cwd)
        self.checkout.remove()

    def _run(self, line: str, is_cancelled: Callable[[], bool]) -> tuple[int | None, str]:
        if not line:
            return 0, ""
        wrapper = wrapper_for(self._paths, self._profile, self.checkout.path, self.cwd)
        result = run_command(line, self.cwd, wrapper, self._store.run().options.idle_timeout_s, is_cancelled)
        if result.code != 0:
            require_space(self._store.folder)
        return result.code, result.output
