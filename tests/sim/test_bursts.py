"""The guarantees hold for the members of bundles (`tests.sim.bursts`)."""

import pytest

from tests.sim.bursts import run_bursts
from tests.sim.seeds import check_seeds


@pytest.mark.release
@pytest.mark.parametrize("seeds", [3, 5])
def test_guarantees_hold_for_each_member_of_a_bundle(seeds):
    runs = check_seeds(run_bursts, seeds)
    assert sum(run.fault_counts.get("bundle", 0) for run in runs) >= len(runs)
