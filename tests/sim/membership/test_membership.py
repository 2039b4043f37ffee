"""A successful revocation is never undone (`tests.sim.membership.run`). `make sim` runs more seeds."""

import pytest

from tests.sim.membership.run import run_membership
from tests.sim.seeds import check_seeds
from tests.sim.tiers import Tier


@pytest.mark.release_variants
@pytest.mark.parametrize("seeds", [3, 6])
def test_revocations_hold_under_random_faults(seeds):
    runs = check_seeds(run_membership, seeds)
    assert run_membership(2) == runs[2]


def test_a_revocation_holds_across_a_restore(monkeypatch):
    monkeypatch.setattr("tests.sim.faults.target_tier", lambda _: Tier.A)
    run = run_membership(0)
    assert not run.violations
    assert all(run.fault_counts[case] for case in ("revocation", "rotation", "replacement", "restore", "conflict"))
