"""The guarantees hold for the members of bundles (`tests.sim.bursts`)."""

from tests.sim.bursts import run_bursts


def test_guarantees_hold_for_each_member_of_a_bundle():
    runs = list(map(run_bursts, range(5)))
    assert [run for run in runs if run.violations] == []
    assert sum(run.fault_counts.get("bundle", 0) for run in runs) >= len(runs)
