"""The guarantees hold under simulated faults (`tests.sim.run`). `make sim` runs many more seeds."""

from __future__ import annotations

import os
from collections.abc import Callable

import pytest

from tests.sim.run import run_seed
from tests.sim.seeds import MIN_EVENTS, Tally

QUICK_SEEDS = 8
SEEDS = int(os.environ.get("FLEETTRIO_SIM_SEEDS", "240"))
"""Further seeds for the slow test: enough to measure how often each kind of fault occurs."""


@pytest.mark.parametrize("seed", range(QUICK_SEEDS))
def test_guarantees_hold_under_random_faults(seed: int) -> None:
    run = run_seed(seed)
    assert not run.violations
    assert run.events >= MIN_EVENTS


@pytest.mark.slow
def test_more_seeds_cover_every_kind_of_fault(record_property: Callable[[str, object], None]) -> None:
    tally = Tally()
    for seed in range(QUICK_SEEDS, QUICK_SEEDS + SEEDS):
        tally.add(run_seed(seed))
    record_property("fault_counts", dict(tally.fault_counts))
    record_property("runs", tally.runs)
    assert tally.failed == [], "\n".join(tally.report())
    assert tally.rare == [], "\n".join(tally.report())
    assert tally.fewest_events >= MIN_EVENTS


def test_runs_are_deterministic() -> None:
    first, other, again = map(run_seed, (3, 7, 3))
    assert first == again
    assert first.digest != other.digest
