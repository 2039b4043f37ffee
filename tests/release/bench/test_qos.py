from fleettrio.bench.benchmarks import qos
from fleettrio.testing.flood import FloodCase


def test_qos_benchmark_measures_pings_and_a_ratio_for_each_variant(monkeypatch, context):
    monkeypatch.setattr(qos, "FLOODS", {"short": FloodCase("2 Mbit/s uplink", 2, up=2e6)})
    monkeypatch.setattr(qos, "_WARMUP", 10)
    monkeypatch.setattr(qos, "_COUNT", 50)
    ping, *costs = qos.measure(context)
    assert ping.measured > 0, ping
    assert {cost.id: bool(cost.ratio) for cost in costs} == {"qos.hop": True, "qos.encryption": True}, costs


def test_variant_that_still_encrypts_has_no_result(monkeypatch, context):
    monkeypatch.setattr(qos, "FLOODS", {})
    monkeypatch.setattr(qos, "_WARMUP", 10)
    monkeypatch.setattr(qos, "_VARIANTS", {"unencrypted": qos._VARIANTS["unencrypted"]._replace(patch="")})
    (cost,) = qos.measure(context)
    assert cost.measured is None, cost
