"""What a run costs for each task, if the agent and the check take no time."""

from __future__ import annotations

import contextlib
import itertools
import json
import shlex
import statistics
import time
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import psutil

from fleettrio.bench.benchmarks.many_agents import rss_mib
from fleettrio.bench.context import Context
from fleettrio.bench.processes import MeasurementFailed
from fleettrio.bench.results import Row, at_most, ratio_at_least, row
from fleettrio.bench.samples import Samples
from fleettrio.demo.repository import Repository
from fleettrio.schema.runs import ListRuns, OneTask
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import COMMAND

__all__ = ("measure",)

_AGENT = f'cat > $(mktemp task-XXXXXXXX); exec {shlex.join(COMMAND)} reply "$FLEETTRIO_MSG_ID" done'
_PROFILE = f"""
[[profile]]
name = "instant"
command = ["sh", "-c", {json.dumps(_AGENT)}]
runtime = "process"
cwd = "/"
runs = true
"""
_POLL_S = 1.0


class _Cost(NamedTuple):
    task_s: float
    """The whole run, divided by its tasks."""
    interval_s: float
    """The median time from the start of one task to that of the next."""
    peak_mib: float


def measure(context: Context, files: int = 10_000, sizes: tuple[int, int] = (40, 400)) -> Iterator[Row]:
    """Time one short and one long run, each with one agent on a new host."""
    context.progress.step(f"creating a repository of {files:,} files")
    project = Repository.create(context.folder / "run-project", "README", "0\n")
    project.git("config", "gc.auto", "0")
    project.git("config", "maintenance.auto", "false")
    for number in range(files - 1):
        path = project.folder / f"package-{number // 500}/module-{number // 20}/file-{number}"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(f"{number:>15}\n" * 64)
    project.commit("lead", "README", "1\n")
    short, long = (_run(context, project.folder, size) for size in sizes)

    ours = Samples((long.task_s,))
    peer = Samples((short.task_s,))
    yield row("runs.task", f"time per task in a run of {sizes[0]}, {files:,} files", "s", peer, goal=at_most(3))
    title = f"time per task in a run of {sizes[1]}"
    notes = [f"without start-up and combining: {long.interval_s:.2f} s against {short.interval_s:.2f} s"]
    yield row("runs.growth", title, "s", ours, peer, peer_name=str(sizes[0]), goal=ratio_at_least(1), notes=notes)
    peak = Samples((max(short.peak_mib, long.peak_mib),))
    yield row("runs.memory", "peak memory of the runner", "MiB", peak, goal=at_most(60))


def _run(context: Context, project: Path, size: int) -> _Cost:
    context.progress.step(f"a run of {size} tasks")
    tasks = context.folder / f"tasks-{size}.md"
    tasks.write_text("".join(f"- Add file {number}\n" for number in range(size)))
    peak_mib = 0.0
    with Fleet(None, "box", more=_PROFILE) as fleet, fleet["box"].client() as client:
        box = fleet["box"]
        options = ("--with", "instant:1", "--check", "true")
        with box.popen("run", str(tasks), *options, cwd=project) as command:
            while True:
                peak_mib = max(peak_mib, _runner_mib(box.pid))
                if command.poll():
                    raise MeasurementFailed(f"the run did not start: {command.communicate()[1].decode()}")
                runs = client.call("run.list", ListRuns()).runs
                if runs and runs[0].state in ("stalled", "finished"):
                    break
                time.sleep(_POLL_S if peak_mib else _POLL_S / 20)
        [run] = runs
        attempts = [each for n in range(size) for each in client.call("run.task", OneTask("", run.id, n + 1)).history]
    problems = {f"{each.outcome} {each.detail}" for each in attempts if each.outcome != "passed"}
    if run.exit_code or problems:
        raise MeasurementFailed(f"not every task passed and was combined: {run.reason or '; '.join(problems)}")
    starts = [each.started_at for each in attempts]
    interval_ms = statistics.median(later - earlier for earlier, later in itertools.pairwise(starts))
    return _Cost((run.since - run.created_at) / size / 1_000, interval_ms / 1_000, peak_mib)


def _runner_mib(daemon: int) -> float:
    for child in psutil.Process(daemon).children():
        with contextlib.suppress(psutil.Error, ProcessLookupError, MeasurementFailed):  # it has exited
            if "fleettrio.runs" in child.cmdline():
                return rss_mib(child.pid, peak=True)
    return 0.0
