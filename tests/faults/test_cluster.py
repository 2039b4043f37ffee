"""Daemons on a three-node RabbitMQ cluster whose nodes are killed."""

import itertools
import json
from types import SimpleNamespace

import pytest
import trio

from fleettrio.config.broker import BrokerSettings
from fleettrio.core.model.topology import DEAD_LETTERS, EXCHANGES, REPORTED_DEAD_LETTERS, shared_queues
from fleettrio.daemon.broker.amqp import open_adapter, open_session
from fleettrio.errors import FAILED, NO_BROKER, NODE_DOWN_FIX, UNKNOWN
from fleettrio.schema.dead_letters import ListLetters
from fleettrio.testing.cluster import Cluster, ClusterFleet
from fleettrio.testing.regions import Region, RegionFleet
from fleettrio.testing.steady_traffic import SteadyTraffic
from fleettrio.testing.waiting import BOUND_S, wait_until
from tests.integration.broker.amqp.inbox import INBOX, INBOX_BINDINGS, consume, message, next_delivery, send
from tests.support.e2e.broker_admin import replace_queue
from tests.support.e2e.calls import attach


@pytest.fixture(scope="module")
def shared_cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("cluster")) as cluster:
        yield cluster


@pytest.fixture
def cluster(shared_cluster):
    shared_cluster.start()
    return shared_cluster


def wait_reports_dead_node(host):
    wait_until("the dead node is reported", lambda: NODE_DOWN_FIX in " ".join(host.status().problems))
    assert host.status().broker != "refused-login"


def test_killing_each_node_in_turn_loses_repeats_and_reorders_nothing(cluster):
    with ClusterFleet(cluster, "alpha", "beta") as fleet:
        alpha, beta = fleet["alpha"], fleet["beta"]
        with SteadyTraffic(alpha, beta, "there") as there, SteadyTraffic(beta, alpha, "back") as back:
            for node in cluster.nodes:
                for step in (cluster.start, node.kill):
                    step()
                    there.wait_flowing()
                    back.wait_flowing()
        assert (there.violations(), back.violations()) == ({}, {})
        assert alpha.cli("dlq", "list").code == 0


def test_inbox_created_while_a_node_is_down_survives_the_next_failure(cluster):
    with ClusterFleet(cluster, "alpha", "beta") as fleet:
        cluster.nodes[2].kill()
        with SteadyTraffic(fleet["alpha"], fleet["beta"], "late") as traffic:
            for step in (cluster.start, cluster.nodes[1].kill):
                traffic.wait_flowing()
                step()
            traffic.wait_flowing()
        assert traffic.violations() == {}


def test_without_a_majority_nothing_is_confirmed_until_a_node_returns(cluster):
    with ClusterFleet(cluster, "alpha", "beta") as fleet:
        with SteadyTraffic(fleet["alpha"], fleet["beta"], "worker") as traffic:
            traffic.wait_flowing()
            cluster.nodes[2].kill()
            cluster.nodes[1].kill()
            assert fleet["alpha"].cli("send", "worker@beta", "hello").code in (UNKNOWN, NO_BROKER)
            wait_reports_dead_node(fleet["alpha"])
            wait_reports_dead_node(fleet["beta"])
            cluster.nodes[1].start()
            traffic.wait_flowing()
        assert traffic.violations() == {}


def test_dead_home_node_of_classic_queues_is_reported_as_such(cluster):
    with ClusterFleet(cluster, "alpha", "beta", queue_type="classic") as fleet:
        alpha, beta = fleet["alpha"], fleet["beta"]
        attach(beta, "worker", seen_from=alpha)
        wait_until("the inbox exists", lambda: beta.agent("worker@beta").inbox == "open")
        alpha.ok("send", "worker@beta", "before")
        cluster.nodes[1].kill()

        wait_reports_dead_node(beta)
        assert beta.cli("doctor").code == FAILED
        sent = alpha.cli("send", "worker@beta", "during", "--json")
        assert sent.code in (NO_BROKER, UNKNOWN)  # RabbitMQ 3.10 returns the message, and 4.2 nacks it
        assert sent.json()["messages"][0]["reason"] == "queue-unavailable"

        cluster.start()
        beta.wait_broker("connected")
        assert alpha.cli("send", "worker@beta", "after").code == 0


