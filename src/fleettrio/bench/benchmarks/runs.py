"""What a run costs for each task, if the agent and the check take no time.

The repository has 5,000 files of 1 KiB. The agent is a shell command that adds a file, and the check is `true`. Each
run happens once, on a new standalone host with one agent, so a list gains nothing from parallelism, which a chain
cannot have.

The time spans the stored run's life, including its checkouts and the combined branch, and is divided by the number of
tasks. Fixed costs favour the longer run, so a note also gives the median interval between tasks. The runner's peak
memory is read every second, and excludes git's.
"""

import contextlib
import functools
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
from fleettrio.bench.processes import MeasurementFailed, Process
from fleettrio.bench.results import Row, at_most, ratio_at_least, row
from fleettrio.bench.samples import Samples
from fleettrio.client.connection import Client
from fleettrio.demo.repository import Repository
from fleettrio.git.safety import git_environment
from fleettrio.schema.runs import AttemptView, ListRuns, OneTask, RunSummary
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
[ "$1" = --version ] && exec echo {headless.VERSIONS["claude"]}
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


class _Cost(NamedTuple):
    task_s: float
    """The whole run, divided by its tasks."""
    interval_s: float
    """The median time from the start of one task to that of the next."""
    peak_mib: float


def measure(context: Context, files: int = 5_000, sizes: tuple[int, int] = (40, 400)) -> Iterator[Row]:
    """Time a shell loop and a short list, then that list with a built-in driver, unconfined, chained and longer."""
    project = _create_project(context, files)
    run = functools.partial(_run, context, project.folder)
    loop_s = _loop_s(context, project, sizes[0])
    short = run(sizes[0])
    title = f"time per task in a run of {sizes[0]}, {files:,} files"
    yield _time_row("runs.task", title, short, loop_s, "shell loop", 4)
    driven = run(sizes[0], "--no-verify", profile="claude")  # verification is work beyond the tasks
    yield _time_row("runs.driver", f"{title}, with a built-in driver", driven, loop_s, "shell loop", 6)

    unconfined, chain, long = run(sizes[0], "--skip-permissions"), run(sizes[0], in_order=True), run(sizes[1])
    title = f"time per step in a chain of {sizes[0]}, with one agent like the list"
    yield _time_row("runs.chain", title, chain, short.task_s, "list", 1.2)
    title = f"time per task in a run of {sizes[1]}"
    note = f"without start-up and combining: {long.interval_s:.2f} s against {short.interval_s:.2f} s"
    yield _time_row("runs.growth", title, long, short.task_s, str(sizes[0]), 1, note)
    added = Samples((1_000 * max(0.0, short.interval_s - unconfined.interval_s),))
    notes = [f"from one task to the next: {short.interval_s:.3f} s against {unconfined.interval_s:.3f} s"]
    yield row("runs.boundary", "time that the boundary adds to a task", "ms", added, goal=at_most(50), notes=notes)
    peak = Samples((max(short.peak_mib, chain.peak_mib, long.peak_mib),))
    yield row("runs.memory", "peak memory of the runner", "MiB", peak, goal=at_most(50))


def _time_row(row_id: str, title: str, cost: _Cost, peer_s: float, peer: str, slowdown: float, *notes: str) -> Row:
    """Compare the time per task with `peer_s`. The goal allows `slowdown` times as long."""
    ours, theirs = Samples((cost.task_s,)), Samples((peer_s,))
    return row(row_id, title, "s", ours, theirs, peer_name=peer, goal=ratio_at_least(1 / slowdown), notes=notes)


def _create_project(context: Context, files: int) -> Repository:
    context.progress.step(f"creating a repository of {files:,} files")
    project = Repository.create(context.folder / "run-project", "README", "0\n")
    project.git("config", "gc.auto", "0")
    project.git("config", "maintenance.auto", "false")
    for number in range(files - 1):
        path = project.folder / f"package-{number // 500}/module-{number // 20}/file-{number}"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(f"{number:>15}\n" * 64)
    project.commit("lead", "README", "1\n")
    return project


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
    options = ["--with", f"{profile}:1", "--check", "true", *unconfined_options(), *more]
    if in_order:
        options.append("--in-order")
    with Fleet(None, "box", more=_PROFILE, env=_install_client(context)) as fleet, fleet["box"].client() as client:
        with fleet["box"].popen("run", str(tasks), *options, cwd=project) as command:
            run, peak_mib = _watch(client, command, fleet["box"].pid)
        details = [client.call("run.task", OneTask("", run.id, n + 1)) for n in range(size)]
    if sum(bool(each.task.after) for each in details) != (size - 1 if in_order else 0):
        raise MeasurementFailed("the tasks were not run in the order that was asked for")
    return _cost(run, [attempt for each in details for attempt in each.history], size, peak_mib)


def _install_client(context: Context) -> dict[str, str]:
    """Write the stand-in for Claude Code, and return the environment that finds it."""
    program = context.folder / "run-programs/claude"
    program.parent.mkdir(exist_ok=True)
    program.write_text(_CLIENT)
    program.chmod(0o755)
    return {"PATH": f"{program.parent}:{os.environ['PATH']}"}


def _watch(client: Client, command: Process, daemon: int) -> tuple[RunSummary, float]:
    """Wait until the run ends, and return it with its runner's peak memory in MiB."""
    peak_mib = 0.0
    while True:
        peak_mib = max(peak_mib, _runner_mib(daemon))
        if command.poll():
            raise MeasurementFailed(f"the run did not start: {command.communicate()[1].decode()}")
        runs = client.call("run.list", ListRuns()).runs
        if runs and runs[0].state in ("stalled", "finished"):
            return runs[0], peak_mib
        time.sleep(_POLL_S if peak_mib else _POLL_S / 20)


def _cost(run: RunSummary, attempts: list[AttemptView], size: int, peak_mib: float) -> _Cost:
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
