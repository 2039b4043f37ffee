"""A connection that a sleep has ended is given time to return."""

from fleettrio.config.broker import BrokerSection
from fleettrio.core.model import events as ev
from fleettrio.daemon.doctor.broker import WAKING_S, link_problem
from tests.support.core.builders import pair


def test_a_host_that_has_just_woken_is_reconnecting():
    _, host, _ = pair()
    link = host.gateway.link

    def reason(down_s):
        return link_problem("broker", link, BrokerSection(), down_s).reason

    host.run(ev.ProcessStalled(3600.0, 3600.0))
    link.closed("connection refused", "")
    assert (reason(1), reason(WAKING_S)) == ("connecting", "unreachable")
    link.opened(host.clock.now)
    link.closed("connection refused", "")
    assert reason(1) == "unreachable"
