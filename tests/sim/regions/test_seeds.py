"""Five regions with changing costs and failing links: no loop, one true outcome, and routes near the optimum."""

from tests.sim.regions.run import check_region_seeds, run_regions


def test_guarantees_hold_across_five_regions():
    runs = check_region_seeds(range(8))
    assert run_regions(1) == runs[1]
