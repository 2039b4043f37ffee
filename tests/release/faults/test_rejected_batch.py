"""Messages that fit their own broker, but not a link between regions."""

import os

import pytest

from fleettrio.testing.regions import Region, RegionFleet
from tests.support.e2e.calls import attach, send, take_ids, wait_ping, wait_state
from tests.support.e2e.narrow_transit import assert_only_large_messages_fail, narrow_transit

LIMIT = 50_000


@pytest.mark.needs_rabbitmq("changes the node's max_message_size")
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


def test_a_transit_broker_with_a_lower_limit_blocks_nothing(broker, tmp_path):
    with narrow_transit(broker, tmp_path) as fleet, fleet:
        assert_only_large_messages_fail(fleet)
        assert [problem.reason for problem in fleet.status("world").problems] == ["broker-rejected"]


def test_an_attachment_that_cannot_pass_blocks_nothing_and_its_message_expires(broker, tmp_path):
    (file := tmp_path / "large.bin").write_bytes(os.urandom(300_000))
    with narrow_transit(broker, tmp_path / "broker") as fleet, fleet:
        alpha, beta = fleet["alpha"], fleet["beta"]
        wait_ping(alpha, "beta")
        worker = attach(beta, "worker", seen_from=alpha)
        done = alpha.ok("send", "worker@beta", "see the file", "--attach", str(file), "--expires", "10s", "--json")
        small = send(alpha, "worker@beta")
        assert take_ids(beta, worker) == [small.msg_id]
        wait_state(alpha, done.json()["messages"][0]["msg_id"], "expired")
