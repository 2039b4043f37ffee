"""The services of a home, and the interface that systemd and launchd implement."""

import abc
import copy
import hashlib
import os
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import ClassVar, Literal, Self, get_args

import msgspec

from fleettrio.config.paths import Paths
from fleettrio.errors import FleetTrioError
from fleettrio.identity.private_files import write_private

type Role = Literal["broker", "daemon", "courier"]
ROLES: tuple[Role, ...] = get_args(Role.__value__)
"""The roles in start order."""
STOP_TIMEOUT_S = 60
"""The time that a manager allows between SIGTERM and SIGKILL."""


class ManagerError(FleetTrioError):
    """The service manager is unreachable or has refused a request."""


class Service(msgspec.Struct, frozen=True):
    """A program to keep running. It gets `env` in addition to the manager's own variables."""

    role: Role
    description: str
    argv: tuple[str, ...]
    env: Mapping[str, str]
    log: Path


class State(msgspec.Struct, frozen=True):
    """The manager's view of a service. `failed` includes a service that is about to be restarted."""

    name: Literal["running", "stopped", "failed", "unknown"]
    pid: int = 0


class Manager(abc.ABC):
    """One user's service manager, restricted to the services of one home. Every method blocks."""

    kind: ClassVar[str]

    def __init__(self, paths: Paths, env: Mapping[str, str]) -> None:
        self._env = dict(env)
        self._user_home = Path(env.get("HOME") or os.path.expanduser("~"))
        self._state_folder = os.path.realpath(paths.state_dir)

    def for_state_folder(self, folder: Path) -> Self:
        """Return the manager for the home whose state folder had this real path."""
        other = copy.copy(self)
        other._state_folder = str(folder)
        return other

    def name(self, role: Role) -> str:
        """Return the service's name, which differs for each home."""
        return f"fleettrio-{role}-{hashlib.sha256(os.fsencode(self._state_folder)).hexdigest()[:8]}"

    def installed(self) -> list[Role]:
        """Return the roles that have a service file, in start order. The manager is not contacted."""
        return [role for role in ROLES if os.path.exists(self.file(role))]

    def is_current(self, service: Service) -> bool:
        """Return whether `service` is installed exactly as given. Raise `ConfigError` if it cannot be expressed."""
        text, file = self.render(service), self.file(service.role)
        return file.exists() and file.read_bytes() == text

    def install(self, service: Service) -> None:
        """Write and enable a service, without starting it. A new file is removed again if the manager refuses it."""
        file = self.file(service.role)
        is_new = not file.exists()
        write_private(file, self.render(service), replace=True)  # an overridden setting may contain a password
        try:
            self._enable(service.role)
        except ManagerError:
            if is_new:
                file.unlink()
            raise

    @abc.abstractmethod
    def file(self, role: Role) -> Path:
        """Return the path of the service's file, which need not exist."""

    @abc.abstractmethod
    def render(self, service: Service) -> bytes:
        """Return the contents of the service's file. Raise `ConfigError` for a value that it cannot hold."""

    @abc.abstractmethod
    def problem(self) -> str:
        """Explain why the manager is unreachable, or return an empty string."""

    @abc.abstractmethod
    def state(self, role: Role) -> State:
        """Ask the manager for the service's state."""

    @abc.abstractmethod
    def start(self, role: Role) -> None:
        """Start the service unless it is running. Do not wait until it is ready."""

    @abc.abstractmethod
    def stop(self, role: Role) -> None:
        """Stop the service, cancel any pending restart and wait for its process to exit."""

    @abc.abstractmethod
    def remove(self, role: Role) -> None:
        """Disable a stopped service and delete its file. This works even if the manager is unreachable."""

    @abc.abstractmethod
    def starts_at_boot(self) -> bool:
        """Return whether the services run while the user is not logged in."""

    @abc.abstractmethod
    def enable_start_at_boot(self) -> str:
        """Try to make the services start at boot. Return advice if they will not, or else an empty string."""

    @abc.abstractmethod
    def _enable(self, role: Role) -> None:
        """Make the manager use the service's current file, and start the service at each login or boot."""

    def _run(self, argv: Sequence[str]) -> str:
        """Run one of the manager's commands and return its output. Raise `ManagerError` if it fails."""
        try:
            limit = STOP_TIMEOUT_S + 15
            done = subprocess.run(
                argv, stdin=subprocess.DEVNULL, capture_output=True, env=self._env, timeout=limit, check=False
            )
        except OSError as error:
            raise ManagerError(f"cannot run {argv[0]}: {error.strerror}") from None
        except subprocess.TimeoutExpired:
            reason = "no response"
        else:
            if done.returncode == 0:
                return done.stdout.decode(errors="replace")
            reason = " ".join(done.stderr.decode(errors="replace").split()) or f"exit code {done.returncode}"
        raise ManagerError(f"`{' '.join(argv)}` failed: {reason}", hint="check `fleettrio service status`")
