"""The barriers that other tests rely on wait for each kind of pending work, and name it when they time out."""

import pytest

from fleettrio.core.model.topology import control_queue
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.proxy import Proxy
from fleettrio.testing.settling import Pending, settle
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.broker_admin import NO_RESTORES, run_as_admin
from tests.support.e2e.calls import attach, send, take, view, wait_state
from tests.support.e2e.shared_fleets import check_intact, connections


def pending(barrier, *arguments):
    with pytest.raises(Pending) as caught:
        barrier(*arguments, limit_s=0)
    assert all(f"{host}: {what}" in str(caught.value) for host, what in caught.value.work)
    return caught.value.work


@pytest.fixture
def proxy(broker):
    with Proxy(broker.port) as proxy:
        yield proxy


@pytest.fixture
def fleet(broker, proxy):
    """Only beta connects through the proxy."""
    with Fleet(broker, "alpha", "beta") as fleet:
        fleet["beta"].stop()
        fleet["beta"].configure(fleet.uri(proxy.port), *fleet.logins["beta"], more="[timers]\nbeat_s = 0.5\n")
        fleet["beta"].up()
        fleet.wait_heard()
        yield fleet


def test_settle_waits_for_confirms_and_receipts(fleet, proxy):
    alpha, beta = fleet
    token = attach(beta, "reader")
    msg_id = send(alpha, "reader@beta").msg_id
    wait_state(alpha, msg_id, "held")
    proxy.black_hole()
    take(beta, token)
    assert {("beta", "confirm"), ("beta", "receipt for alpha")} <= set(pending(settle, fleet))
    proxy.forward()
    settle(fleet)
    assert view(alpha, msg_id).state == "drained"


def test_settle_needs_a_round_trip_through_each_control_queue(broker):
    with Fleet(broker, "alpha", "beta", env=NO_RESTORES) as fleet:
        _, bindings = control_queue("beta")
        run_as_admin(fleet, lambda session: session.unbind(bindings))
        wait_until("no confirm is pending", lambda: pending(settle, fleet)[0][1].startswith("ping to beta"))


@pytest.mark.release
def test_settle_waits_for_a_frozen_daemon_but_not_for_a_stopped_one(broker):
    with Fleet(broker, "alpha", "beta") as fleet:
        fleet["beta"].freeze()
        assert pending(settle, fleet) == [("beta", "response")]
        fleet["beta"].kill()
        settle(fleet)


@pytest.mark.release
def test_attach_waits_until_the_other_host_lists_the_agent(fleet, proxy):
    alpha, beta = fleet
    proxy.delay(0.3)
    attach(alpha, "near")
    assert beta.agent("near@alpha")
    attach(beta, "far")
    assert beta.agent("far@beta").inbox == "open"
    assert alpha.agent("far@beta")


@pytest.mark.release
def test_damage_to_a_shared_fleet_is_found(fleet, proxy):
    before = connections(fleet)
    check_intact(before)
    proxy.refuse()
    fleet["beta"].wait_broker("connecting")
    fleet["alpha"].stop()
    assert pending(check_intact, before) == [("alpha", "daemon"), ("alpha", "broker"), ("beta", "broker")]
