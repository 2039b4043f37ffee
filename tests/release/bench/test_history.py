"""The history benchmark at its smallest size."""

import pytest

from fleettrio.bench.benchmarks import history, metrics_cost
from fleettrio.bench.patches import SWITCHED_SENT_TEXT
from fleettrio.bench.processes import MeasurementFailed


@pytest.fixture(autouse=True)
def _small_batches(monkeypatch):
    for module in (history, metrics_cost):
        monkeypatch.setattr(module, "BATCH", 16)


def test_searches_are_timed_on_an_indexed_store(context):
    *searches, indexing = history.measure_search(context, messages=2_400)
    assert [(row.measured > 0, row.goal) for row in searches] == [(True, "≤ 200 ms")] * 5
    assert indexing.id == "history.index"


def test_switch_without_effect_produces_no_result(context, monkeypatch):
    broken = f"{SWITCHED_SENT_TEXT}signal.signal(signal.SIGUSR2, signal.SIG_IGN)\n"
    monkeypatch.setattr(history, "SWITCHED_SENT_TEXT", broken)
    with pytest.raises(MeasurementFailed):
        list(history.measure_keeping(context, pairs=1, messages=20))
