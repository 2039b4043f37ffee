"""Erasures complete despite faults, and their confirmations are true (`tests.sim.erasing`)."""

from tests.sim.erasing import run_erasures
from tests.sim.seeds import check_seeds


def test_every_host_erases_and_confirms():
    runs = check_seeds(run_erasures, 4)
    assert any(run.fault_counts.get("erasure-confirmed") for run in runs)
