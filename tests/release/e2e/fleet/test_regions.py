"""Inspecting and reloading relays, from the relay and from other hosts."""

import os
import signal

import pytest

from fleettrio import schema
from fleettrio.client.connection import CallFailed
from fleettrio.schema.regions import ShowRegions, ShowRoute
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.regions import Region, RegionFleet
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import attach, call, failing_checks


@pytest.fixture(scope="module")
def running(broker):
    regions = Region("world"), Region("eu", ["alpha"], parent="world"), Region("us", ["beta"], parent="world")
    with RegionFleet(broker, *regions) as fleet:
        yield fleet


@pytest.fixture
def fleet(running):
    for region in running.sections:
        wait_until("all routes", lambda region=region: all(view.path for view in running.status(region).regions))
    running.wait_heard()
    return running


def failure(host, method, params, token=None):
    with host.client(token) as client, pytest.raises(CallFailed) as caught:
        client.call(method, params)
    return caught.value.reason, caught.value.exit_code


def failing_names(host):
    return {check.name for check in failing_checks(host)}


def test_each_host_finds_the_relay_of_its_region(fleet):
    for host, relay in {"alpha": "eu-relay", "beta": "us-relay", "world-relay": "world-relay"}.items():
        shown = fleet[host].ok("regions", "--json").json()
        assert shown["relay"] == relay
        assert {view["region"]: view["hosts"] for view in shown["regions"]} == {"eu": 2, "us": 2, "world": 1}


def test_route_is_that_of_the_relay_that_was_asked(fleet):
    route = fleet["alpha"].ok("regions", "route", "human@beta", "--json").json()
    assert (route["reason"], route["path"]) == ("tree", ["eu", "world", "us"])
    assert fleet["alpha"].ok("regions", "route", "beta", "--relay", "us-relay", "--json").json()["reason"] == "local"


def test_invalid_requests_are_refused(fleet):
    alpha, relay = fleet["alpha"], fleet.relay("eu")
    assert failure(alpha, "regions_route", ShowRoute("nobody")) == ("no-such-target", 3)
    assert failure(alpha, "regions", ShowRegions("nobody")) == ("no-such-target", 3)
    assert failure(alpha, "regions", ShowRegions("beta")) == ("not-a-relay", 3)
    assert failure(alpha, "regions_reload", schema.Empty()) == ("not-a-relay", 3)
    assert failure(relay, "regions_reload", schema.Empty(), attach(relay, "agent")) == ("not-a-person", 3)


def test_agent_sees_the_relays_of_its_own_message(fleet):
    token = attach(fleet["alpha"], "lead")
    fleet["alpha"].ok("send", "human@beta", "hello", token=token)

    def hosts():
        journal = call(fleet["alpha"], "trace", token, id="@last", local=False).journal
        found = list(dict.fromkeys(line.host for line in journal))
        return len(found) == len(fleet.hosts) and found

    assert wait_until("every host's entries", hosts) == ["alpha", "eu-relay", "world-relay", "us-relay", "beta"]


@pytest.mark.parametrize(
    ("connections", "reload"),
    [(3, lambda relay: relay.ok("regions", "reload")), (2, lambda relay: os.kill(relay.pid, signal.SIGHUP))],
    ids=["command", "signal"],
)
def test_reload_changes_the_connections(fleet, connections, reload):
    relay = fleet.relay("eu")
    fleet.link("eu", "world")["connections"] = connections
    fleet.configure("eu")
    assert relay.status().out_of_date
    reload(relay)
    wait_until("the new connections", lambda: fleet.status("eu").links[0].connections == connections)
    assert not relay.status().out_of_date


def test_invalid_file_changes_nothing(fleet):
    relay = fleet.relay("eu")
    valid = relay.paths.config_file.read_text()
    changed = valid.replace("[regions]", "[regions]\ncost_aware = true")
    mistakes = {'name = "eu"': 'name = "asia"', "world-relay": "beta", "world.password": "absent", "[host]": "[host"}
    for text in (*(changed.replace(*mistake) for mistake in mistakes.items()), valid.partition("[regions]")[0]):
        relay.paths.config_file.write_text(text)
        assert failure(relay, "regions_reload", schema.Empty()) == ("bad-config", 3)
    os.kill(relay.pid, signal.SIGHUP)
    wait_until("the error is logged", lambda: "relay reload failed" in relay.log)
    assert not fleet.status("eu").cost_aware
    fleet.configure("eu")


def test_dead_link_is_reported_at_both_ends(fleet):
    fleet.proxy("us", "world").refuse()
    wait_until("the outbound end", lambda: "link world" in failing_names(fleet.relay("us")))
    wait_until("the inbound end", lambda: "link us" in failing_names(fleet.relay("world")))
    assert fleet.relay("us").cli("status", "--check").code == 3
    route = fleet["beta"].cli("regions", "route", "alpha", "--json")
    assert (route.code, route.json()["reason"]) == (3, "unreachable")
    fleet.proxy("us", "world").forward()
    wait_until("recovery", lambda: not failing_names(fleet.relay("us")))


def test_missing_relay_is_distinguished_from_one_that_may_be_offline(broker):
    with Fleet(broker, "alpha", "beta") as fleet:
        for host in fleet.hosts.values():
            assert failure(host, "regions", ShowRegions()) == ("no-relay", 3)
        fleet["alpha"].stop()
        assert failure(fleet["beta"], "regions", ShowRegions()) == ("host-silent", 8)


def test_relay_without_permissions_reports_that_to_the_hosts_of_its_region(broker):
    fleet = Fleet(broker, "alpha", "beta")
    fleet["alpha"].env["FLEETTRIO_REGIONS_NAME"] = "eu"
    with fleet:
        problems = fleet["beta"].ok("regions", "--json").json()["problems"]
        assert [problem["reason"] for problem in problems] == ["home-broker"]
        assert "relay" in failing_names(fleet["alpha"])
