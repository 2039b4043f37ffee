"""Agents are seen and steered through relays and over the bridge."""

import pytest

from fleettrio._util.wallclock import WallClock
from fleettrio.identity.host import import_fleet
from fleettrio.identity.owner import change_grants
from fleettrio.testing.bridge import connect, couriers
from fleettrio.testing.regions import Region, RegionFleet
from fleettrio.testing.rendezvous import RendezvousProcess
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import call
from tests.support.e2e.markers import found_in
from tests.support.e2e.steering import SlowAgent, address_of, asking_agent
from tests.support.e2e.wiretap import TappedBroker, decoded


class Routes(RegionFleet):
    """alpha reaches gamma through two relays, and far through the bridge. All three have `own`."""

    def __init__(self, broker, env):
        regions = Region("east", ["alpha", "far"]), Region("west", ["gamma"], "east")
        super().__init__(broker, *regions, proxied=False, env=env, more="", settings={"probe_s": 2.0})

    def _join(self):
        super()._join()
        owner = self.relay("east")
        for name in ("alpha", "gamma", "far"):
            change_grants(owner.paths, name, frozenset(), WallClock(owner.env).wall(), own=True)
        for host in self._initial_hosts[1:]:
            import_fleet(host.paths, owner.paths.fleet_file.read_bytes(), accept_owner=lambda _: True)
        self["far"].configure()
        connect(self["alpha"], self["far"])

    def wait_heard(self, *_):
        super().wait_heard(*(host for host in self.hosts.values() if host.name != "far"))


@pytest.fixture(scope="module")
def tap(broker):
    with TappedBroker(broker) as tap:
        yield tap


@pytest.fixture(scope="module")
def fleet(tap, room, tmp_path_factory):
    with (
        RendezvousProcess(tmp_path_factory.mktemp("rendezvous")) as rendezvous,
        Routes(tap, room.env) as fleet,
        couriers(rendezvous, fleet["alpha"], fleet["far"]),
    ):
        yield fleet


routes = pytest.mark.parametrize("name", ["gamma", "far"], ids=["relays", "bridge"])


@routes
def test_task_is_seen_interrupted_and_cancelled(fleet, tap, name):
    alpha, there = fleet["alpha"], fleet[name]
    with SlowAgent(there, alpha) as agent:
        task = agent.start(there)
        peeked = agent.peek(alpha)
        assert (peeked.task.msg_id, peeked.output) == (task, agent.output)
        assert call(alpha, "interrupt", agent=agent.address).tasks == [task]
        agent.assert_interrupted(there, task)
        task = agent.start(alpha)
        assert call(alpha, "cancel", id=task, interrupt=True).interrupted == [agent.address]
        agent.assert_interrupted(alpha, task)
    stored = [file.read_bytes() for file in alpha.paths.state_dir.rglob("*") if file.is_file()]
    assert not found_in(decoded(b"\0".join(stored)) + tap.readable(), {"output": agent.output})


@routes
def test_request_is_approved(fleet, room, name):
    agent = asking_agent(room, fleet[name], fleet["alpha"])
    assert "rm -r build" in call(fleet["alpha"], "peek", agent=address_of(agent)).dialog.text
    assert call(fleet["alpha"], "approve", agent=address_of(agent)).approved
    wait_until("it is allowed", lambda: agent.events("allowed"))
    agent.end()


def test_pause_in_another_region_is_shown(fleet):
    alpha = fleet["alpha"]
    with SlowAgent(fleet["gamma"], alpha) as agent:
        call(alpha, "pause", target=agent.address)
        wait_until("it is shown", lambda: alpha.agent(agent.address).paused)
        call(alpha, "resume", target=agent.address)
        wait_until("it is no longer shown", lambda: not alpha.agent(agent.address).paused)
