"""Scenarios with runs. Each takes a size, and leaves its costs in the meter."""

import bisect
import itertools
import json
import shlex
import statistics
from collections.abc import Container
from pathlib import Path

from fleettrio.bench.benchmarks.tenfold.meter import Cost, Meter
from fleettrio.bench.processes import MeasurementFailed
from fleettrio.demo.repository import Repository
from fleettrio.schema.runs import AttemptView, ListRuns, OneTask
from fleettrio.testing.histories import import_commits
from fleettrio.testing.hosts import COMMAND, unconfined_options

_AGENT = f"""
prompt=$(cat)
case $prompt in *"Give up"*) exit 1 ;; esac
if [ -e .git/MERGE_HEAD ]; then
    sed -i '/^[<=>]/d' news.txt
else
    echo "$FLEETTRIO_MSG_ID" > "$(mktemp feature-XXXXXXXX)"
    case $prompt in *changelog*) echo "- $FLEETTRIO_MSG_ID" >> news.txt ;; esac
fi
sh check
exec {shlex.join(COMMAND)} reply "$FLEETTRIO_MSG_ID" done
"""
"""Adds a file, and a line to the changelog if asked. Settles a conflict by keeping both sides."""
PROFILE = f"""
[[profile]]
name = "script"
command = ["sh", "-c", {json.dumps(_AGENT)}]
runtime = "process"
cwd = "/"
runs = true
"""
_CHECK = "stat -c '%i %w' check >> {log}\ntest -s news.txt\n"
"""Logs the inode and birth time of a file that no task changes, by which the gate tells checkouts apart."""
_LOGGED = "Add feature {}, and mention it in the changelog"


def new_project(meter: Meter, task: str, tasks: int, files: int = 20) -> Repository:
    """Create a repository, and a list of tasks from the template `task`."""
    project = Repository.create(meter.folder / "project", "news.txt", "Changes\n\n")
    project.git("config", "gc.auto", "0")
    project.git("config", "maintenance.auto", "false")
    pages = {f"book-{number % 50}/page-{number}": f"{number:>31}\n" * 64 for number in range(files)}
    check = _CHECK.format(log=shlex.quote(str(meter.folder / "checks.log")))
    import_commits(project.folder, [pages | {"check": check}])
    _tasks_file(meter).write_text("".join(f"- {task.format(number)}\n" for number in range(tasks)))
    return project


def _tasks_file(meter: Meter) -> Path:
    return meter.folder / "tasks.md"


def measure_run(meter: Meter, name: str, project: Repository, *more: str, codes: Container[int] = (0,)) -> None:
    """Measure a run from its command to its review."""
    options = ("--with", "script:1", "--check", "sh check", "--no-base-check", "--wait", *unconfined_options(), *more)
    meter.time(name, "run", str(_tasks_file(meter)), *options, cwd=project.folder, codes=codes)


def plan(meter: Meter, steps: int) -> None:
    """Run a chain of steps, and review it."""
    project = new_project(meter, _LOGGED, steps)
    measure_run(meter, "plan", project, "--in-order")
    meter.time("review", "review", cwd=project.folder)
    meter.time("markdown", "review", "--markdown", cwd=project.folder)


def conflicts(meter: Meter, tasks: int, files: int = 20) -> None:
    """Run tasks that all add a line to the same place, so that each but the first needs a settlement."""
    measure_run(meter, "conflicts", new_project(meter, _LOGGED, tasks, files))
    if (settled := sum(each.is_settlement for each in _attempts(meter))) != tasks - 1:
        raise MeasurementFailed(f"{tasks} conflicting tasks had {settled} settlements")


def large_repository(meter: Meter, files: int) -> None:
    """Run four conflicting tasks. Add the median CPU time from one `task` to the next, and that of a `settlement`."""
    conflicts(meter, 4, files)
    meter.costs["files"] = meter.costs["conflicts"]
    samples, attempts = meter.costs["files"].cpu_at, _attempts(meter)

    def cpu_at(time_ms: int) -> float:
        return samples[bisect.bisect(samples, (time_ms / 1_000,))][1]

    totals = sorted(cpu_at(each.started_at) for each in attempts if not each.is_settlement)
    meter.costs["task"] = Cost(statistics.median(later - earlier for earlier, later in itertools.pairwise(totals)))

    settlements = [each for each in attempts if each.is_settlement]
    conversation = settlements[0]  # all of them share it
    meter.costs["settlement"] = Cost(
        (cpu_at(conversation.ended_at) - cpu_at(conversation.started_at)) / len(settlements)
    )


def _attempts(meter: Meter) -> list[AttemptView]:
    with meter.host.client() as client:
        [run] = client.call("run.list", ListRuns()).runs
        details = [client.call("run.task", OneTask("", run.id, n + 1)) for n in range(sum(run.counts.values()))]
    return [attempt for each in details for attempt in each.history]


def later_commits(meter: Meter, commits: int) -> None:
    """Merge a run, edit one of its lines in each of many commits, then prune and run the extended list."""
    project = new_project(meter, _LOGGED, 2)
    measure_run(meter, "first-night", project, "--in-order")
    project.git("merge", "--quiet", "run/tasks/all")
    changes = (project.folder / "news.txt").read_text().rstrip()
    import_commits(project.folder, [{"news.txt": f"{changes} (revision {number})\n"} for number in range(commits)])
    if "run/tasks/all" not in meter.time("prune", "prune", cwd=project.folder):
        raise MeasurementFailed("prune did not find the merged branch")
    with _tasks_file(meter).open("a") as file:
        file.write(f"- {_LOGGED.format('of the next night')}\n")
    measure_run(meter, "next-night", project, "--in-order")
    if len(json.loads(meter.command("review", "--json", cwd=project.folder))["tasks"]) != 1:
        raise MeasurementFailed("the next run repeated merged tasks")


def drop(meter: Meter, steps: int, *, is_chain: bool = True) -> None:
    """Drop the second half of a plan whose first step has failed. The others form a chain, or follow only that."""
    project = new_project(meter, "Give up on feature {}", 1)
    with _tasks_file(meter).open("a") as file:
        file.writelines(f"- Add feature {n}\n  After: {n if is_chain else 1}\n" for n in range(1, steps))
    measure_run(meter, "blocked", project, "--attempts", "1", codes=(3,))
    name = "drop" if is_chain else "drop-list"
    meter.time(name, "review", f"{steps // 2 + 1}-{steps}", "--drop", cwd=project.folder, codes=(3, 6))
