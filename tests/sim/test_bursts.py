"""The guarantees hold for the members of bundles (`tests.sim.bursts`)."""

from tests.sim.bursts import run_bursts
from tests.sim.seeds import check_seeds


def test_guarantees_hold_for_each_member_of_a_bundle():
    runs = check_seeds(run_bursts, 5)
    assert sum(run.fault_counts.get("bundle", 0) for run in runs) >= len(runs)
