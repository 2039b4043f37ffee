from fleettrio.bench.benchmarks import qos


def test_variant_that_still_encrypts_has_no_result(monkeypatch, context):
    monkeypatch.setattr(qos, "FLOODS", {})
    monkeypatch.setattr(qos, "_WARMUP", 10)
    monkeypatch.setattr(qos, "_VARIANTS", {"unencrypted": qos._VARIANTS["unencrypted"]._replace(patch="")})
    (cost,) = qos.measure(context)
    assert cost.measured is None, cost
