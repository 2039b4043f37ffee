"""Count a process's instructions and fsyncs with Valgrind's cachegrind, which needs no hardware counters."""

from __future__ import annotations

import pathlib
import re
import shutil

from fleettrio.errors import FleetTrioError

__all__ = ("REPEATABLE", "Cachegrind", "CountingFailed", "valgrind")

REPEATABLE = {"PYTHONHASHSEED": "0"}
"""The environment that makes hash collisions the same in every run."""


class CountingFailed(FleetTrioError):
    """Valgrind is missing, or a counted process failed."""


def valgrind(*options: str) -> list[str]:
    """Return the start of a command line that runs a program under Valgrind. Raises `CountingFailed`."""
    if shutil.which("valgrind") is None:
        raise CountingFailed("valgrind is not on PATH", hint="install it: apt-get install valgrind")
    return ["valgrind", *options]


class Cachegrind:
    """The counts of processes that were started with `command`, which logs to one file per process in `folder`."""

    def __init__(self, folder: pathlib.Path) -> None:
        self._log = folder / "valgrind"
        self.command = valgrind(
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

    def fsyncs(self, pid: int) -> int:
        """Return the calls to `fsync` and `fdatasync` that a process has made so far."""
        return len(re.findall(rb"\) sys_f(?:data)?sync ", self._read(pid)))

    def _read(self, pid: int) -> bytes:
        log = self._log.with_suffix(f".{pid}")
        return log.read_bytes() if log.exists() else b""
