import pytest

from fleettrio.bench import host_pair
from fleettrio.bench.benchmarks import relay
from fleettrio.daemon.routing.sender import PREFETCH


@pytest.mark.real_exec
def test_relay_benchmark_delivers_every_message_and_the_relays_stay_within_their_memory(monkeypatch, context):
    monkeypatch.setattr(relay, "_WARMUP", 10)
    monkeypatch.setattr(relay, "_COUNT", 500)
    monkeypatch.setattr(relay, "_BACKLOG", 4 * PREFETCH)
    monkeypatch.setattr(host_pair, "PATTERNS", host_pair.PATTERNS[-1:])
    rate, cpu, *memory = relay.measure(context)
    assert rate.ratio > 0
    assert cpu.measured > 0
    assert [row.met for row in memory] == [True, True], memory
