from fleettrio.bench.benchmarks import relay
from fleettrio.bench.context import Context


def test_relay_benchmark_delivers_every_message_and_the_relays_stay_within_their_memory(monkeypatch, broker):
    monkeypatch.setattr(relay, "_WARMUP", 10)
    monkeypatch.setattr(relay, "_COUNT", 500)
    monkeypatch.setattr(Context, "broker", lambda _: broker)
    with Context(rounds=1) as context:
        rate, cpu, *memory = relay.measure(context)
    assert rate.ratio > 0
    assert cpu.measured > 0
    assert [row.met for row in memory] == [True, True], memory
