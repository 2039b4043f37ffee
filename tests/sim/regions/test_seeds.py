"""Five regions with changing costs and failing links: no loop, one true outcome, and routes near the optimum."""

from tests.sim.regions.run import run_regions
from tests.sim.seeds import check_seeds


def test_guarantees_hold_across_five_regions():
    runs = check_seeds(run_regions, 3)
    assert run_regions(1) == runs[1]
