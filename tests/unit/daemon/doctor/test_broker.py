"""The diagnosis of a broker connection: after a sleep, behind a lock, and with an old LavinMQ."""

import pytest

from fleettrio.config.broker import BrokerSection
from fleettrio.core.model import events as ev
from fleettrio.core.model.broker_software import BrokerSoftware
from fleettrio.daemon.doctor.broker import WAKING_S, link_problem, version_warnings
from tests.support.core.builders import pair


def test_a_host_that_has_just_woken_is_reconnecting():
    _, host, _ = pair()
    link = host.gateway.link

    def reason(down_s):
        return link_problem("broker", link, BrokerSection(), down_s, BrokerSoftware()).reason

    host.run(ev.ProcessStalled(3600.0, 3600.0))
    link.closed("connection refused", "")
    assert (reason(1), reason(WAKING_S)) == ("connecting", "unreachable")
    link.opened(host.clock.now)
    link.closed("connection refused", "")
    assert reason(1) == "unreachable"


@pytest.mark.parametrize(("product", "retries"), [("LavinMQ", True), ("RabbitMQ", False)])
def test_long_lock_of_the_control_queue_may_be_an_earlier_connection_on_lavinmq(product, retries):
    _, host, _ = pair()
    host.gateway.link.closed("in use", "host-id-in-use")
    check = link_problem("broker", host.gateway.link, BrokerSection(), 3600, BrokerSoftware(product))
    assert (check.reason, "keeps retrying" in check.fix) == ("host-id-in-use", retries)


@pytest.mark.parametrize(("version", "warns"), [("2.8.2", True), ("2.9.0", False), ("2.12.2", False), ("", False)])
def test_lavinmq_before_2_9_gets_a_warning(version, warns):
    assert bool(version_warnings("broker", BrokerSoftware("LavinMQ", version))) is warns
