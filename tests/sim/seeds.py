"""Run seeds in a test."""

from tests.sim.tiers import Tier


def check_seeds(simulate, count):
    """Return the runs of the first seeds. Fail if one breaks a guarantee, or if none has the checks of tier C."""
    runs = [simulate(seed) for seed in range(count)]
    failures = [(run.seed, run.tier.name, run.violations) for run in runs if run.violations]
    assert failures == [], failures
    assert Tier.C in {run.tier for run in runs}
    return runs
