import pytest

from fleettrio.bench.benchmarks import bridge
from fleettrio.bench.context import Context
from fleettrio.bench.processes import MeasurementFailed


@pytest.mark.real_exec
def test_bridge_benchmark_needs_no_broker_and_the_courier_stays_within_its_memory(monkeypatch):
    monkeypatch.setattr(bridge, "_COUNT", 30)
    monkeypatch.setattr(bridge, "_BACKLOGS", (5, 30))
    with Context(rounds=1) as context:
        rate, backlog, *memory = bridge.measure(context)
        assert context.started_broker is None
    assert rate.measured > 0
    assert backlog.ratio > 0
    assert [row.met for row in memory] == [True, True], memory


def test_lost_message_fails_the_measurement():
    with Context() as context, bridge._hosts(context) as (near, far):
        near.spool([10, 10])
        min(near.root.outboxes.rglob("*.md")).unlink()
        with near.courier():
            near.wait_until_pushed()
        with far.courier(), pytest.raises(MeasurementFailed):
            far.wait_until_received(near)
