"""Changes to the fleet file while the link between two regions is down."""

from fleettrio import schema
from fleettrio.core.model.topology import inbox_name
from fleettrio.testing.regions import Region, RegionFleet
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import attach, send, take_ids, wait_state
from tests.support.e2e.fleet_files import revision
from tests.support.e2e.rotation import cut, rotate


def link_check(relay):
    with relay.client() as client:
        (check,) = (one for one in client.call("doctor", schema.Empty()).checks if one.name.startswith("link "))
    return check.ok, check.reason


def test_keys_and_revocations_cross_a_returning_link_before_the_backlog(broker):
    with RegionFleet(broker, Region("east", ["alpha"]), Region("west", ["away", "rogue"], parent="east")) as fleet:
        east, alpha, west, away, rogue = fleet.hosts.values()
        token = attach(away, "reader", seen_from=alpha)
        away.stop()
        cut(fleet)
        from_rogue = send(rogue, "human@alpha").msg_id
        send(alpha, "human@rogue")
        rotate(east, retire=True)
        rotate(alpha, retire=True)
        east.ok("host", "revoke", "rogue", "--yes")
        sent = [send(alpha, "reader@away").msg_id for _ in range(3)]

        fleet.proxy("east", "west").forward()
        assert wait_state(rogue, from_rogue, "failed").reason.startswith("refused: revoked")
        assert revision(west) == revision(east)
        inbox = inbox_name("away", alpha.agent("reader@away").gid)  # the relay's own count can be a second old
        wait_until("the messages are in their queue", lambda: broker.message_count(inbox, fleet.vhosts["west"]) >= 3)
        wait_until("the backlog has crossed", lambda: not any(one.messages for one in fleet.status("east").backlogs))
        assert [fleet.status(region).problems for region in ("east", "west")] == [[], []]
        for host in (west, rogue):  # so that only its queue can give `away` the file
            host.stop()
        away.up()
        assert take_ids(away, token, 3) == sent

        west.up()
        wait_until("the link is up", lambda: link_check(east) == (True, ""))
        east.ok("host", "revoke", "west-relay", "--yes")
        assert link_check(east) == (False, "neighbour-refused")
        wait_until("the revoked relay knows why", lambda: link_check(west) == (False, "refused-by-neighbour"))
