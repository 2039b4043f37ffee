"""Bursts of large messages, through real daemons and RabbitMQ. `fleettrio bench qos` measures the ping times."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from fleettrio.schema import Send, SendMany
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.flood import FLOODS, FloodCase, behind_proxy, flood_through_proxy
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import inbox

CASES = {
    **FLOODS,
    "unthrottled": FloodCase("unthrottled", 96),  # six times the largest window of the data lane
    "body-outlasts-confirm-limit": FloodCase("8 s per message", 1, up=256e3),
}


@pytest.fixture
def fleet(broker):
    with Fleet(broker, "alpha", "beta", more="[timers]\nbeat_s = 2\n") as fleet:
        yield fleet


@pytest.mark.usefixtures("coarse_floods")
@pytest.mark.parametrize("name", CASES)
def test_flood_arrives_in_order_while_hosts_stay_online(fleet, name):
    result = flood_through_proxy(fleet, CASES[name])
    assert result.problems == set()
    assert {view.exit_code for view in result.sent} == {0}
    assert result.pings_ms


def send_burst(host):
    """Send five messages, of which three fit in the window, and return their states."""
    with host.client() as client:
        burst = SendMany([Send(to=["human@beta"], body=b"x" * 2**18)] * 5)
        return [sent.messages[0].state for sent in client.call("send_many", burst).results]


def test_backlog_survives_a_stall_and_fails_when_the_daemon_stops(fleet):
    alpha = fleet["alpha"]

    def states():
        return sorted(message.state for message in inbox(alpha, sent=True, all=True))

    wait_until("alpha lists beta's operator", lambda: alpha.agent("human@beta"))
    with behind_proxy(fleet, "alpha") as proxy, ThreadPoolExecutor() as pool:
        proxy.black_hole()
        assert send_burst(alpha) == ["outcome-unknown"] * 5
        proxy.forward()
        wait_until("beta holds the burst", lambda: states() == ["held"] * 5)

        proxy.throttle(up=32e3)
        pool.submit(send_burst, alpha)
        wait_until("the second burst is stored", lambda: len(states()) == 10)
        alpha.stop()
    rows = alpha.rows("SELECT state FROM outbox ORDER BY msg_id")
    assert [row["state"] for row in rows[5:]] == ["outcome-unknown"] * 3 + ["failed"] * 2
