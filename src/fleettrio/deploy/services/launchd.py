"""Services as launchd agents in the user's GUI domain.

A stopped service is unloaded, because launchd would restart a loaded one that had failed. Its file stays in
`~/Library/LaunchAgents`, so it is loaded again at the next login.
"""

import os
import re
import time
from pathlib import Path

from fleettrio.deploy.services.manager import STOP_TIMEOUT_S, Manager, ManagerError, Role, Service, State
from fleettrio.errors import ConfigError

_POLL_S = 0.1


class Launchd(Manager):
    kind = "launchd"

    def file(self, role: Role) -> Path:
        return self._user_home / "Library" / "LaunchAgents" / f"{self.name(role)}.plist"

    def render(self, service: Service) -> bytes:
        import plistlib  # not at start-up: `up` and `down` write no file

        job = {
            "Label": self.name(service.role),
            "ProgramArguments": list(service.argv),
            "EnvironmentVariables": dict(service.env),
            "StandardOutPath": str(service.log),
            "StandardErrorPath": str(service.log),
            "RunAtLoad": True,
            "KeepAlive": {"SuccessfulExit": False},
            "ThrottleInterval": 5,
            "ExitTimeOut": STOP_TIMEOUT_S,
            "AbandonProcessGroup": service.role == "daemon",
            "ProcessType": "Interactive",  # agents inherit it, and launchd throttles the other types
        }
        try:
            return plistlib.dumps(job)
        except ValueError:
            raise ConfigError(
                ["a launchd agent cannot hold a path or variable that contains a control character or is not UTF-8"],
                hint="check PATH and the FLEETTRIO_ variables, then run the command again",
            ) from None

    def problem(self) -> str:
        try:
            self._run(["launchctl", "print", _domain()])
        except ManagerError as error:
            return str(error)
        return ""

    def state(self, role: Role) -> State:
        job = self._describe(role)
        if running := re.search(r"^\tpid = (\d+)$", job, re.MULTILINE):
            return State("running", int(running[1]))
        has_failed = re.search(r"^\tlast (exit code = [1-9]|terminating signal = )", job, re.MULTILINE)
        return State("failed" if has_failed else "stopped")

    def start(self, role: Role) -> None:
        if not self._describe(role):
            self._run(["launchctl", "bootstrap", _domain(), str(self.file(role))])
        self._run(["launchctl", "kickstart", self._target(role)])

    def stop(self, role: Role) -> None:
        if not self._describe(role):
            return
        failure = ManagerError(f"launchd did not unload {self.name(role)}", hint="check `fleettrio service status`")
        try:
            self._run(["launchctl", "bootout", self._target(role)])
        except ManagerError as error:  # also reported while the job is still exiting
            failure = error
        deadline = time.monotonic() + STOP_TIMEOUT_S + 5
        while self._describe(role):
            if time.monotonic() > deadline:
                raise failure
            time.sleep(_POLL_S)

    def remove(self, role: Role) -> None:
        self.file(role).unlink(missing_ok=True)

    def starts_at_boot(self) -> bool:
        return False

    def enable_start_at_boot(self) -> str:
        return "launchd starts the services when you log in; to start them at boot, turn on automatic login"

    def _enable(self, role: Role) -> None:
        self._run(["launchctl", "enable", self._target(role)])

    def _describe(self, role: Role) -> str:
        """Return launchd's description of the job, or an empty string if it is not loaded."""
        try:
            return self._run(["launchctl", "print", self._target(role)])
        except ManagerError:
            return ""

    def _target(self, role: Role) -> str:
        return f"{_domain()}/{self.name(role)}"


def _domain() -> str:
    return f"gui/{os.getuid()}"
