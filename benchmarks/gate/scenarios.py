"""Count the work in the scenarios of the benchmark `growth`, at the smallest sizes that show quadratic growth.

The counts are git processes, new checkouts, printed bytes and *steps*: the calls and jumps in fleettrio's own code, in
the command and the daemon. Steps exclude the work inside SQLite and other libraries, and no count detects a pause.
"""

import pathlib
import secrets
from collections.abc import Callable, Iterable

from benchmarks.gate import ROOT
from fleettrio.bench.benchmarks.tenfold import messages, projects
from fleettrio.bench.benchmarks.tenfold.meter import Meter, metered

_STEPS = """\
import mmap, sys
if "fleettrio.runs" not in sys.orig_argv:  # how often a runner polls depends on the load
    with open(f"{folder}/steps.{{os.getpid()}}", "w+b") as file:
        file.truncate(8)
        steps = memoryview(mmap.mmap(file.fileno(), 8)).cast("Q")

    def step(code, *_):
        if not code.co_filename.startswith({package!r}):
            return sys.monitoring.DISABLE
        steps[0] += 1

    sys.monitoring.use_tool_id(4, "steps")
    for event in (sys.monitoring.events.PY_START, sys.monitoring.events.JUMP):
        sys.monitoring.register_callback(4, event, step)
    sys.monitoring.set_events(4, sys.monitoring.events.PY_START | sys.monitoring.events.JUMP)
"""
"""Count the calls and jumps in fleettrio's code. Unlike Valgrind, this needs no seconds to start a daemon."""


def _task(meter: Meter) -> dict[str, float]:
    projects.measure_run(meter, "instant", projects.new_project(meter, "Add feature {}", 6))
    return {"git": meter.costs["instant"].git / 6}


def _conflicts(meter: Meter, tasks: int) -> dict[str, float]:
    projects.conflicts(meter, tasks)
    return {"git": meter.costs["conflicts"].git / tasks, "checkouts": _checkouts(meter)}


def _checkouts(meter: Meter) -> int:
    """Return the number of checkouts that were written from scratch, and used by an agent or a check."""
    return len(set((meter.folder / "checks.log").read_text().splitlines()))


def _commits(meter: Meter) -> dict[str, float]:
    projects.later_commits(meter, 100)
    return {"prune-git": meter.costs["prune"].git, "run-git": meter.costs["next-night"].git}


def _drop(meter: Meter) -> dict[str, float]:
    projects.drop(meter, 100, is_chain=False)
    return {"steps": meter.costs["drop-list"].steps, "printed": meter.costs["drop-list"].printed}


def _since(meter: Meter) -> dict[str, float]:
    messages.report(meter, 1_000)
    return {"steps": meter.costs["since"].steps}


SCENARIOS: dict[str, Callable[[Meter], dict[str, float]]] = {
    "task": _task,
    "conflicts-3": lambda meter: _conflicts(meter, 3),
    "conflicts-6": lambda meter: _conflicts(meter, 6),
    "commits-100": _commits,
    "drop": _drop,
    "since": _since,
}


def count_scenarios(folder: pathlib.Path, names: Iterable[str], patch: str = "") -> dict[str, float]:
    """Return the counts as `SCENARIO-COUNT`. Every process first runs `patch`. Raises FleetTrioError."""
    counts: dict[str, float] = {}
    for name in names:
        own = folder / secrets.token_hex(4)
        code = patch
        if name in ("drop", "since"):
            code += _STEPS.format(folder=own, package=str(ROOT / "src" / "fleettrio"))
        with metered(own, projects.PROFILE, code, sample_s=None) as meter:
            counts |= {f"{name}-{what}": count for what, count in SCENARIOS[name](meter).items()}
    return counts
