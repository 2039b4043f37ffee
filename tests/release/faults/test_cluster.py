"""Daemons on a three-node RabbitMQ cluster whose nodes are killed.

Starting a node is expensive, so each failure serves several checks.
"""

import itertools
import json
import time
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest
import trio

from fleettrio.config.broker import BrokerSettings
from fleettrio.core.model.topology import DEAD_LETTERS, EXCHANGES, REPORTED_DEAD_LETTERS, inbox_name, shared_queues
from fleettrio.daemon.broker.amqp import open_adapter, open_session
from fleettrio.daemon.broker.publisher import RETRY_DELAY_S
from fleettrio.errors import FAILED, NO_BROKER, NODE_DOWN_FIX, UNKNOWN
from fleettrio.schema import Pull
from fleettrio.schema.dead_letters import ListLetters
from fleettrio.testing.cluster import Cluster, ClusterFleet
from fleettrio.testing.regions import Region, RegionFleet
from fleettrio.testing.steady_traffic import SteadyTraffic
from fleettrio.testing.waiting import BOUND_S, wait_until
from tests.integration.broker.amqp.inbox import INBOX, INBOX_BINDINGS, consume, message, next_delivery, send
from tests.support.e2e.broker_admin import replace_queue
from tests.support.e2e.calls import attach, outcome

TIMERS = {"FLEETTRIO_TIMERS_BEAT_S": "3"}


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


def test_dead_home_node_of_classic_inboxes_or_dead_letter_queues_is_reported_as_such(cluster):
    with (
        ClusterFleet(cluster, "alpha", "beta", queue_type="classic", env=TIMERS) as fleet,
        ClusterFleet(cluster, "reporter", queue_type="classic") as other,
    ):
        (reporter,) = other
        reporter.stop()
        home = SimpleNamespace(broker=cluster.nodes[1], vhost=other.vhost)
        replace_queue(home, DEAD_LETTERS, shared_queues()[0][0].arguments)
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

        reporter.up(broker=("connecting", "connected"))  # RabbitMQ 4.2 leaves the declaration unanswered
        wait_reports_dead_node(reporter)
        assert reporter.cli("dlq", "list").code == NO_BROKER
        reporter.kill()

        cluster.start()
        beta.wait_broker("connected")
        assert alpha.cli("send", "worker@beta", "after").code == 0


@pytest.fixture
def reporter(cluster):
    """A client of a host on the first node. The second node leads its queue of reported dead letters."""
    with ClusterFleet(cluster, "alpha", env=TIMERS) as fleet:
        (host,) = fleet
        host.stop()
        leader = SimpleNamespace(broker=cluster.nodes[1], vhost=fleet.vhost)
        arguments = next(queue.arguments for queue in shared_queues()[0] if queue.name == REPORTED_DEAD_LETTERS)
        replace_queue(leader, REPORTED_DEAD_LETTERS, {**dict(arguments), "x-queue-type": "quorum"})
        host.up()
        with host.client() as client:
            yield client


async def test_first_message_is_sent_and_dead_letters_are_listed_just_after_their_leader_died(cluster, reporter):
    survivor, leader = (BrokerSettings(uris=(node.uri(),), queue_type="quorum") for node in cluster.nodes[:2])
    async with open_adapter(), open_session(survivor, 1) as session, trio.open_nursery() as nursery:
        nursery.start_soon(session.run_until_lost)
        async with open_session(leader, 2) as owner:
            await owner.declare(EXCHANGES, (INBOX,), INBOX_BINDINGS)
        cluster.nodes[1].kill()
        with ThreadPoolExecutor(1) as thread, trio.fail_after(BOUND_S):
            listing = thread.submit(reporter.call, "dlq_list", ListLetters(50, False))
            for number in itertools.count():  # on a busy machine, an election can outlast one message's retry
                sent = message(b"%d" % number)
                if (await send(session, sent))[sent.id].status == "confirmed":
                    break
        assert (await next_delivery(await consume(session))).body == sent.body
        nursery.cancel_scope.cancel()
    assert listing.result().letters == []


