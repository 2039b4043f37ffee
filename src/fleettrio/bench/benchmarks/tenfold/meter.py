"""A standalone host, and what all its processes spend on an action."""

import contextlib
import dataclasses
import operator
import os
import resource
import shlex
import shutil
import sys
import threading
import time
from collections.abc import Container, Iterator
from pathlib import Path

import psutil

from fleettrio.bench.patches import patched
from fleettrio.bench.processes import MeasurementFailed
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import Host
from fleettrio.testing.waiting import wait_until

_LIMIT_S = 1_800.0
_GIT = '#!/bin/sh\nprintf . >> {log}\nexec {git} "$@"\n'


@dataclasses.dataclass(slots=True)
class Cost:
    """What an action has used."""

    cpu: float = 0.0
    """Seconds, of all processes."""
    memory: float = 0.0
    """The highest resident size of any process that a sample found, in MiB."""
    git: float = 0.0
    """The number of git processes."""
    printed: float = 0.0
    """The bytes of the commands' output."""
    steps: float = 0.0
    """Function calls and loop iterations. They are counted only under the gate's patch."""
    cpu_at: list[tuple[float, float]] = dataclasses.field(default_factory=list)
    """Samples of the Unix time and `cpu`."""


class Meter:
    """Measures actions on `host`, and keeps the cost of each in `costs`."""

    def __init__(self, host: Host, folder: Path, others: set[psutil.Process], sample_s: float | None) -> None:
        self.host, self.folder, self._others, self._sample_s = host, folder, others, sample_s
        self.costs: dict[str, Cost] = {}
        self._printed = 0

    def command(self, *arguments: str, cwd: Path | None = None, codes: Container[int] = (0,)) -> str:
        """Run a command as the operator, and return its output. Raises `MeasurementFailed`."""
        result = self.host.cli(*arguments, cwd=cwd, limit_s=_LIMIT_S)
        if result.code not in codes:
            raise MeasurementFailed(f"{result.command}: exit {result.code}\n{result.text[-2_000:]}{result.err}")
        self._printed += len(result.out) + len(result.err)
        return result.text

    def time(self, name: str, *arguments: str, cwd: Path | None = None, codes: Container[int] = (0,)) -> str:
        """Measure one command."""
        with self.measuring(name):
            return self.command(*arguments, cwd=cwd, codes=codes)

    @contextlib.contextmanager
    def measuring(self, name: str) -> Iterator[None]:
        """Measure the block, and the work that it leaves to the daemon's children."""
        cost, done = Cost(), threading.Event()
        sampler = threading.Thread(target=self._sample, args=(cost, done))
        self._wait_idle()
        before = self._totals()
        sampler.start()
        try:
            began = time.thread_time()
            yield
            own = time.thread_time() - began  # as a client of the socket or the dashboard
            self._wait_idle()
        finally:
            done.set()
            sampler.join()
        cost.cpu, cost.git, cost.printed, cost.steps = map(operator.sub, self._totals(), before, strict=True)
        cost.cpu += own
        self.costs[name] = cost

    def _wait_idle(self) -> None:
        wait_until("the daemon has no children", lambda: not psutil.Process(self.host.pid).children(), _LIMIT_S)

    def _totals(self) -> tuple[float, ...]:
        steps = sum(int.from_bytes(file.read_bytes(), sys.byteorder) for file in self.folder.glob("steps.*"))
        return self._usage()[0], (self.folder / "git.log").stat().st_size, self._printed, steps

    def _sample(self, cost: Cost, done: threading.Event) -> None:
        while True:
            cpu, memory = self._usage()
            cost.memory = max(cost.memory, memory)
            cost.cpu_at.append((time.time(), cpu))
            if done.wait(self._sample_s):
                return

    def _usage(self) -> tuple[float, float]:
        """Return the CPU seconds of all descendants, including those that have exited, and the MiB of the largest."""
        cpu, largest = sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]), 0
        for process in set(psutil.Process().children(recursive=True)) - self._others:
            with contextlib.suppress(psutil.Error):
                cpu += sum(process.cpu_times()[:4])
                largest = max(largest, process.memory_info().rss)
        return cpu, largest / 2**20


@contextlib.contextmanager
def metered(folder: Path, settings: str, patch: str = "", sample_s: float | None = 0.03) -> Iterator[Meter]:
    """Start a host with these settings, whose Python processes first run `patch`. Its files go in the new `folder`."""
    if (git := shutil.which("git")) is None:
        raise MeasurementFailed("git is not on PATH", hint="install it: apt-get install git")
    folder.mkdir()
    (folder / "git.log").touch()
    (folder / "git").write_text(_GIT.format(log=shlex.quote(str(folder / "git.log")), git=shlex.quote(git)))
    (folder / "git").chmod(0o700)
    env = {"PATH": f"{folder}{os.pathsep}{os.environ['PATH']}", **(patched(folder, patch) if patch else {})}
    others = set(psutil.Process().children(recursive=True))
    with Fleet(None, "box", more=settings, env=env) as fleet:
        yield Meter(fleet["box"], folder, others, sample_s)
