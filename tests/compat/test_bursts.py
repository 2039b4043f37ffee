"""Hosts of every release exchange bursts with this one, which sends no bundle to those before 0.5.0."""

import pytest

from fleettrio._util.versions import predates
from tests.compat.releases import mixed_fleet, restart_with, version_of
from tests.support.e2e.bursts import Bursts
from tests.support.e2e.calls import wait_state


def test_bursts_arrive_in_order_in_both_directions(broker, released):
    with mixed_fleet(broker, released) as fleet:
        for hosts in (("alpha", "beta"), ("beta", "alpha")):
            bursts = Bursts(fleet, *hosts, "reader")
            bursts.receive(bursts.send())
            if not predates(version_of(released), "0.5"):
                bursts.wait_bundled()


@pytest.mark.release
def test_bundle_that_a_downgraded_host_finds_can_be_resent(broker, release_0_4, current):
    with mixed_fleet(broker, current) as fleet:
        bursts = Bursts(fleet, "alpha", "beta", "reader")
        bursts.wait_bundled()
        bursts.kill_recipient()
        sent = bursts.send()
        restart_with(bursts.recipient, release_0_4)
        for msg_id in sent:
            assert wait_state(bursts.sender, msg_id, "failed").reason == "bundle-refused"
        bursts.sender.ok("send", "--retry", sent[0])
        bursts.receive(sent[:1])
