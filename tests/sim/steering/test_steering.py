"""Only authorised requests act, and only on what they name (`tests.sim.steering.run`). `make sim` runs more seeds."""

import pytest

from tests.sim.seeds import check_seeds
from tests.sim.steering.run import run_shared_turns, run_steering


@pytest.mark.release
@pytest.mark.parametrize("seeds", [3, 9])
def test_guarantees_hold_for_steering_under_random_faults(seeds):
    runs = check_seeds(run_steering, seeds)
    assert run_steering(2) == runs[2]


def test_crowded_turns_keep_their_final_messages_private():
    check_seeds(run_shared_turns, 3)
