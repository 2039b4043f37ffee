"""The guarantees hold for pool tasks, workers and queued sends under simulated faults."""

import pytest

from tests.sim.pools import run_pool_seed
from tests.sim.seeds import check_seeds
from tests.sim.workers import run_worker_seed


@pytest.mark.release_variants
@pytest.mark.parametrize("seeds", [3, 9])
def test_no_task_runs_twice_and_no_queued_message_is_lost(seeds) -> None:
    check_seeds(run_pool_seed, seeds)


@pytest.mark.release_variants
@pytest.mark.parametrize("seeds", [3, 6])
def test_workers_that_hold_several_tasks_give_each_one_result(seeds) -> None:
    check_seeds(run_worker_seed, seeds)
