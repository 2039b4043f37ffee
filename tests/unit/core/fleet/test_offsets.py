"""A late heartbeat and a wrong clock are told apart."""

import copy

import pytest

from fleettrio.core.model import events as ev
from tests.support.core.builders import pair


@pytest.mark.parametrize("delay_s", [0, 8, 60])
@pytest.mark.parametrize("skew_s", [0, -10, -40, -120])
def test_offset_is_the_skew_whatever_the_delay(skew_s, delay_s):
    world, alpha, beta = pair()
    alpha.clock = copy.copy(world.clock)
    alpha.clock.shift_wall(skew_s)
    alpha.run(ev.HeartbeatDue())
    heartbeat = alpha.signed(*alpha.pop_publishes())
    for host in world.hosts:
        host.clock.advance(delay_s)
    beta.receive(heartbeat)
    beta.receive(heartbeat)
    assert beta.peers["alpha"].offset_ms == 0
    assert [publish.envelope.kind for publish in beta.out] == (["PING"] if skew_s or delay_s else [])
    world.settle()
    assert beta.peers["alpha"].offset_ms == skew_s * 1000


def test_late_response_to_a_probe_proves_no_skew():
    world, alpha, beta = pair()
    alpha.run(ev.HeartbeatDue())
    for sender in (alpha, beta, alpha):  # heartbeat, PING, PONG
        world.clock.advance(8)
        world.route(sender, *sender.pop_publishes())
    assert beta.peers["alpha"].offset_ms == 0


@pytest.mark.parametrize("address", ["unseen", "unseen@alpha"])
@pytest.mark.parametrize("skew_s", [180, -180, 10])
def test_an_unresolved_address_names_a_clock_that_is_too_far_off(skew_s, address):
    world, alpha, beta = pair()
    alpha.clock = copy.copy(world.clock)
    alpha.clock.shift_wall(skew_s)
    alpha.run(ev.HeartbeatDue())
    world.settle()
    assert ("clock" in beta.gateway.roster.resolve(address).message) is (skew_s != 10)
    assert "clock" not in beta.gateway.roster.resolve("unseen@beta").message
