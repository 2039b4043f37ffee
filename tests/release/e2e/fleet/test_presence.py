"""Host presence: clean shutdown, unresponsive hosts, cloned homes and frozen daemons."""

import functools
import re
import shutil
from collections.abc import Iterator

import pytest

from fleettrio.core.model.topology import InboxQueue, inbox_queue
from fleettrio.daemon.doctor.checks import CLONE_FIX
from fleettrio.ids import Gid, HostId
from fleettrio.testing.broker_node import BrokerNode
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import Host
from fleettrio.testing.raw_client import RawClient, RawClientError
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import attach


@pytest.fixture(scope="module")
def fleet(broker: BrokerNode) -> Iterator[Fleet]:
    """Start alpha (the fleet owner) and beta, with one agent. A test that stops either host must start it again."""
    with Fleet(broker, "alpha", "beta") as fleet:
        attach(fleet["beta"], "reader")
        wait_until("alpha lists the reader", lambda: fleet["alpha"].agent("reader@beta"))
        yield fleet


def _peer_has_status(host: Host, other: str, status: str) -> bool:
    return any(view.status == status for view in host.status().fleet.hosts if view.host == other)


def test_stopped_host_is_shown_as_left_and_killed_host_as_unknown(fleet: Fleet) -> None:
    alpha, beta = fleet["alpha"], fleet["beta"]
    beta.stop()
    wait_until("alpha sees beta leave", lambda: _peer_has_status(alpha, "beta", "left"))
    assert "left " in alpha.ok("list").text
    ping = alpha.cli("ping", "beta")
    assert (ping.code, "fleettrio up" in ping.err) == (5, True), ping.err
    assert re.search(r"\d\d:\d\d", ping.err), "the error gives the shutdown time"
    alpha.ok("send", "reader@beta", "for later")
    assert re.search(r"\(beta [a-z ]+ \d\d:\d\d", " ".join(alpha.ok("show", "@last").text.split()))
    beta.up()
    wait_until("beta is up", lambda: _peer_has_status(alpha, "beta", "up"))
    beta.kill()
    wait_until("beta has missed three heartbeats", lambda: _peer_has_status(alpha, "beta", "unknown"))
    agent = alpha.agent("reader@beta")
    assert agent is not None, "the agent stays in the roster"
    assert agent.status == "unknown"
    assert re.search(r"unknown .*\d\d:\d\d", alpha.ok("list").text)
    assert re.search(r"beta · unknown .*\d\d:\d\d", alpha.ok().text)
    beta.up()
    wait_until("beta is up", lambda: _peer_has_status(alpha, "beta", "up"))


def test_forgotten_host_reappears_with_its_next_heartbeat(fleet: Fleet) -> None:
    alpha, beta = fleet["alpha"], fleet["beta"]
    beta.stop()
    wait_until("alpha sees beta leave", lambda: _peer_has_status(alpha, "beta", "left"))
    assert alpha.cli("host", "forget", "nobody").code == 3
    alpha.ok("host", "forget", "beta")
    assert alpha.agent("reader@beta") is None
    beta.up()
    wait_until("alpha lists beta's agent again", lambda: alpha.agent("reader@beta"))


@pytest.fixture(params=["classic", "quorum"])
def typed_fleet(request, broker):
    with Fleet(broker, "alpha", "beta", queue_type=request.param) as fleet:
        yield fleet


def test_cloned_home_disconnects_both_daemons_until_operator_clears_it(typed_fleet: Fleet) -> None:
    fleet = typed_fleet
    alpha, beta = fleet["alpha"], fleet["beta"]
    beta.stop()
    home = fleet.folder / "copy"
    shutil.copytree(beta.paths.config_dir, home)
    beta.up()
    clone = Host("beta", home, beta.env)
    clone.begin()
    try:
        for host in (beta, clone):
            wait_until("the host disconnects", functools.partial(_has_disconnected, host))
            assert "fleettrio doctor --fix clone" in host.cli("doctor").text
            wait_until("the host logs the clone", functools.partial(_logs_clone, host))
        attach(beta, "neighbour")
        beta.ok("send", "neighbour", "local messages go on")
    finally:
        clone.stop()
    beta.ok("doctor", "--fix", "clone")
    beta.wait_broker("connected")
    wait_until("beta is up", lambda: _peer_has_status(alpha, "beta", "up"))


def _logs_clone(host: Host) -> bool:
    return '"reason": "clone"' in host.log


def _has_disconnected(host: Host) -> bool:
    """Return whether the host has disconnected from the broker and reports a clone as the cause."""
    return host.broker_state() == "kept-off" and CLONE_FIX in " ".join(host.status().problems)


def test_frozen_daemon_does_not_commit_message_that_another_consumer_fetched(broker: BrokerNode) -> None:
    with Fleet(broker, "alpha", "beta", more="heartbeat_s = 4\n[timers]\nbeat_s = 0.5\n") as fleet:
        alpha, beta = fleet["alpha"], fleet["beta"]
        token = attach(beta, "reader")
        agent = wait_until("alpha lists the reader", lambda: alpha.agent("reader@beta"))
        beta.freeze()
        alpha.ok("send", "reader@beta", "in flight during the freeze")
        inbox, _ = inbox_queue(HostId("beta"), InboxQueue(Gid(agent.gid)))
        assert wait_until("another consumer fetches the message", lambda: _fetch(broker, fleet.vhost, inbox.name))
        beta.thaw()
        wait_until("beta detects the stall", lambda: "process stalled" in beta.log)
        beta.wait_broker("connected")
        wait_until("beta is up", lambda: _peer_has_status(alpha, "beta", "up"))
        assert beta.cli("inbox", "--take", token=token).text == ""
        alpha.ok("send", "reader@beta", "after the thaw")
        assert "after the thaw" in beta.ok("inbox", "--take", "--wait", "50", token=token).text


def _fetch(broker: BrokerNode, vhost: str, queue: str) -> bool:
    """Fetch a message from `queue`. Return False while another consumer has locked the queue."""
    with RawClient(broker.port, vhost) as client:
        try:
            return client.get(queue) is not None
        except RawClientError:
            return False
