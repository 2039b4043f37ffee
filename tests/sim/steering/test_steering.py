"""Only authorised requests act, and only on what they name (`tests.sim.steering.run`). `make sim` runs more seeds."""

from tests.sim.seeds import check_seeds
from tests.sim.steering.run import run_steering


def test_guarantees_hold_for_steering_under_random_faults():
    runs = check_seeds(run_steering, 9)
    assert run_steering(2) == runs[2]
