"""The second half of the seeds of `test_seeds.py`, in a module of its own so that both can run in parallel."""

from tests.sim.regions.run import check_region_seeds


def test_guarantees_hold_across_five_regions():
    check_region_seeds(range(8, 16))
