"""Each task ends with its answer or its true reason (`tests.sim.tasks.run`). `make sim` runs more seeds."""

import pytest

from tests.sim.seeds import check_seeds
from tests.sim.tasks.run import run_attempts, run_outages, run_tasks


def test_guarantees_hold_for_tasks_under_random_faults():
    check_seeds(run_tasks, 6)


@pytest.mark.release
def test_guarantees_hold_for_tasks_with_more_seeds():
    check_seeds(run_tasks, 15)


def test_guarantees_hold_through_outages():
    check_seeds(run_outages, 6)


def test_a_task_is_repeated_only_after_a_failure_and_has_one_result():
    check_seeds(run_attempts, 6)


@pytest.mark.release
def test_a_run_is_deterministic():
    assert run_tasks(2) == run_tasks(2)
