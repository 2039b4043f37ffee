"""Keys that change during an outage of the link to a relay of release 0.2.0."""

import pytest

from fleettrio.testing.regions import Region, RegionFleet
from tests.support.e2e.calls import attach, send, take_ids
from tests.support.e2e.fleet_files import revision
from tests.support.e2e.rotation import cut, rotate


@pytest.mark.parametrize(
    ("old_hosts", "rotating"),
    [(["west-relay"], ["east-relay", "alpha"]), (["east-relay", "alpha"], ["alpha"])],
    ids=["old-relay-is-behind", "old-relay-is-ahead"],
)
def test_messages_with_a_new_key_cross_a_returning_link(broker, release_0_2, old_hosts, rotating):
    fleet = RegionFleet(broker, Region("east", ["alpha"]), Region("west", parent="east"))
    for name in old_hosts:
        fleet[name].env["PYTHONPATH"] = str(release_0_2)
    with fleet:
        east, alpha, west = fleet.hosts.values()
        tokens = {west: attach(west, "reader", seen_from=alpha), alpha: attach(alpha, "reader", seen_from=west)}
        cut(fleet)
        for name in rotating:
            rotate(fleet[name], retire=True)
        sent = {west: send(alpha, "reader@west-relay").msg_id, alpha: send(west, "reader@alpha").msg_id}
        fleet.proxy("east", "west").forward()
        for host, msg_id in sent.items():
            assert take_ids(host, tokens[host], 1) == [msg_id]
        assert revision(west) == revision(east)
