"""Each task ends with its answer or its true reason (`tests.sim.tasks.run`). `make sim` runs more seeds."""

from collections import Counter

import pytest

from tests.sim.tasks.run import CASES, run_tasks


@pytest.mark.slow
def test_guarantees_hold_for_tasks_under_every_kind_of_fault():
    runs = [run_tasks(seed) for seed in range(30)]
    assert [run for run in runs if run.violations] == []
    counts = sum((Counter(run.fault_counts) for run in runs), Counter())
    assert [case for case in CASES if not counts[case]] == []


def test_a_run_is_deterministic():
    assert run_tasks(2) == run_tasks(2)
