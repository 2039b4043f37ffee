"""Relays between real brokers, with killed relays, a killed broker, a forced loop and floods."""

import time
from types import SimpleNamespace

import pytest

from fleettrio.core.model.topology import MSG, Binding, InboxQueue, inbox_queue
from fleettrio.testing.broker_node import BrokerNode
from fleettrio.testing.flood import flood
from fleettrio.testing.regions import Region, RegionFleet
from fleettrio.testing.steady_traffic import SteadyTraffic
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.broker_admin import NO_RESTORES, delete_queue, message_count, replace_queue, run_as_admin
from tests.support.e2e.calls import attach, wait_ping

TIMERS = "[timers]\nbeat_s = 3\n"
BACKLOG = 8


def three_regions(broker, far=None):
    """eu and us are joined through world. us is on the RabbitMQ node `far`, if that is given."""
    leaves = Region("eu", ["alpha"], "world"), Region("us", ["beta"], "world", far)
    return RegionFleet(broker, Region("world"), *leaves, settings={"probe_s": 2}, more=TIMERS, env=NO_RESTORES)


def assert_no_internal_error(fleet):
    assert [host.name for host in fleet if "internal error" in host.log] == []


@pytest.fixture(scope="module")
def regions(broker, tmp_path_factory):
    with BrokerNode(tmp_path_factory.mktemp("far")) as far:
        with three_regions(broker, far) as fleet:
            yield fleet
        far.kill()  # a clean shutdown takes seconds


@pytest.fixture(scope="module")
def regions_on_one_node(broker):
    with three_regions(broker) as fleet:
        yield fleet


@pytest.fixture
def fleet(regions):
    wait_ping(regions["alpha"], "beta")
    yield regions
    assert_no_internal_error(regions)


@pytest.fixture
def own_fleet(broker):
    with three_regions(broker) as fleet:
        yield fleet
        assert_no_internal_error(fleet)


def vhost(fleet, region):
    return SimpleNamespace(broker=fleet.brokers[region], vhost=fleet.vhosts[region])


def wait_backlog(fleet):
    def has_formed():
        time.sleep(0.5)  # each count starts a process
        return fleet.brokers["eu"].message_count("relay.us.data", fleet.vhosts["eu"]) >= BACKLOG

    wait_until("a backlog has formed", has_formed)


def unbound_agent(fleet, name):
    """Attach an agent on beta, remove its inbox's binding and return its gid."""
    attach(fleet["beta"], name)
    gid = wait_until(f"alpha lists {name}", lambda: fleet["alpha"].agent(f"{name}@beta")).gid
    run_as_admin(vhost(fleet, "us"), lambda session: session.unbind(inbox_queue("beta", InboxQueue(gid))[1]))
    return gid


def failure_of(fleet, to):
    done = fleet["alpha"].cli("send", to, "hello", "--json", "--wait")
    (view,) = done.json()["messages"]
    return done.code, view["state"], view["reason"]


@pytest.mark.parametrize("region", ["eu", "world", "us"])
def test_a_killed_relay_loses_repeats_and_reorders_nothing(regions_on_one_node, region):
    fleet = regions_on_one_node
    wait_ping(fleet["alpha"], "beta")
    fleet.proxy("eu", "world").delay(0.1)  # so that messages are in flight when it dies
    with SteadyTraffic(fleet["alpha"], fleet["beta"], f"past-{region}") as traffic:
        traffic.wait_flowing()
        fleet.relay(region).kill()
        wait_backlog(fleet)
        fleet.relay(region).up()
        traffic.wait_flowing()
    fleet.proxy("eu", "world").delay(0)
    assert traffic.violations() == {}
    assert_no_internal_error(fleet)


@pytest.mark.release
def test_a_backlog_returns_to_the_broker_while_the_far_broker_is_dead(fleet):
    with SteadyTraffic(fleet["alpha"], fleet["beta"], "patient") as traffic:
        traffic.wait_flowing()
        fleet.brokers["us"].kill()
        wait_backlog(fleet)
    wait_until(
        "the relay has released its messages", lambda: message_count(vhost(fleet, "eu"), "relay.us.data") >= BACKLOG
    )
    fleet["alpha"].ok("ping", "world-relay")
    fleet.brokers["us"].start()
    assert traffic.violations() == {}


