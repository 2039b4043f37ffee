"""The promises hold under simulated faults (`tests.sim.run`). `make sim` runs many more seeds."""

from __future__ import annotations

import os
from collections.abc import Callable

import pytest

from tests.sim.run import run_seed
from tests.sim.seeds import LEAST_EVENTS, Tally, once_failed

QUICK_SEEDS = 50
SEEDS = int(os.environ.get("FLEETTRIO_SIM_SEEDS", "200"))
"""Further seeds for the slow test: enough to measure how often each kind of fault occurs."""


@pytest.mark.parametrize("seed", range(QUICK_SEEDS))
def test_the_promises_hold_whatever_happens(seed: int) -> None:
    run = run_seed(seed)
    assert not run.broken
    assert run.events >= LEAST_EVENTS


@pytest.mark.slow
def test_more_seeds_cover_every_kind_of_fault(record_property: Callable[[str, object], None]) -> None:
    tally = Tally()
    for seed in range(QUICK_SEEDS, QUICK_SEEDS + SEEDS):
        tally.add(run_seed(seed))
    record_property("struck", dict(tally.struck))
    record_property("runs", tally.runs)
    assert tally.failed == [], "\n".join(tally.told())
    assert tally.rare == [], "\n".join(tally.told())
    assert tally.fewest_events >= LEAST_EVENTS


def test_the_promises_hold_where_they_once_were_broken() -> None:
    assert [run for seed in once_failed() if (run := run_seed(seed)).broken] == []


def test_the_same_seed_is_the_same_run() -> None:
    assert [run_seed(seed) for seed in (3, 7)] == [run_seed(seed) for seed in (3, 7)]
    assert run_seed(3).digest != run_seed(7).digest
