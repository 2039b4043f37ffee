"""Start a checkout's set-up, check and tear-down in their profile's sandbox, in the boundary, or in neither."""

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path

import msgspec

from fleettrio._util.shell_commands import Wrapper
from fleettrio.boundary.rules import Boundary, boundary_of
from fleettrio.boundary.scope import Scope, open_scope
from fleettrio.config.paths import Paths
from fleettrio.config.profiles import Profile
from fleettrio.config.sandbox import checkout_mounts, sandboxed
from fleettrio.config.settings import load_config
from fleettrio.errors import ConfigError
from fleettrio.integrations.harnesses import HARNESSES
from fleettrio.runs.model.records import Run
from fleettrio.runs.model.rights import guard_of_commands, permit_of


class GuardedShell:
    """Serves one set-up with its check and tear-down, for the profile as it is configured now."""

    def __init__(self, paths: Paths, run: Run, profile: str, checkout: Path) -> None:
        self._paths = paths
        self._run = run
        self._name = profile
        self._checkout = checkout
        self._profile = _configured(paths, profile)
        self._env = self._profile.env if self._profile else {}
        self._scope: Scope | None = None
        has_sandbox = bool(self._profile and self._profile.sandbox)
        self.guard = guard_of_commands(has_sandbox=has_sandbox, skips_permissions=run.options.skip_permissions)
        self._is_trusted = False

    @property
    def has_own_tmp(self) -> bool:
        return bool(self._scope and self._scope.has_own_tmp)

    def boundary(self) -> Boundary:
        return boundary_of(self._checkout, self._paths, os.environ | self._env, permit_of(self._run, self._name))

    @contextlib.contextmanager
    def opened(self, *, is_trusted: bool = False, wants_own_tmp: bool = False) -> Iterator[GuardedShell]:
        """Allow calls of `wrapper`. Commands that are trusted run outside the boundary."""
        self._is_trusted = is_trusted
        with contextlib.ExitStack() as stack:
            if self.guard == "boundary" and not is_trusted:
                self._scope = stack.enter_context(open_scope(self.boundary(), wants_own_tmp=wants_own_tmp))
            yield self

    def lending_ssh_agent(self) -> contextlib.AbstractContextManager[None]:
        """Only set-up gets it, for private dependencies."""
        if not self._scope:
            return contextlib.nullcontext()
        return self._scope.lending_ssh_agent((os.environ | self._env).get("SSH_AUTH_SOCK", ""))

    def wrapper(self, shell: tuple[str, ...]) -> Wrapper:
        if self._profile and self.guard == "sandbox":
            top = self._checkout.resolve()
            profile = msgspec.structs.replace(self._profile, command=shell)
            argv = sandboxed(profile, top / self._run.folder, top, checkout_mounts(top), self._paths, os.environ)
            return Wrapper(argv, self._env)
        if self.guard == "none" or self._is_trusted:
            return Wrapper(shell, self._env)
        assert self._scope, "it is not open"
        return Wrapper(self._scope.boundary.command(shell), self._env, self._scope.start)


def _configured(paths: Paths, name: str) -> Profile | None:
    """Return a profile, or None if it is built in."""
    config = load_config(paths=paths)
    profile = next((each for each in config.profiles if each.name == name), None)
    if not (profile or (name in HARNESSES and config.clients.builtin_profiles)):
        raise ConfigError([f"there is no longer a profile {name}"], hint=f"restore it in {paths.config_file}")
    return profile
