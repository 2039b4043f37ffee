"""Statistics over many runs."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable

from tests.sim.faults import KINDS
from tests.sim.run import Run, run_seed

__all__ = ("MIN_EVENTS", "MIN_SHARE", "Tally", "check_main_seeds")

MIN_SHARE = 0.05
"""The minimum fraction of seeds in which each kind of fault must occur."""
MIN_EVENTS = 200
"""The minimum number of events that the gateways must handle in each run, excluding timers."""


class Tally:
    """The combined results of many runs."""

    def __init__(self) -> None:
        self.failed: list[Run] = []
        self.fault_counts: Counter[str] = Counter()
        self.runs = 0
        self.fewest_events = 0

    def add(self, run: Run) -> None:
        self.runs += 1
        self.fault_counts.update(run.fault_counts.keys())
        self.fewest_events = run.events if self.runs == 1 else min(self.fewest_events, run.events)
        if run.violations:
            self.failed.append(run)

    @property
    def rare(self) -> list[str]:
        """The kinds of fault that occurred in too few runs to count as tested."""
        return [kind for kind in KINDS if self.fault_counts[kind] < MIN_SHARE * self.runs]

    def report(self) -> list[str]:
        """Return one line per kind of fault, followed by one per violation."""
        lines = [f"{kind:28} occurred in {self.fault_counts[kind]:6} of {self.runs} seeds" for kind in KINDS]
        return [*lines, *(f"seed {run.seed}: {violation}" for run in self.failed for violation in run.violations)]


def check_main_seeds(seeds: range, record_property: Callable[[str, object], None]) -> None:
    """Fail unless these seeds of the main preset keep the guarantees and cover every kind of fault."""
    tally = Tally()
    for seed in seeds:
        tally.add(run_seed(seed))
    record_property("fault_counts", dict(tally.fault_counts))
    record_property("runs", tally.runs)
    assert tally.failed == [], "\n".join(tally.report())
    assert tally.rare == [], "\n".join(tally.report())
    assert tally.fewest_events >= MIN_EVENTS, tally.fewest_events
