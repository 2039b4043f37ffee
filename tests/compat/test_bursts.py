"""A host of the latest release exchanges bundles with this one."""

from tests.compat.releases import mixed_fleet
from tests.support.e2e.bursts import Bursts


def test_bursts_arrive_in_order_in_both_directions(broker, released):
    with mixed_fleet(broker, released) as fleet:
        for hosts in (("alpha", "beta"), ("beta", "alpha")):
            bursts = Bursts(fleet, *hosts, "reader")
            bursts.receive(bursts.send())
            bursts.wait_bundled()
