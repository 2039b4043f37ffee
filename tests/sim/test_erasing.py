"""Erasures complete despite faults, and their confirmations are true (`tests.sim.erasing`)."""

import pytest

from fleettrio.daemon.store import erasing
from tests.sim.erasing import run_erasures

pytestmark = pytest.mark.slow


def test_every_host_erases_and_confirms():
    runs = list(map(run_erasures, range(8)))
    assert [run for run in runs if run.violations] == []
    assert any(run.fault_counts.get("erasure-confirmed") for run in runs)


def test_a_false_confirmation_is_detected(monkeypatch):
    monkeypatch.setattr(erasing, "redact", lambda *_, **__: None)
    assert any(one.startswith("erase") for seed in range(4) for one in run_erasures(seed).violations)
