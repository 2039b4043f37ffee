"""The second half of the seeds of `test_sim.py`, in a module of its own so that both can run in parallel."""

from tests.sim.seeds import check_main_seeds


def test_guarantees_hold_under_random_faults(record_property):
    check_main_seeds(range(124, 248), record_property)
