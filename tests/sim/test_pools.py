"""The guarantees hold for pool tasks, workers and queued sends under simulated faults."""

from __future__ import annotations

import pytest

from tests.sim.pools import run_pool_seed
from tests.sim.workers import run_worker_seed


@pytest.mark.parametrize("seeds", [range(3), range(3, 40)], ids=["few", "more"])
def test_no_task_runs_twice_and_no_queued_message_is_lost(seeds: range) -> None:
    runs = list(map(run_pool_seed, seeds))
    assert [run for run in runs if run.violations] == []
    for case in ("task-moved", "sent-offline"):
        assert any(run.fault_counts[case] for run in runs), case


def test_workers_that_hold_several_tasks_give_each_one_result() -> None:
    runs = list(map(run_worker_seed, range(20)))
    assert [run for run in runs if run.violations] == []
    cases = "several-held task-returned task-moved lease-outlived worker-stopped worker-crashed result-repeated"
    for case in (*cases.split(), "work-refused"):
        assert any(run.fault_counts.get(case) for run in runs), case
