"""A successful revocation is never undone (`tests.sim.membership.run`). `make sim` runs more seeds."""

from collections import Counter

from tests.sim.membership.run import CASES, run_membership


def test_a_revocation_holds_across_a_restore():
    run = run_membership(0)
    assert not run.violations
    assert all(run.fault_counts[case] for case in ("revocation", "rotation", "replacement", "restore", "conflict"))


def test_revocations_hold_under_random_faults():
    counts = Counter()
    for run in map(run_membership, range(4, 24)):
        assert not run.violations, run.seed
        counts.update(run.fault_counts)
    assert [case for case in CASES if not counts[case]] == []


def test_runs_are_deterministic():
    assert run_membership(3) == run_membership(3)