def test_dead_home_node_of_the_dead_letter_queues_is_reported_as_such(cluster):
    with ClusterFleet(cluster, "alpha", "beta", queue_type="classic") as fleet:
        reporter, other_node = fleet["alpha"], SimpleNamespace(broker=cluster.nodes[2], vhost=fleet.vhost)
        reporter.stop()
        replace_queue(other_node, DEAD_LETTERS, shared_queues()[0][0].arguments)
        other_node.broker.kill()
        reporter.up(broker=("connecting", "connected"))  # RabbitMQ 4.2 leaves the declaration unanswered
        wait_reports_dead_node(reporter)
        assert reporter.cli("dlq", "list").code == NO_BROKER


def test_dead_letters_are_listed_just_after_their_queue_lost_its_leader(cluster):
    with ClusterFleet(cluster, "alpha", "beta") as fleet:
        reporter, leader = fleet["alpha"], SimpleNamespace(broker=cluster.nodes[2], vhost=fleet.vhost)
        reporter.stop()
        arguments = next(queue.arguments for queue in shared_queues()[0] if queue.name == REPORTED_DEAD_LETTERS)
        replace_queue(leader, REPORTED_DEAD_LETTERS, {**dict(arguments), "x-queue-type": "quorum"})
        reporter.up()
        with reporter.client() as client:
            leader.broker.kill()
            assert client.call("dlq_list", ListLetters(50, False)).letters == []


async def test_session_reaches_a_queue_whose_leader_died_just_before_its_first_message(cluster):
    leader, survivor = (BrokerSettings(uris=(node.uri(),), queue_type="quorum") for node in cluster.nodes[:2])
    async with open_adapter(), open_session(survivor, 1) as session, trio.open_nursery() as nursery:
        nursery.start_soon(session.run_until_lost)
        async with open_session(leader, 2) as owner:
            await owner.declare(EXCHANGES, (INBOX,), INBOX_BINDINGS)
        cluster.nodes[0].kill()
        with trio.fail_after(BOUND_S):
            for number in itertools.count():  # on a busy machine, an election can outlast one message's retry
                sent = message(b"%d" % number)
                if (await send(session, sent))[sent.id].status == "confirmed":
                    break
        assert (await next_delivery(await consume(session))).body == sent.body
        nursery.cancel_scope.cancel()


class ClusteredRegions(RegionFleet):
    """Two regions in one cluster. Every host and the link know all nodes."""

    def __init__(self, cluster):
        more = 'queue_type = "quorum"\n[timers]\nbeat_s = 0.5\n'
        regions = Region("eu"), Region("us", parent="eu")
        super().__init__(cluster.nodes[0], *regions, proxied=False, more=more, queue_type="quorum")
        self.ports = [node.port for node in cluster.nodes]

    def configure(self, region):
        super().configure(region)
        file = self.relay(region).paths.config_file
        for name in self.vhosts:
            uris = [self._uri(name, port) for port in self.ports]
            file.write_text(file.read_text().replace(json.dumps(uris[:1]), json.dumps(uris)))


def test_killing_each_node_under_relayed_traffic_loses_repeats_and_reorders_nothing(cluster):
    with ClusteredRegions(cluster) as fleet:
        with SteadyTraffic(fleet.relay("eu"), fleet.relay("us"), "worker") as traffic:
            for node in cluster.nodes:
                for step in (cluster.start, node.kill):
                    step()
                    traffic.wait_flowing()
        assert traffic.violations() == {}
