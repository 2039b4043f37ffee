"""The guarantees hold when a seed combines features (`tests.sim.mix`). `make sim` runs more seeds."""

import pytest

from tests.sim.mix import FEATURES, simulate


@pytest.mark.release_variants
@pytest.mark.parametrize("seed", range(3))
def test_guarantees_hold_for_the_features_that_a_seed_selects(seed):
    assert simulate(seed).violations == []


@pytest.mark.release
def test_a_run_with_most_features_is_deterministic():
    features = FEATURES.keys() - {"leads", "forgery", "ssh links"}
    assert simulate(1, features) == simulate(1, features)
