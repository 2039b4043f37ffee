"""The deliberate bugs in `tests.sim.mutants` still apply. `make mutants` checks that the simulation detects them."""

from types import SimpleNamespace

import pytest

from tests.sim.mutants import MAX_SEEDS, MUTANTS, Mutant, first_failing_run
from tests.sim.run import Run


def test_each_mutant_applies_and_is_reverted() -> None:
    for mutant in MUTANTS:
        before = [getattr(owner, name) for owner, name, _ in mutant.patches]
        with mutant.applied():
            assert [getattr(owner, name) for owner, name, _ in mutant.patches] != before
        assert [getattr(owner, name) for owner, name, _ in mutant.patches] == before


@pytest.mark.parametrize(
    ("always_fail", "expose_it", "hint", "found"),
    [
        pytest.param({0, 5}, {7}, 5, 7, id="seeds-that-fail-anyway-are-skipped"),
        pytest.param({3}, {3}, 3, None, id="only-a-seed-that-fails-anyway"),
        pytest.param((), {2, 9}, 9, 9, id="hint-first"),
        pytest.param((), {2}, 9, 2, id="outdated-hint"),
        pytest.param((), {MAX_SEEDS}, 0, None, id="bounded-search"),
    ],
)
def test_mutant_is_caught_only_by_a_seed_that_passes_without_it(always_fail, expose_it, hint, found) -> None:
    product = SimpleNamespace(failing=set(always_fail))

    def simulate(seed):
        return Run(seed, ["violation"] if seed in product.failing else [], {}, 0, "")

    mutant = Mutant("bug", ((product, "failing", lambda failing: failing | expose_it),), simulate, hint)
    run = first_failing_run(mutant)
    assert (run.seed if run else None) == found