@pytest.mark.release
def test_connections_change_under_traffic_without_reordering(fleet):
    relay = fleet.relay("eu")
    there, back = (
        SteadyTraffic(fleet["alpha"], fleet["beta"], "there"),
        SteadyTraffic(fleet["beta"], fleet["alpha"], "back"),
    )
    with there, back:
        for count in (8, 3, 1):
            fleet.link("eu", "world")["connections"] = count
            fleet.configure("eu")
            relay.ok("regions", "reload")
            wait_until(
                f"the link has {count} connections",
                lambda count=count: fleet.status("eu").links[0].connections == count,
            )
            there.wait_flowing()
            back.wait_flowing()
    assert (there.violations(), back.violations()) == ({}, {})


@pytest.mark.release
def test_a_forced_loop_is_reported_and_dead_lettered(fleet):
    def kept():
        return message_count(vhost(fleet, "eu"), "fleet.dlq.reported")

    before = kept()
    back = Binding("relay.eu.data", MSG, unbound_agent(fleet, "looping"))
    run_as_admin(vhost(fleet, "us"), lambda session: session.declare((), (), (back,)))
    assert failure_of(fleet, "looping@beta") == (3, "failed", "loop")
    wait_until("the dead letter is kept", lambda: kept() == before + 1)


@pytest.mark.release
def test_a_missing_and_a_full_inbox_are_reported(fleet):
    gid = unbound_agent(fleet, "stuck")
    assert failure_of(fleet, "stuck@beta") == (3, "failed", "unroutable")
    replace_queue(vhost(fleet, "us"), "full", {"x-max-length": 0, "x-overflow": "reject-publish"}, (MSG, gid))
    assert failure_of(fleet, "stuck@beta") == (3, "failed", "inbox-full")


@pytest.mark.release
def test_a_deleted_outbound_queue_is_declared_and_bound_again(fleet):
    traffic = SteadyTraffic(fleet["alpha"], fleet["beta"], "rebound")
    delete_queue(vhost(fleet, "eu"), "relay.us.data")
    with traffic:
        traffic.wait_flowing()
    assert traffic.violations() == {}


@pytest.mark.release
@pytest.mark.usefixtures("coarse_floods")
@pytest.mark.parametrize(
    ("slow_link", "count"), [("", 144), ("eu", 24), ("us", 24)], ids=["fast", "slow-up", "slow-down"]
)
def test_a_flood_crosses_a_link_while_pings_are_answered(fleet, slow_link, count):
    """The fast flood exceeds what a relay leaves unconfirmed. A slow one outlasts the time until a host is offline."""
    changes = fleet.relay("eu").log.count("route changed")
    proxy, rate = fleet.proxy(slow_link or "eu", "world"), 2e6 if slow_link else None
    proxy.throttle(up=rate, down=rate)
    result = flood(fleet["alpha"], fleet["beta"], count)
    proxy.throttle()
    assert result.problems == set()
    assert result.pings_ms
    assert fleet.relay("eu").log.count("route changed") == changes


@pytest.mark.release
def test_a_host_that_moves_stays_reachable_and_its_old_queues_are_reported(own_fleet):
    fleet = own_fleet

    def problems():
        return [problem.reason for problem in fleet.status("us").problems]

    beta, traffic = fleet["beta"], SteadyTraffic(fleet["alpha"], fleet["beta"], "traveller")
    beta.stop()
    beta.configure(fleet.broker.uri("guest", fleet.vhosts["world"]), "guest", "guest")
    beta.up()
    assert wait_until("the old relay notices", problems) == ["abandoned-queues"]
    fleet.wait_heard()
    with traffic:
        traffic.wait_flowing()
    assert traffic.violations() == {}
    delete_queue(vhost(fleet, "us"), "control.beta")
    wait_until("the problem clears", lambda: not problems())
