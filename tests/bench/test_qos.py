import pytest

from fleettrio.bench.benchmarks import qos
from fleettrio.bench.context import Context
from fleettrio.testing.flood import FloodCase


@pytest.mark.slow
def test_qos_benchmark_measures_pings_and_a_ratio(monkeypatch, broker):
    monkeypatch.setattr(qos, "FLOODS", {"short": FloodCase("2 Mbit/s uplink", 2, up=2e6)})
    monkeypatch.setattr(qos, "_WARMUP", 10)
    monkeypatch.setattr(qos, "_COUNT", 500)
    monkeypatch.setattr(Context, "broker", lambda _: broker)
    with Context(rounds=1) as context:
        ping, cost = qos.measure(context)
    assert ping.measured > 0, ping
    assert cost.ratio > 0, cost
