"""Erasures complete despite faults, and their confirmations are true (`tests.sim.erasing`)."""

from tests.sim.erasing import run_erasures


def test_every_host_erases_and_confirms():
    runs = list(map(run_erasures, range(8)))
    assert [run for run in runs if run.violations] == []
    assert any(run.fault_counts.get("erasure-confirmed") for run in runs)
