"""Count a process's instructions and fsyncs with Valgrind's cachegrind, which needs no hardware counters."""

import os
import pathlib
import re
import shlex
import shutil
import subprocess
from collections.abc import Mapping, Sequence
from typing import Any

from fleettrio.errors import FleetTrioError

REPEATABLE = {"PYTHONHASHSEED": "0", "PYTHONDONTWRITEBYTECODE": "", "PYTHONUNBUFFERED": ""}
"""The environment that fixes hash collisions, and lets an earlier run cache the bytecode for a counted one."""
_TIMEOUT_S = 600.0


class CountingFailed(FleetTrioError):
    """Valgrind is missing, or a counted process failed."""


def snapshot() -> int:
    """Make Valgrind log this process's instructions so far, and return the id to pass to `Cachegrind.instructions`."""
    if (pid := os.fork()) == 0:
        os._exit(0)
    os.waitpid(pid, 0)
    return pid


def run_to_end(command: Sequence[str], env: Mapping[str, str], cwd: pathlib.Path, stdin: bytes = b"") -> int:
    """Run a program and return its process id. Raises `CountingFailed` unless it succeeds."""
    pipes: dict[str, Any] = {"stdin": subprocess.PIPE, "stdout": subprocess.DEVNULL, "stderr": subprocess.PIPE}
    with subprocess.Popen(command, env=env, cwd=cwd, **pipes) as process:
        try:
            _, errors = process.communicate(stdin, _TIMEOUT_S)
        except subprocess.TimeoutExpired:
            raise CountingFailed(f"{shlex.join(command)} did not finish within {_TIMEOUT_S:g} s") from None
        finally:
            process.kill()
    if process.returncode != 0:
        last_error = errors.decode(errors="replace").strip().rpartition("\n")[2]
        raise CountingFailed(f"{shlex.join(command)} exited with {process.returncode}: {last_error}")
    return process.pid


class Cachegrind:
    """The counts of processes that were started with `command`, which logs to one file per process in `folder`."""

    def __init__(self, folder: pathlib.Path) -> None:
        if shutil.which("valgrind") is None:
            raise CountingFailed("valgrind is not on PATH", hint="install it: apt-get install valgrind")
        self._log = folder / "valgrind"
        self.command = (
            "valgrind",
            "--tool=cachegrind",
            "--cache-sim=no",
            "--cachegrind-out-file=/dev/null",
            "--trace-syscalls=yes",
            "--vgdb=no",
            f"--log-file={self._log}.%p",
        )

    def instructions(self, pid: int) -> int:
        """Return the instructions of a process that has exited. A fork includes those of its parent before the fork."""
        found = re.search(rb"I\s+refs:\s+([\d,]+)", self._read(pid))
        if found is None:
            raise CountingFailed(f"valgrind wrote no instruction count for process {pid}")
        return int(found[1].replace(b",", b""))

    def total(self) -> int:
        """Return the instructions of all processes that logged to the folder. Each counts from its last `exec`."""
        return sum(self.instructions(int(log.suffix[1:])) for log in self._log.parent.glob(f"{self._log.name}.*"))

    def fsyncs(self, pid: int) -> int:
        """Return the calls to `fsync` and `fdatasync` that a process has made so far."""
        return len(re.findall(rb"\) sys_f(?:data)?sync ", self._read(pid)))

    def _read(self, pid: int) -> bytes:
        log = self._log.with_suffix(f".{pid}")
        return log.read_bytes() if log.exists() else b""
