"""What a run costs for each task, if the agent and the check take no time."""

import contextlib
import itertools
import json
import os
import shlex
import statistics
import subprocess
import sys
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
from fleettrio.git.safety import git_environment
from fleettrio.schema.runs import ListRuns, OneTask
from fleettrio.testing.agents import headless
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import COMMAND, unconfined_options

_WORK = "cat > $(mktemp task-XXXXXXXX)"
_AGENT = f'{_WORK}; exec {shlex.join(COMMAND)} reply "$FLEETTRIO_MSG_ID" done'
_PROFILE = f"""
[[profile]]
name = "instant"
command = ["sh", "-c", {json.dumps(_AGENT)}]
runtime = "process"
cwd = "/"
runs = true
"""
_CLIENT = f"""#!/bin/sh
[ "$1" = --version ] && exec echo 99.0.0
exec {shlex.join([sys.executable, "-IS", headless.__file__, f"{_WORK}; echo done"])} "$@"
"""
"""A stand-in for Claude Code, which the built-in profile drives."""
_LOOP = """
for number in $(seq "$1"); do
    git -C agent checkout -qf --detach "$2"
    git -C agent clean -qffdx
    (cd agent && sh -c 'echo task > $(mktemp task-XXXXXXXX)')
    git -C agent add -A
    git -C agent -c user.name=Agent -c user.email=agent@localhost commit -qm "Task $number"
    git -C check checkout -qf --detach "$(git -C agent rev-parse HEAD)"
    git -C check clean -qffdx
    (cd check && sh -c true)
done
"""
"""The least that gives each task a clean worktree, a commit, and a check in another clean worktree."""
_POLL_S = 1.0
_CHAIN_COST = 1.2


class _Cost(NamedTuple):
    task_s: float
    """The whole run, divided by its tasks."""
    interval_s: float
    """The median time from the start of one task to that of the next."""
    peak_mib: float


def measure(context: Context, files: int = 5_000, sizes: tuple[int, int] = (40, 400)) -> Iterator[Row]:
    """Time a shell loop and a short list, then that list with a built-in driver, unconfined, chained and longer.

    Each run has a new host and one agent, so a list gains nothing from parallelism, which a chain cannot have.
    """
    context.progress.step(f"creating a repository of {files:,} files")
    project = Repository.create(context.folder / "run-project", "README", "0\n")
    project.git("config", "gc.auto", "0")
    project.git("config", "maintenance.auto", "false")
    for number in range(files - 1):
        path = project.folder / f"package-{number // 500}/module-{number // 20}/file-{number}"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(f"{number:>15}\n" * 64)
    project.commit("lead", "README", "1\n")
    loop = Samples((_loop_s(context, project, sizes[0]),))
    short = _run(context, project.folder, sizes[0])
    peer = Samples((short.task_s,))
    title = f"time per task in a run of {sizes[0]}, {files:,} files"
    yield row("runs.task", title, "s", peer, loop, peer_name="shell loop", goal=ratio_at_least(1 / 4))
    unverified = "--no-verify"  # only a built-in profile would verify, which is work beyond the tasks
    driven = Samples((_run(context, project.folder, sizes[0], unverified, profile="claude").task_s,))
    title = "the same with a built-in driver and a stand-in client"
    yield row("runs.driver", title, "s", driven, loop, peer_name="shell loop", goal=ratio_at_least(1 / 6))

    unconfined = _run(context, project.folder, sizes[0], "--skip-permissions")
    chain = _run(context, project.folder, sizes[0], in_order=True)
    long = _run(context, project.folder, sizes[1])

    ours = Samples((long.task_s,))
    title = f"time per step in a chain of {sizes[0]}, with one agent like the list"
    steps = Samples((chain.task_s,))
    notes = [
        f"a step costs {chain.task_s / short.task_s:.2f} times a task of the list; the aim is {_CHAIN_COST} or less"
    ]
    yield row(
        "runs.chain", title, "s", steps, peer, peer_name="list", goal=ratio_at_least(1 / _CHAIN_COST), notes=notes
    )
    title = f"time per task in a run of {sizes[1]}"
    notes = [f"without start-up and combining: {long.interval_s:.2f} s against {short.interval_s:.2f} s"]
    yield row("runs.growth", title, "s", ours, peer, peer_name=str(sizes[0]), goal=ratio_at_least(1), notes=notes)
    added = Samples((1_000 * max(0.0, short.interval_s - unconfined.interval_s),))
    notes = [f"from one task to the next: {short.interval_s:.3f} s against {unconfined.interval_s:.3f} s"]
    yield row("runs.boundary", "time that the boundary adds to a task", "ms", added, goal=at_most(50), notes=notes)
    peak = Samples((max(short.peak_mib, chain.peak_mib, long.peak_mib),))
    yield row("runs.memory", "peak memory of the runner", "MiB", peak, goal=at_most(50))


def _loop_s(context: Context, project: Repository, size: int) -> float:
    """Return the loop's time for each task. Like that of a run, it includes the first checkouts."""
    context.progress.step(f"a shell loop of {size} tasks")
    folder = context.folder / "run-loop"
    folder.mkdir()
    base = project.git("rev-parse", "HEAD").strip()
    started = time.monotonic()
    for name in ("agent", "check"):
        project.git("worktree", "add", "-q", "--detach", str(folder / name))
    subprocess.run(
        ["sh", "-ec", _LOOP, "loop", str(size), base], cwd=folder, env=git_environment(str(folder)), check=True
    )
    return (time.monotonic() - started) / size


def _run(
    context: Context, project: Path, size: int, *more: str, in_order: bool = False, profile: str = "instant"
) -> _Cost:
    context.progress.step(f"a {'chain' if in_order else 'list'} of {size} tasks for {profile}")
    tasks = context.folder / f"tasks-{size}.md"
    tasks.write_text("".join(f"- Add file {number}\n" for number in range(size)))
    (program := context.folder / "run-programs/claude").parent.mkdir(exist_ok=True)
    program.write_text(_CLIENT)
    program.chmod(0o755)
    env = {"PATH": f"{program.parent}:{os.environ['PATH']}"}
    peak_mib = 0.0
    with Fleet(None, "box", more=_PROFILE, env=env) as fleet, fleet["box"].client() as client:
        box = fleet["box"]
        options = (
            "--with",
            f"{profile}:1",
            "--check",
            "true",
            *["--in-order"] * in_order,
            *unconfined_options(),
            *more,
        )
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
        details = [client.call("run.task", OneTask("", run.id, n + 1)) for n in range(size)]
    if sum(bool(each.task.after) for each in details) != (size - 1) * in_order:
        raise MeasurementFailed("the tasks were not run in the order that was asked for")
    attempts = [attempt for each in details for attempt in each.history]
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
