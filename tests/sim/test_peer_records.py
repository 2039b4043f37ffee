"""A restart with heartbeats that were not stored breaks no guarantee (`tests.sim.peer_records`)."""

from tests.sim.peer_records import run_peer_records


def test_claims_and_replay_protection_survive_a_restart():
    assert [run for run in map(run_peer_records, range(15)) if run.violations] == []
