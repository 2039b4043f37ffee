"""`bench growth`: what each feature costs with a usual input, and with one ten times as large.

The scenarios in `projects` and `messages` use only what users call. `meter` measures all processes of their host.

Each scenario runs once at each size, on a new standalone host, so a ratio of 0.1 is linear growth. The conflicting
tasks are only four times as many. Peak memory is the largest process in samples 30 ms apart: usually the daemon, with
what earlier cases on that host left. A script on the PATH counts git processes, which adds a shell's start to each.
"""

import functools
from collections.abc import Callable, Iterator, Mapping
from typing import NamedTuple

from fleettrio.bench.benchmarks.tenfold import messages, projects
from fleettrio.bench.benchmarks.tenfold.meter import Cost, Meter, metered
from fleettrio.bench.context import Context
from fleettrio.bench.results import Row, ratio_at_least, row
from fleettrio.bench.samples import Samples


class Scenario(NamedTuple):
    """Actions on one host. `titles` selects the costs to report, and `N` in a title stands for the size."""

    play: Callable[[Meter, int], object]
    sizes: tuple[int, int]
    titles: Mapping[str, str]


_HOST = {
    "map": "Python's map to one worker, N messages",
    "since": "status --since, N messages",
    "python-history": "Python's whole history, N messages",
    "each": "send --each, a task for every 20 of N messages",
    "socket-send": "the socket's send_many, a tenth of N messages",
    "socket-read": "20 times the socket's status and search, N messages",
    **{name: f"{name}, N messages" for name in ("list", "status", "inbox", "history", "trace", "doctor", "backup")},
    "search": "history --search, N messages",
    "mcp": "20 times MCP's list, trace and search, N messages",
    "dashboard": "5 times the dashboard's events with a search, N messages",
    "attachment": "send --attach and files, N times 2 KiB",
}
_PLAN = {"plan": "run, a plan of N steps", "review": "review, N steps", "markdown": "review --markdown, N steps"}
_LATER = {"prune": "prune, N commits after a merge", "next-night": "the next run, N commits after a merge"}
SCENARIOS = {
    "plan": Scenario(projects.plan, (5, 50), _PLAN),
    "conflicts": Scenario(projects.conflicts, (10, 40), {"conflicts": "run, N tasks that conflict in a changelog"}),
    "files": Scenario(projects.large_repository, (2_000, 20_000), {"files": "run, 4 conflicting tasks, N files"}),
    "commits": Scenario(projects.later_commits, (200, 2_000), _LATER),
    "drop": Scenario(
        projects.drop, (100, 1_000), {"blocked": "run, N blocked steps", "drop": "drop half of N chained steps"}
    ),
    "drop-list": Scenario(
        functools.partial(projects.drop, is_chain=False),
        (100, 1_000),
        {"drop-list": "drop half of N independent steps"},
    ),
    "host": Scenario(messages.busy_host, (2_000, 20_000), _HOST),
}
_UNITS = {"cpu": "s", "memory": "MiB", "git": "processes", "printed": "bytes"}
_LABELS = {"cpu": "CPU time", "memory": "peak memory", "git": "git processes", "printed": "output"}
_MAX_GROWTH = {
    "conflicts.git": 4 * 1.5,  # four times the tasks, each with half as many processes again
    "prune.git": 1.5,
    "next-night.git": 1.5,
    "drop.cpu": 8,
    "drop.printed": 12,
    "drop-list.cpu": 8,
    "since.cpu": 3,
}
"""The goals. Other cases have rows only for CPU time and memory."""


def measure(context: Context, scenarios: Mapping[str, Scenario] = SCENARIOS) -> Iterator[Row]:
    for name, scenario in scenarios.items():
        usual, large = (_play(context, name, scenario, size) for size in scenario.sizes)
        for case, title in scenario.titles.items():
            yield from _case_rows(case, title, scenario.sizes, usual[case], large[case])
        if "settlement" in large:
            task, settlement = (Samples((large[each].cpu,)) for each in ("task", "settlement"))
            title = f"CPU time of a settlement, {scenario.sizes[1]:,} files"
            yield row("growth.settlement", title, "s", settlement, task, peer_name="task", goal=ratio_at_least(1 / 2))


def _case_rows(case: str, title: str, sizes: tuple[int, int], usual: Cost, large: Cost) -> Iterator[Row]:
    for what, unit in _UNITS.items():
        limit = _MAX_GROWTH.get(f"{case}.{what}")
        if limit or what in ("cpu", "memory"):
            ours, peer = (Samples((getattr(cost, what),)) for cost in (large, usual))
            row_id, name = f"growth.{case}.{what}", f"{title}: {_LABELS[what]}"
            goal = ratio_at_least(1 / limit) if limit else None
            yield row(row_id, name, unit, ours, peer, peer_name=str(sizes[0]), goal=goal, at={"size": sizes[1]})


def _play(context: Context, name: str, scenario: Scenario, size: int) -> dict[str, Cost]:
    context.progress.step(f"{name}, size {size:,}")
    with metered(context.folder / f"growth-{name}-{size}", projects.PROFILE) as meter:
        scenario.play(meter, size)
    return meter.costs
