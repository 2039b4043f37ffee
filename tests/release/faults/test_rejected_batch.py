"""A message that fits its own broker, but not a link between regions once it is wrapped in a batch."""

from fleettrio.testing.regions import Region, RegionFleet
from tests.support.e2e.calls import attach, send, take_ids, wait_ping, wait_state

LIMIT = 50_000


def test_it_fails_and_does_not_block_the_messages_behind_it(broker):
    with broker.limited_to(LIMIT), RegionFleet(broker, Region("eu", ["alpha"]), Region("us", ["beta"], "eu")) as fleet:
        alpha, beta = fleet["alpha"], fleet["beta"]
        wait_ping(alpha, "beta")
        worker = attach(beta, "worker", seen_from=alpha)
        large = send(alpha, "worker@beta", "x" * (LIMIT - 700))
        failed = wait_state(alpha, large.msg_id, "failed")
        assert (failed.reason, failed.detail) == ("broker-rejected", "on the way to region us")
        small = send(alpha, "worker@beta")
        assert take_ids(beta, worker) == [small.msg_id]
