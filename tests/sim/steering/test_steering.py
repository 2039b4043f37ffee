"""Only authorised requests act, and only on what they name (`tests.sim.steering.run`). `make sim` runs more seeds."""

from collections import Counter

import pytest

from tests.sim.steering.run import CASES, run_steering


@pytest.mark.slow
def test_guarantees_hold_for_steering_under_every_kind_of_fault():
    runs = [run_steering(seed) for seed in range(30)]
    assert [run for run in runs if run.violations] == []
    counts = sum((Counter(run.fault_counts) for run in runs), Counter())
    assert [case for case in CASES if not counts[case]] == []


def test_a_run_is_deterministic_and_keeps_the_guarantees():
    run = run_steering(2)
    assert (run.violations, run) == ([], run_steering(2))
