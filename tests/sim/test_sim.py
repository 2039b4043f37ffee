"""The guarantees hold under simulated faults (`tests.sim.run`). `make sim` runs many more seeds."""

import pytest

from tests.sim.run import run_seed
from tests.sim.seeds import check_seeds
from tests.sim.tiers import Tier

MIN_EVENTS = 200
"""The minimum number of events that the gateways must handle in each run, excluding timers."""


def check_runs(count: int) -> None:
    runs = check_seeds(run_seed, count)
    assert {run.tier for run in runs} == set(Tier)
    assert min(run.events for run in runs) >= MIN_EVENTS


def test_guarantees_hold_under_random_faults() -> None:
    check_runs(21)


@pytest.mark.release
def test_guarantees_hold_for_more_seeds() -> None:
    check_runs(60)


def test_runs_are_deterministic() -> None:
    first, other, again = map(run_seed, (3, 7, 3))
    assert first == again
    assert first.digest != other.digest
