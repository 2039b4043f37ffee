"""A fake `launchctl` that really starts services, from their property lists alone.

Unlike launchd, it never restarts a service, and reports every exit that it did not cause as a failure. It follows the
manual page, and has not been compared with the real program.
"""

import contextlib
import os
import plistlib
import shlex
import signal
import sys
import time
from pathlib import Path

from fleettrio._util.processes import descendants_of, is_running


class FakeLaunchd:
    """The state of the fake, below the user's temporary home directory. `env` selects it instead of the machine's."""

    def __init__(self, home: Path) -> None:
        self.agents = home / "Library" / "LaunchAgents"
        self.folder = home / "launchd"
        self.unreachable = self.folder / "unreachable"
        self.env = {"HOME": str(home), "PATH": f"{self.folder}:{os.environ['PATH']}"}

    def create(self) -> None:
        self.folder.mkdir()
        command = shlex.join([sys.executable, "-P", __file__, self.env["HOME"]])
        (self.folder / "launchctl").write_text(f'#!/bin/sh\nexec {command} "$@"\n')
        (self.folder / "launchctl").chmod(0o700)

    def pid(self, name: str) -> int:
        record = self.folder / f"{name}.pid"
        pid = int(record.read_text()) if record.exists() else 0
        return pid if pid and is_running(pid) else 0

    def kill_all(self) -> None:
        """Send SIGKILL to every process of every service."""
        mains = [pid for record in self.folder.glob("*.pid") if (pid := self.pid(record.stem))]
        end_processes([pid for main in mains for pid in (main, *descendants_of(main))], signal.SIGKILL)

    def _job(self, name: str) -> dict:
        return plistlib.loads((self.agents / f"{name}.plist").read_bytes())

    def _start(self, name: str) -> None:
        if self.pid(name):
            return
        job = self._job(name)
        actions = [
            (os.POSIX_SPAWN_OPEN, 0, os.devnull, os.O_RDONLY, 0),
            (os.POSIX_SPAWN_OPEN, 1, job["StandardOutPath"], os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o644),
            (os.POSIX_SPAWN_DUP2, 1, 2),
        ]
        argv = ["/usr/bin/setsid", *job["ProgramArguments"]]  # some builds of Python lack `setsid=True`
        pid = os.posix_spawn(argv[0], argv, job["EnvironmentVariables"], file_actions=actions)
        (self.folder / f"{name}.pid").write_text(str(pid))

    def _stop(self, name: str) -> None:
        if pid := self.pid(name):
            rest = [] if self._job(name)["AbandonProcessGroup"] else descendants_of(pid)
            end_processes([pid], signal.SIGTERM)
            end_processes(rest, signal.SIGKILL)
        (self.folder / f"{name}.pid").unlink(missing_ok=True)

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
    fake = FakeLaunchd(Path(sys.argv[1]))
    if fake.unreachable.exists():
        sys.exit("Could not find domain")
    fake.launchctl(*sys.argv[2:])
