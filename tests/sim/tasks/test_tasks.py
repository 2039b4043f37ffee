"""Each task ends with its answer or its true reason (`tests.sim.tasks.run`). `make sim` runs more seeds."""

import pytest

from tests.sim.tasks import outages
from tests.sim.tasks.run import CASES, run_outages, run_tasks

MAX_SEEDS = 200


@pytest.mark.slow
@pytest.mark.parametrize(
    ("simulate", "cases", "min_seeds"),
    [pytest.param(run_tasks, CASES, 30, id="tasks"), pytest.param(run_outages, outages.CASES, 15, id="outages")],
)
def test_guarantees_hold_under_every_kind_of_fault(simulate, cases, min_seeds):
    """A change to the product alters every schedule, so the test goes on until it has met every case."""
    missing = set(cases)
    for seed in range(MAX_SEEDS):
        run = simulate(seed)
        assert run.violations == [], seed
        missing = {case for case in missing if not run.fault_counts.get(case)}
        if not missing and seed + 1 >= min_seeds:
            break
    assert missing == set()


def test_a_run_is_deterministic():
    assert run_tasks(2) == run_tasks(2)
