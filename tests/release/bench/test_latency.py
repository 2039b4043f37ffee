"""The fake agent of each delivery path reads consecutive messages and logs the time."""

import pathlib
from collections.abc import Iterator

import pytest

from fleettrio.bench.benchmarks.latency import measure_agent_requests, time_delivery
from fleettrio.bench.context import Context
from fleettrio.bench.delivery_paths import PATHS, run_agent
from fleettrio.bench.host_pair import HostPair
from fleettrio.testing.agents.room import TmuxRoom
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import Host

READS = {"hook": 12}
"""Extra messages for paths that can fail between consecutive turns; the benchmark needs sixty in a row."""


@pytest.fixture(scope="module")
def room() -> Iterator[TmuxRoom]:
    with TmuxRoom() as room:
        yield room


@pytest.fixture(scope="module")
def host(room: TmuxRoom) -> Iterator[Host]:
    with Fleet(None, "alpha", env=room.env) as fleet:
        yield fleet["alpha"]


@pytest.mark.parametrize("path", PATHS)
def test_agent_reads_consecutive_messages(path: str, host: Host, room: TmuxRoom, tmp_path: pathlib.Path) -> None:
    with run_agent(host, PATHS[path], tmp_path, room=room) as agent, host.client() as client:
        seconds = [time_delivery(client, agent) for _ in range(READS.get(path, 2))]
    assert all(0 < one < 30 for one in seconds)


def test_acp_delivery_is_timed_only_after_the_previous_turn(host, tmp_path):
    with run_agent(host, PATHS["acp"], tmp_path) as agent, host.client() as client:
        time_delivery(client, agent)
        agent.wait_idle()
        assert host.agent(agent.address).status == "idle"


def test_agent_requests_are_compared_with_the_operators(monkeypatch, broker):
    monkeypatch.setattr(Context, "broker", lambda _: broker)
    with Context(rounds=2) as context, HostPair(context, agents=0) as pair:
        result = measure_agent_requests(context, pair, calls=5)
    assert (result.notes, result.peer_name) == ((), "operator")
    assert result.ratio > 0
