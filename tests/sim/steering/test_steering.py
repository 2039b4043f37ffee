"""Only authorised requests act, and only on what they name (`tests.sim.steering.run`). `make sim` runs more seeds."""

from collections import Counter

from tests.sim.steering.run import CASES, run_steering


def test_guarantees_hold_for_steering_under_every_kind_of_fault():
    runs = [run_steering(seed) for seed in range(30)]
    assert [run for run in runs if run.violations] == []
    counts = sum((Counter(run.fault_counts) for run in runs), Counter())
    assert [case for case in CASES if not counts[case]] == []
    assert run_steering(2) == runs[2]
