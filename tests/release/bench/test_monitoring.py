import shutil
import sys

import pytest

from fleettrio.bench.benchmarks import metrics_cost, peek_time
from fleettrio.bench.benchmarks.first_view import time_first_views
from fleettrio.bench.benchmarks.monitoring import measure_large_host
from fleettrio.bench.patches import SWITCHED_METRICS
from fleettrio.bench.processes import MeasurementFailed
from fleettrio.testing.costs import Cost


@pytest.fixture(autouse=True)
def _small(monkeypatch):
    monkeypatch.setattr(metrics_cost, "_WARMUP_PAIRS", 1)
    monkeypatch.setattr(peek_time, "_RUNS", 1)


def test_large_host_is_scraped_and_viewed(context):
    rows = {row.id: row for row in measure_large_host(context, agents=12, messages=240)}
    assert rows["monitoring.scrape"].notes[0].split()[0] == "72", "30 % of the messages stay queued"
    assert 0 < rows["monitoring.scrape"].measured <= rows["monitoring.scrape.worst"].measured
    assert [row for row in rows.values() if not row.measured] == []


@pytest.mark.parametrize(("peek_ms", "met"), [(290, True), (310, False)])
def test_peek_may_take_three_times_as_long_as_ping(context, monkeypatch, peek_ms, met):
    monkeypatch.setattr(peek_time, "_start_work", lambda _: None)
    monkeypatch.setattr(peek_time, "beside", lambda *_, **__: (Cost(100, 0), Cost(peek_ms, 0)))
    assert peek_time.measure_peek(context).met is met


def test_switch_without_effect_produces_no_result(context, monkeypatch):
    broken = f"{SWITCHED_METRICS}signal.signal(signal.SIGUSR2, signal.SIG_IGN)\n"
    monkeypatch.setattr(metrics_cost, "SWITCHED_METRICS", broken)
    assert [row.measured for row in metrics_cost.measure_metrics_cost(context, rounds=2, pairs=1)] == [None, None]


def test_missing_chromium_or_playwright_is_named(monkeypatch):
    monkeypatch.setattr(shutil, "which", lambda _: None)
    with pytest.raises(MeasurementFailed, match="install chromium"):
        time_first_views(None, 1)
    monkeypatch.setitem(sys.modules, "playwright.sync_api", None)
    with pytest.raises(MeasurementFailed, match="install playwright"):
        time_first_views(None, 1)
