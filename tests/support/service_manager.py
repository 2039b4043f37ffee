"""Fake `systemctl`, `loginctl` and `launchctl` programs that really start services, from their files alone.

`systemctl enable` and `disable` are the real program in offline mode. A test compares `read_unit` with systemd's own
parser. Unlike a real manager, the fakes never restart a service, and report every exit that they did not cause as a
failure. `launchctl` follows its manual page, and has not been compared with the real program.
"""

from __future__ import annotations

import contextlib
import dataclasses
import os
import plistlib
import shlex
import shutil
import signal
import subprocess
import sys
import time
from pathlib import Path

from fleettrio._util.processes import descendants_of, is_running


@dataclasses.dataclass
class Job:
    argv: list[str]
    env: dict[str, str]
    log: str
    spares_children: bool


def read_unit(file: Path) -> Job:
    settings = [line.replace("%%", "%").partition("=")[::2] for line in file.read_text().splitlines()]
    single = dict(settings)
    return Job(
        shlex.split(single["ExecStart"].replace('":', '"', 1)),
        dict(shlex.split(value)[0].split("=", 1) for key, value in settings if key == "Environment"),
        single["StandardOutput"].removeprefix("append:"),
        single.get("KillMode") == "process",
    )


def read_plist(file: Path) -> Job:
    job = plistlib.loads(file.read_bytes())
    return Job(job["ProgramArguments"], job["EnvironmentVariables"], job["StandardOutPath"], job["AbandonProcessGroup"])


class FakeManager:
    """The state of the fakes, below the user's temporary home directory."""

    def __init__(self, home: Path) -> None:
        self.home = home
        self.units = home / ".config" / "systemd" / "user"
        self.agents = home / "Library" / "LaunchAgents"
        self.folder = home / "manager"
        self.unreachable = self.folder / "unreachable"
        self.lingering = self.folder / "lingering"
        self.refuses_lingering = self.folder / "refuses-lingering"

    def create(self) -> dict[str, str]:
        """Write the programs, and return the variables that select them instead of the machine's."""
        (programs := self.folder / "bin").mkdir(parents=True)
        for name in ("systemctl", "loginctl", "launchctl"):
            command = shlex.join([sys.executable, "-P", __file__, str(self.home), name])
            (programs / name).write_text(f'#!/bin/sh\nexec {command} "$@"\n')
            (programs / name).chmod(0o700)
        path = f"{programs}:{os.environ['PATH']}"
        return {"HOME": str(self.home), "PATH": path, "XDG_RUNTIME_DIR": str(self.folder), "SHELL": "/bin/sh"}

    def enabled(self) -> list[str]:
        return sorted(link.name for link in self.units.glob("default.target.wants/*"))

    def boot(self) -> None:
        """Start all enabled units at once."""
        for name in self.enabled():
            self._start(name)

    def pid(self, name: str) -> int:
        record = self.folder / f"{name}.pid"
        pid = int(record.read_text()) if record.exists() else 0
        return pid if pid and is_running(pid) else 0

    def kill_all(self) -> None:
        """Send SIGKILL to every process of every service."""
        mains = [pid for record in self.folder.glob("*.pid") if (pid := self.pid(record.stem))]
        end_processes([pid for main in mains for pid in (main, *descendants_of(main))], signal.SIGKILL)

    def _job(self, name: str) -> Job:
        return read_unit(self.units / name) if name.endswith(".service") else read_plist(self.agents / f"{name}.plist")

    def _start(self, name: str) -> None:
        if self.pid(name):
            return
        job = self._job(name)
        actions = [
            (os.POSIX_SPAWN_OPEN, 0, os.devnull, os.O_RDONLY, 0),
            (os.POSIX_SPAWN_OPEN, 1, job.log, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o644),
            (os.POSIX_SPAWN_DUP2, 1, 2),
        ]
        pid = os.posix_spawn(job.argv[0], job.argv, job.env, file_actions=actions, setsid=True)
        (self.folder / f"{name}.pid").write_text(str(pid))

    def _stop(self, name: str) -> None:
        if pid := self.pid(name):
            rest = [] if self._job(name).spares_children else descendants_of(pid)
            end_processes([pid], signal.SIGTERM)
            end_processes(rest, signal.SIGKILL)
        (self.folder / f"{name}.pid").unlink(missing_ok=True)

    def systemctl(self, scope: str, verb: str, *arguments: str) -> None:
        assert scope == "--user"
        if verb in ("enable", "disable"):
            real = shutil.which("systemctl", path=os.defpath)
            offline = {"HOME": str(self.home), "XDG_RUNTIME_DIR": str(self.folder), "SYSTEMD_OFFLINE": "1"}
            subprocess.run([real, scope, verb, *arguments], env=offline, check=True)
        elif verb == "show" and len(arguments) == 2:
            pid, was_started = self.pid(arguments[1]), (self.folder / f"{arguments[1]}.pid").exists()
            states = ("active", "running") if pid else ("failed", "failed") if was_started else ("inactive", "dead")
            print(f"MainPID={pid}\nActiveState={states[0]}\nSubState={states[1]}")
        elif verb in ("start", "stop", "restart"):
            if verb != "start":
                self._stop(*arguments)
            if verb != "stop":
                self._start(*arguments)
        else:
            assert verb in ("show", "daemon-reload", "reset-failed")

    def loginctl(self, *arguments: str) -> None:
        if "enable-linger" not in arguments:
            print(f"Linger={'yes' if self.lingering.exists() else 'no'}")
        elif self.refuses_lingering.exists():
            sys.exit("Could not enable linger: Access denied")
        else:
            self.lingering.touch()

    def launchctl(self, verb: str, target: str, file: str = "") -> None:
        label = target.removeprefix(f"gui/{os.getuid()}").removeprefix("/")
        is_loaded = (self.folder / f"{label or Path(file).stem}.pid").exists()
        if verb == "bootstrap":
            assert not is_loaded
            self._start(Path(file).stem)
        elif verb == "enable" or not label:
            return
        elif not is_loaded:
            sys.exit(113)
        elif verb == "print":
            state = f"running\n\tpid = {pid}" if (pid := self.pid(label)) else "not running\n\tlast exit code = 1"
            print(f"{target} = {{\n\tstate = {state}\n}}")
        else:
            {"kickstart": self._start, "bootout": self._stop}[verb](label)


def end_processes(pids: list[int], how: signal.Signals) -> None:
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, how)
    while any(map(is_running, pids)):
        time.sleep(0.02)


if __name__ == "__main__":
    manager = FakeManager(Path(sys.argv[1]))
    if manager.unreachable.exists():
        sys.exit("Failed to connect to bus: No such file or directory")
    getattr(manager, sys.argv[2])(*sys.argv[3:])
