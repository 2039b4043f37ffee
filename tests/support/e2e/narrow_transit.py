"""Three regions, of which only the middle one has a broker with a low `max_message_size`."""

import contextlib

from fleettrio.testing.broker_node import BrokerNode
from fleettrio.testing.regions import Region, RegionFleet
from tests.support.e2e.calls import attach, send, take_ids, wait_ping, wait_state

LIMIT, FITS, TOO_LARGE = 20_000, 12_000, 40_000


@contextlib.contextmanager
def narrow_transit(broker, folder):
    """Yield a fleet that has not started. Only the link from world to us is on the small broker."""
    with BrokerNode(folder) as small, small.limited_to(LIMIT):
        regions = Region("eu", ["alpha"]), Region("world", [], "eu", small), Region("us", ["beta"], "world")
        yield RegionFleet(broker, *regions)


def assert_only_large_messages_fail(fleet):
    """Send a backlog whose messages share batches, and require that those which fit alone arrive in order."""
    alpha, beta = fleet["alpha"], fleet["beta"]
    wait_ping(alpha, "beta")
    worker = attach(beta, "worker", seen_from=alpha)
    fleet.relay("eu").stop()
    sizes = [FITS, TOO_LARGE, FITS, FITS, 1, TOO_LARGE, TOO_LARGE, FITS, 1]
    sent = {send(alpha, "worker@beta", "x" * size).msg_id: size for size in sizes}
    fleet.relay("eu").up()
    fitting = [msg_id for msg_id, size in sent.items() if size < LIMIT]
    assert take_ids(beta, worker, len(fitting)) == fitting
    for msg_id in sent.keys() - set(fitting):
        failed = wait_state(alpha, msg_id, "failed")
        assert (failed.reason, failed.detail) == ("broker-rejected", "on the way to region us")
