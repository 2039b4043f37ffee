"""The simulation detects every deliberate bug in `tests.sim.mutants`."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from tests.sim.mutants import MUTANTS, Mutant, first_failing_run


@pytest.mark.slow
@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_mutant_violates_a_guarantee(mutant: Mutant, record_property: Callable[[str, object], None]) -> None:
    run = first_failing_run(mutant)
    assert run is not None
    record_property("mutant", f"{mutant.name}: seed {run.seed}, {run.violations[0]}")


def test_mutant_patches_are_reverted() -> None:
    for mutant in MUTANTS:
        before = [getattr(owner, name) for owner, name, _ in mutant.patches]
        with mutant.applied():
            assert [getattr(owner, name) for owner, name, _ in mutant.patches] != before
        assert [getattr(owner, name) for owner, name, _ in mutant.patches] == before
