"""The roster consumer pauses only while heartbeats are frequent, and delays no other queue."""

import math
from types import SimpleNamespace

import pytest

from fleettrio.core.model.events import HeartbeatDue
from fleettrio.core.model.requests import PingRequested
from fleettrio.daemon.fleet.consume import MAX_BATCH, PAUSE_S, HeartbeatPacer
from tests.support.runtime_host import two_hosts, until, until_stored

HEARTBEAT, ENTRY = (SimpleNamespace(routing_key=f"roster.beta.{name}") for name in ("_gateway", "0123abcd"))


@pytest.mark.parametrize(("hosts", "pause_s"), [(2, 0), (70, 0), (200, PAUSE_S), (1_000, PAUSE_S)])
def test_only_a_large_fleet_is_paced(hosts, pause_s):
    pacer = HeartbeatPacer()
    pauses = [pacer.pause_after([HEARTBEAT], number * 5 / hosts) for number in range(2 * hosts)]
    assert set(pauses[hosts:]) == {pause_s}


def test_announcements_of_agents_and_a_backlog_cause_no_pause():
    assert HeartbeatPacer().pause_after([ENTRY] * 200, 0) == 0
    assert HeartbeatPacer().pause_after([HEARTBEAT] * MAX_BATCH, 0) == 0


def test_pacing_ends_soon_after_a_burst():
    pacer = HeartbeatPacer()
    assert pacer.pause_after([HEARTBEAT] * 200, 0) == PAUSE_S
    assert pacer.pause_after([HEARTBEAT], 1.5) == 0


async def test_paused_roster_consumer_delays_no_ping_and_no_receipt(tmp_path, memory, monkeypatch):
    async with two_hosts(tmp_path, memory) as (alpha, beta):
        paused = set()
        monkeypatch.setattr(HeartbeatPacer, "pause_after", lambda self, *_: paused.add(self) or math.inf)
        await until(lambda: len(paused) == 2, "both roster consumers to pause")
        seq = alpha.gateway.roster.peers["beta"].seq
        await beta.executor.handle(HeartbeatDue())
        call = alpha.executor.calls.new()
        await alpha.executor.handle(PingRequested(call, "beta", alpha.new_id()))
        assert (await alpha.executor.calls.result(call)).host == "beta"
        msg_id, _ = await alpha.send("worker@beta")
        await until_stored(lambda: alpha.is_sent_state(msg_id, beta.gid("worker"), "injected"))
        assert alpha.gateway.roster.peers["beta"].seq == seq