class ClusteredRegions(RegionFleet):
    """Two regions in one cluster. Every host and the link know all nodes."""

    def __init__(self, cluster):
        more = 'queue_type = "quorum"\n'
        regions = Region("eu"), Region("us", parent="eu")
        super().__init__(
            cluster.nodes[0],
            *regions,
            proxied=False,
            settings={"probe_s": 2},
            env=TIMERS,
            more=more,
            queue_type="quorum",
        )
        self.ports = [node.port for node in cluster.nodes]

    def configure(self, region):
        super().configure(region)
        file = self.relay(region).paths.config_file
        for name in self.vhosts:
            uris = [self._uri(name, port) for port in self.ports]
            file.write_text(file.read_text().replace(json.dumps(uris[:1]), json.dumps(uris)))


def on_each_replica(cluster, vhost, queue, function):
    """Call a function of Ra, which runs quorum queues, with the queue's server on each node."""
    name = f'rabbit_misc:r(<<"{vhost}">>, queue, <<"{queue}">>)'
    servers = f"{{ok, Q}} = rabbit_amqqueue:lookup({name}), {{Name, _}} = amqqueue:get_pid(Q)"
    each = f"[ok = ra:{function}(quorum_queues, {{Name, Node}}) || Node <- [node() | nodes()]]"
    cluster.nodes[0].evaluate(f"{servers}, {each}.")


def relayed_worker(regions):
    """Attach `worker` in us. Return the relay of eu, the worker's token, and its inbox's virtual host and name."""
    sender, recipient = regions.relay("eu"), regions.relay("us")
    token = attach(recipient, "worker", seen_from=sender)
    wait_until("the inbox exists", lambda: recipient.agent("worker@us-relay").inbox == "open")
    return sender, token, (regions.vhosts["us"], inbox_name("us-relay", recipient.agent("worker@us-relay").gid))


def test_a_relayed_message_outlasts_a_slow_election_of_its_inbox(cluster):
    with ClusteredRegions(cluster) as regions:
        sender, token, inbox = relayed_worker(regions)
        on_each_replica(cluster, *inbox, "stop_server")
        sent = sender.ok("send", "worker@us-relay", "hello", "--json").json()["messages"][0]["msg_id"]
        time.sleep(4 * RETRY_DELAY_S)
        on_each_replica(cluster, *inbox, "restart_server")
        with regions.relay("us").client(token) as client:
            received = client.call("pull", Pull(limit=5, wait_s=30)).messages
        assert [each.msg_id for each in received] == [sent], sender.cli("show", sent).out


def test_a_relay_reports_an_inbox_that_stays_leaderless_as_unavailable(cluster):
    with ClusteredRegions(cluster) as regions:
        sender, _, inbox = relayed_worker(regions)
        on_each_replica(cluster, *inbox, "stop_server")
        sent = sender.ok("send", "worker@us-relay", "hello", "--json").json()["messages"][0]["msg_id"]
        wait_until("it fails", lambda: outcome(sender, sent)[0] == "failed")
        on_each_replica(cluster, *inbox, "restart_server")
        assert outcome(sender, sent) == ("failed", "queue-unavailable")


def wait_flowing(*streams):
    with ThreadPoolExecutor() as threads:
        list(threads.map(SteadyTraffic.wait_flowing, streams))


def test_losing_each_node_and_then_the_majority_loses_repeats_and_reorders_nothing(cluster):
    first, second, third = cluster.nodes
    with ClusterFleet(cluster, "alpha", "beta", env=TIMERS) as fleet, ClusteredRegions(cluster) as regions:
        alpha, beta = fleet
        there = SteadyTraffic(alpha, beta, "there")
        back = SteadyTraffic(beta, alpha, "back")
        relayed = SteadyTraffic(regions.relay("eu"), regions.relay("us"), "relayed")
        traffic = SteadyTraffic(alpha, beta, "worker")
        with there, back, relayed:
            for step in (first.kill, cluster.start, third.kill):
                wait_flowing(there, back, relayed)
                step()
            with SteadyTraffic(alpha, beta, "late") as late:  # its inbox is created while a node is down
                for step in (cluster.start, second.kill):
                    wait_flowing(there, back, relayed, late)
                    step()
                wait_flowing(there, back, relayed, late)
        assert [each.violations() for each in (there, back, relayed, late)] == [{}] * 4
        assert alpha.cli("dlq", "list").code == 0
        regions.close()

        with traffic:
            traffic.wait_flowing()
            third.kill()
            assert alpha.cli("send", "worker@beta", "hello").code in (UNKNOWN, NO_BROKER)
            wait_reports_dead_node(alpha)
            wait_reports_dead_node(beta)
            third.start()
            traffic.wait_flowing()
        assert traffic.violations() == {}
