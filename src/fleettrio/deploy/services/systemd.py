"""Services as systemd user units. They need systemd 240 or later, or 242 if Python's path contains `$`."""

import contextlib
import os
from collections.abc import Mapping
from pathlib import Path

from fleettrio._util.systemd import is_lingering
from fleettrio.config.paths import Paths
from fleettrio.deploy.services.manager import STOP_TIMEOUT_S, Manager, ManagerError, Role, Service, State
from fleettrio.errors import ConfigError

_POLICY: Mapping[Role, tuple[str, ...]] = {
    # Agents that the daemon starts stay in its control group unless they get their own scope. They must outlive it,
    # and it must outlive an agent that runs out of memory.
    "daemon": ("KillMode=process", "OOMPolicy=continue"),
    # `broker run` shuts RabbitMQ down in order. If it is killed instead, systemd removes the rest of the node.
    "broker": ("KillMode=mixed",),
    "courier": (),
}


class Systemd(Manager):
    kind = "systemd"

    def __init__(self, paths: Paths, env: Mapping[str, str]) -> None:
        # `su` and cron do not set the variable, although the user's manager may be running.
        super().__init__(paths, {"XDG_RUNTIME_DIR": f"/run/user/{os.getuid()}", **env})

    def name(self, role: Role) -> str:
        return f"{super().name(role)}.service"

    def file(self, role: Role) -> Path:
        # Not XDG_CONFIG_HOME: the manager's value need not be this shell's, and every shell must find the file.
        return self._user_home / ".config" / "systemd" / "user" / self.name(role)

    def render(self, service: Service) -> bytes:
        program, *arguments = service.argv
        if any(character in program for character in "\"'\\"):
            raise ConfigError(
                [f"systemd cannot run {program}, because its path contains a quote or a backslash"],
                hint="install fleettrio in another directory",
            )
        if "$" in program:
            program = f":{program}"  # turns off variable substitution; `$$` is not unescaped in a program's path
        lines = [
            "# Written by `fleettrio service install`. To override a setting, use `systemctl --user edit`.",
            "[Unit]",
            f"Description={_literal(service.description, 'the path of the home')}",
            *([f"After={self.name('broker')}"] if service.role == "daemon" else []),
            "StartLimitIntervalSec=0",
            "",
            "[Service]",
            f"ExecStart={_quoted(program, 'the path of Python')} {' '.join(arguments)}",
            *(f"Environment={_quoted(f'{name}={value}', name)}" for name, value in sorted(service.env.items())),
            f"StandardOutput=append:{_literal(str(service.log), 'the path of the log')}",
            "StandardError=inherit",
            "Restart=on-failure",
            "RestartSec=5",
            f"TimeoutStopSec={STOP_TIMEOUT_S}",
            *_POLICY[service.role],
            "",
            "[Install]",
            "WantedBy=default.target",
        ]
        return "".join(f"{line}\n" for line in lines).encode()

    def problem(self) -> str:
        try:
            self._systemctl("show", "--property=Version")
        except ManagerError as error:
            return str(error)
        return ""

    def state(self, role: Role) -> State:
        output = self._systemctl("show", "--property=ActiveState,SubState,MainPID", self.name(role))
        found = dict(line.partition("=")[::2] for line in output.splitlines())
        if pid := int(found.get("MainPID") or 0):
            return State("running", pid)
        has_failed = found.get("ActiveState") == "failed" or found.get("SubState", "").startswith("auto-restart")
        return State("failed" if has_failed else "stopped")

    def start(self, role: Role) -> None:
        # Before systemd 254, `start` waits out the delay of a pending restart.
        self._systemctl("restart" if self.state(role).name == "failed" else "start", self.name(role))

    def stop(self, role: Role) -> None:
        if self.state(role).name != "stopped":  # systemctl fails for a unit that it cannot load
            self._systemctl("stop", self.name(role))

    def remove(self, role: Role) -> None:
        file = self.file(role)
        for verb in ("reset-failed", "disable"):
            with contextlib.suppress(ManagerError):
                self._systemctl(verb, file.name)
        (file.parent / "default.target.wants" / file.name).unlink(missing_ok=True)
        file.unlink(missing_ok=True)
        with contextlib.suppress(ManagerError):
            self._systemctl("daemon-reload")

    def starts_at_boot(self) -> bool:
        return is_lingering(self._env)

    def enable_start_at_boot(self) -> str:
        try:
            if not self.starts_at_boot():
                self._run(["loginctl", "--no-ask-password", "enable-linger", str(os.getuid())])
        except ManagerError as error:
            return (
                f"logging out will stop the services and their agents, because {error}; "
                f"to keep them running and start them at boot, run `sudo loginctl enable-linger {os.getuid()}`"
            )
        return ""

    def _enable(self, role: Role) -> None:
        # Given a path, the manager links the file if it has another XDG_CONFIG_HOME. It then reloads all units.
        self._systemctl("enable", str(self.file(role)))

    def _systemctl(self, *arguments: str) -> str:
        return self._run(["systemctl", "--user", *arguments])


def _literal(text: str, subject: str) -> str:
    """Escape the specifiers in a value that extends to the end of its line."""
    if not text.isprintable():
        raise ConfigError(
            [f"a systemd unit cannot hold {subject}, which contains a control character or is not UTF-8"],
            hint="change it, then run the command again",
        )
    return text.replace("%", "%%")


def _quoted(text: str, subject: str) -> str:
    escaped = _literal(text, subject).replace("\\", "\\\\").replace('"', '\\"')
    return f'"{escaped}"'
