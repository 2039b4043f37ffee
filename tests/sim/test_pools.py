"""The guarantees hold for pool tasks and queued sends under simulated faults (`tests.sim.pools`)."""

from __future__ import annotations

import pytest

from tests.sim.pools import run_pool_seed


@pytest.mark.parametrize("seeds", [range(3), pytest.param(range(3, 40), marks=pytest.mark.slow)], ids=["few", "more"])
def test_no_task_runs_twice_and_no_queued_message_is_lost(seeds: range) -> None:
    runs = list(map(run_pool_seed, seeds))
    assert [run for run in runs if run.violations] == []
    for case in ("task-moved", "sent-offline"):
        assert any(run.fault_counts[case] for run in runs), case
