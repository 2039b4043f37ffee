"""The guarantees hold under simulated faults (`tests.sim.run`). `make sim` runs many more seeds."""

from __future__ import annotations

from collections.abc import Callable

from tests.sim.run import run_seed
from tests.sim.seeds import check_main_seeds


def test_guarantees_hold_under_random_faults(record_property: Callable[[str, object], None]) -> None:
    check_main_seeds(range(124), record_property)


def test_runs_are_deterministic() -> None:
    first, other, again = map(run_seed, (3, 7, 3))
    assert first == again
    assert first.digest != other.digest
