"""A restart with heartbeats that were not stored breaks no guarantee (`tests.sim.peer_records`)."""

import pytest

from tests.sim.peer_records import run_peer_records


@pytest.mark.parametrize("seeds", [range(6), pytest.param(range(6, 60), marks=pytest.mark.slow)], ids=["few", "more"])
def test_claims_and_replay_protection_survive_a_restart(seeds):
    assert [run for run in map(run_peer_records, seeds) if run.violations] == []
