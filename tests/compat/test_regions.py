"""Hosts and a relay of the latest release take part in regions."""

import pytest

from fleettrio.testing.regions import Region, RegionFleet
from fleettrio.testing.steady_traffic import SteadyTraffic
from fleettrio.testing.waiting import wait_until
from tests.compat.releases import BODY
from tests.support.e2e.calls import attach, call, send, take_texts, wait_state
from tests.support.e2e.narrow_transit import assert_only_large_messages_fail, narrow_transit


@pytest.fixture(scope="module")
def fleet(broker, released):
    regions = Region("world"), Region("eu", ["alpha"], "world"), Region("us", ["beta"], "world")
    fleet = RegionFleet(broker, *regions, links=[("eu", "us")], settings={"cost_aware": True})
    for name in ("alpha", "beta"):
        fleet[name].env["PYTHONPATH"] = str(released)
    fleet.relay("us").env["PYTHONPATH"] = str(released)
    with fleet:
        yield fleet
        assert [name for name in ("alpha", "beta") if '"event": "refused"' in fleet[name].log] == []


def wait_route(fleet, *path):
    relay = fleet.relay("eu")
    wait_until(f"the route is {path}", lambda: call(relay, "regions_route", host="beta").path == list(path))


@pytest.mark.release
def test_released_hosts_send_reply_broadcast_and_claim_across_regions(fleet):
    alpha, beta = fleet["alpha"], fleet["beta"]
    lead, worker = attach(alpha, "lead"), attach(beta, "worker", groups=["crew"])
    alpha.ok("ping", "beta")
    sent = send(alpha, "worker@beta", BODY, token=lead).msg_id
    assert take_texts(beta, worker) == {BODY: sent}
    beta.ok("reply", sent, "done", token=worker)
    wait_state(alpha, sent, "answered", token=lead)
    alpha.ok("broadcast", "--group", "crew", "to all")
    assert list(take_texts(beta, worker)) == ["to all"]
    assert alpha.ok("claim", "beta:task", "--json", token=lead).json()["granted"]
    assert beta.cli("claim", "task", token=worker).code == 3
    alpha.ok("trace", sent)


def test_traffic_stays_in_order_when_its_route_changes_and_when_a_transit_relay_dies(fleet):
    for name in ("eu", "us"):
        fleet.proxy(name, "world").delay(0.005)
    wait_route(fleet, "eu", "us")
    with SteadyTraffic(fleet["alpha"], fleet["beta"], "counter") as traffic:
        traffic.wait_flowing()
        fleet.proxy("eu", "us").delay(0.1)
        wait_route(fleet, "eu", "world", "us")
        traffic.wait_flowing()
        fleet.relay("world").kill()
        traffic.wait_flowing()
    assert traffic.violations() == {}
    fleet.relay("world").up()


@pytest.mark.release
def test_a_released_sender_accepts_the_failure_report_of_a_relay(fleet):
    section = dict(fleet.sections["eu"])
    fleet.configure("eu", ttl=1, cost_aware=False, link=[fleet.link("eu", "world")])
    fleet.relay("eu").ok("regions", "reload")
    wait_route(fleet, "eu", "world", "us")
    done = fleet["alpha"].cli("send", "human@beta", "too far", "--json", "--wait")
    assert (done.code, done.json()["messages"][0]["reason"]) == (3, "ttl")
    fleet.sections["eu"] = section
    fleet.configure("eu")
    fleet.relay("eu").ok("regions", "reload")


@pytest.mark.release
def test_a_released_region_receives_the_members_of_a_rejected_batch_in_order(broker, released, tmp_path):
    with narrow_transit(broker, tmp_path) as fleet:
        for host in (fleet["alpha"], fleet["beta"], fleet.relay("us")):
            host.env["PYTHONPATH"] = str(released)
        with fleet:
            assert_only_large_messages_fail(fleet)
