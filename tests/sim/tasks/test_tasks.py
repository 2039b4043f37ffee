"""Each task ends with its answer or its true reason (`tests.sim.tasks.run`). `make sim` runs more seeds."""

from tests.sim.tasks import attempts, fresh, outages
from tests.sim.tasks.run import CASES, run_attempts, run_outages, run_tasks

MAX_SEEDS = 200


def check_seeds(simulate, cases, min_seeds):
    """Run seeds until every case has occurred, since a change to the product alters every schedule."""
    missing = set(cases)
    for seed in range(MAX_SEEDS):
        run = simulate(seed)
        assert run.violations == [], seed
        missing = {case for case in missing if not run.fault_counts.get(case)}
        if not missing and seed + 1 >= min_seeds:
            break
    assert missing == set()


def test_guarantees_hold_for_tasks_under_every_kind_of_fault():
    check_seeds(run_tasks, CASES, 30)


def test_guarantees_hold_through_every_kind_of_outage():
    check_seeds(run_outages, outages.CASES, 15)


def test_a_task_is_repeated_only_after_a_failure_and_has_one_result():
    check_seeds(run_attempts, (*attempts.CASES, *fresh.CASES), 15)


def test_a_run_is_deterministic():
    assert run_tasks(2) == run_tasks(2)
