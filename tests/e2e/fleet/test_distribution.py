"""The fleet file reaches other hosts over the broker, and only the owner's newer revisions are installed."""

import subprocess

import pytest

from fleettrio.core.model.topology import CONTROL, fleet_file_key
from fleettrio.daemon.clock import SystemClock
from fleettrio.errors import FAILED, USAGE
from fleettrio.identity import owner
from fleettrio.identity.host import import_fleet
from fleettrio.identity.keys import make_host_key, public_key
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.proxy import Proxy
from fleettrio.testing.raw_client import RawClient, properties
from fleettrio.testing.regions import Region, RegionFleet
from fleettrio.testing.waiting import wait_until
from fleettrio.wire.fleet import DEFAULT_GRANTS
from tests.support.e2e.broker_admin import delete_queue, purge_queue
from tests.support.e2e.calls import attach, outcome, send, take_texts
from tests.support.e2e.fleet_files import host_rows, resigned, revision, wait_revision


@pytest.fixture
def fleet(broker):
    with Fleet(broker, "alpha", "beta", "gamma") as fleet:
        yield fleet


def attach_reader(fleet, host, *senders):
    token = attach(fleet[host], "reader")
    for sender in senders:
        wait_until(f"{sender} lists the reader", lambda: fleet[sender].agent(f"reader@{host}"))  # noqa: B023
    return token


def peers(host):
    return {view.host: view.status for view in host.status().fleet.hosts}


def publish(fleet, key, data):
    with RawClient(fleet.broker.port, fleet.vhost) as client:
        client.publish(CONTROL, key, properties(), data)


@pytest.mark.release
@pytest.mark.parametrize("queue_type", ["classic", "quorum"])
def test_a_revocation_takes_effect_on_every_online_host(broker, queue_type):
    with Fleet(broker, "alpha", "beta", "gamma", queue_type=queue_type) as fleet:
        alpha, beta, gamma = fleet.hosts.values()
        attach_reader(fleet, "beta", "gamma")
        queued = send(gamma, "reader@beta", "before").msg_id
        wait_until("beta has stored it", lambda: beta.status().waiting)
        done = alpha.ok("host", "revoke", "gamma", "--yes")
        assert "host import" not in done.text
        for host in (alpha, beta, gamma):
            wait_until(f"{host.name} applies it", lambda: peers(host)["gamma"] == "revoked")  # noqa: B023
        wait_until("the stored message fails", lambda: outcome(gamma, queued) == ("failed", "revoked"))
        wait_revision(alpha, "beta", revision(alpha))
        assert host_rows(alpha)["beta"]["rev"] == revision(alpha)


def test_an_offline_host_applies_a_revocation_before_it_delivers_anything(fleet):
    alpha, beta, gamma = fleet.hosts.values()
    token = attach_reader(fleet, "beta", "alpha", "gamma")
    send(gamma, "reader@beta", "stored")
    wait_until("beta has stored it", lambda: beta.status().waiting)
    beta.stop()
    send(gamma, "reader@beta", "at the broker")
    send(alpha, "reader@beta", "trusted")
    alpha.ok("host", "revoke", "gamma", "--yes")
    alpha.stop()
    gamma.stop()

    with Proxy(fleet.broker.port) as proxy:
        beta.configure(fleet.uri(proxy.port), *fleet.logins["beta"])
        proxy.delay(0.02)  # the reader asks before the session is open
        beta.up(broker=("connecting", "connected"))
        assert list(take_texts(beta, token)) == ["trusted"]
        wait_until("the other message is refused", lambda: beta.status().refused.get("revoked"))
        beta.stop()
    rows = beta.rows("SELECT state, reason FROM ledger WHERE from_host = 'gamma'")
    assert rows == [{"state": "failed", "reason": "revoked"}]


@pytest.mark.release
def test_stored_messages_without_a_broker_are_delivered_unless_their_host_was_revoked(fleet):
    alpha, beta, gamma = fleet.hosts.values()
    token = attach_reader(fleet, "beta", "alpha", "gamma")
    send(gamma, "reader@beta", "revoked")
    send(alpha, "reader@beta", "trusted")
    wait_until("beta has stored both", lambda: beta.status().waiting == 2)
    beta.stop()
    alpha.ok("host", "revoke", "gamma", "--yes")
    fleet.carry(beta)
    with Proxy(fleet.broker.port) as proxy:
        proxy.refuse()
        beta.configure(fleet.uri(proxy.port), *fleet.logins["beta"])
        beta.up(broker=("connecting",))
        assert list(take_texts(beta, token)) == ["trusted"]


def test_older_and_forged_files_are_refused(fleet):
    alpha, beta, _ = fleet.hosts.values()
    older = alpha.paths.fleet_file.read_bytes()
    alpha.ok("host", "revoke", "gamma", "--yes")
    current = alpha.paths.fleet_file.read_bytes()
    wait_until("beta has it", lambda: beta.paths.fleet_file.read_bytes() == current)
    forged = [
        resigned(alpha, older, revisions=5, seed=bytes(32)),
        resigned(alpha, older, revisions=5, fleet_id="other"),
        resigned(alpha, older, revisions=5).replace(b"gamma", b"gamme"),
        current[:-10],
        b"",
    ]
    for data in (older, *forged):
        publish(fleet, fleet_file_key("beta"), data)
    wait_until("all are refused", lambda: beta.status().refused.get("forged-fleet-file") == len(forged))
    assert beta.status().refused["older-fleet-file"] == 1
    assert beta.paths.fleet_file.read_bytes() == current
    assert peers(beta)["gamma"] == "revoked"


@pytest.mark.release
def test_a_host_that_has_joined_no_fleet_installs_nothing(broker):
    with Fleet(broker, "alpha", later=("beta",)) as fleet:
        beta = fleet["beta"]
        beta.up()
        publish(fleet, fleet_file_key(), fleet["alpha"].paths.fleet_file.read_bytes())
        wait_until("it is refused", lambda: beta.status().refused.get("forged-fleet-file"))
        assert not beta.paths.fleet_file.exists()
        assert not beta.paths.owner_pin_file.exists()


@pytest.mark.release
def test_a_peer_repairs_a_host_that_missed_a_revision_while_the_owner_is_offline(fleet):
    alpha, beta, gamma = fleet.hosts.values()
    gamma.stop()
    alpha.ok("host", "grant", "beta", "stop")
    wait_until("beta has it", lambda: revision(beta) == revision(alpha))
    alpha.stop()
    purge_queue(fleet, "roster.gamma.fleet")
    gamma.up()
    wait_until("gamma has it", lambda: revision(gamma) == revision(alpha))


@pytest.mark.release
def test_a_revision_signed_while_the_daemon_was_stopped_is_published_at_its_start(fleet):
    alpha, beta, _ = fleet.hosts.values()
    alpha.stop()
    beta.stop()
    purge_queue(fleet, "roster.beta.fleet")
    assert "fleettrio up" in alpha.ok("host", "revoke", "gamma", "--yes").text
    alpha.up()
    wait_until("it is queued for beta", lambda: fleet.broker.message_count("roster.beta.fleet", fleet.vhost))


@pytest.mark.release
def test_a_new_host_is_accepted_while_its_revision_is_still_in_the_queue(broker):
    with Fleet(broker, "alpha", "beta", later=("gamma",)) as fleet:
        alpha, beta, gamma = fleet.hosts.values()
        token = attach_reader(fleet, "beta")
        alpha.stop()
        owner.add_host(
            alpha.paths, public_key(make_host_key(gamma.paths, "gamma")), DEFAULT_GRANTS, SystemClock().wall()
        )
        data = alpha.paths.fleet_file.read_bytes()
        import_fleet(gamma.paths, data, lambda _: True)
        with RawClient(broker.port, fleet.vhost) as client:
            client.publish("", "roster.beta.fleet", properties(), data)  # beta gets no signal
        gamma.up()
        wait_until("gamma lists the reader", lambda: gamma.agent("reader@beta"))
        send(gamma, "reader@beta", "hello")
        assert list(take_texts(beta, token)) == ["hello"]
        assert not beta.status().refused


@pytest.mark.release
def test_the_queue_is_replaced_when_the_queue_type_has_changed(broker):
    with Fleet(broker, "alpha", "beta") as fleet:
        alpha, beta = fleet.hosts.values()
        beta.stop()
        alpha.ok("host", "grant", "beta", "stop")
        alpha.stop()
        delete_queue(fleet, "control.beta")
        beta.configure(fleet.uri(), *fleet.logins["beta"], more='queue_type = "quorum"\n')
        beta.up()
        assert revision(beta) == revision(alpha)


@pytest.mark.release
def test_a_revision_reaches_the_online_and_offline_hosts_of_another_region(broker):
    with RegionFleet(broker, Region("east", ["rogue"]), Region("west", ["near", "away"], parent="east")) as fleet:
        alpha, away = fleet.relay("east"), fleet["away"]
        away.stop()
        alpha.ok("host", "revoke", "rogue", "--yes")
        for host in (fleet.relay("west"), fleet["near"]):
            wait_until(f"{host.name} applies it", lambda: peers(host)["rogue"] == "revoked")  # noqa: B023
        for name in ("east-relay", "west-relay", "near"):
            fleet[name].stop()
        away.up()
        assert revision(away) == revision(alpha)


def test_grants_are_added_and_removed_on_every_host(fleet):
    alpha, beta, gamma = fleet.hosts.values()
    attach_reader(fleet, "beta", "gamma")
    alpha.ok("host", "grant", "gamma", "stop", "spawn:coder")
    alpha.ok("host", "grant", "gamma", "send", "ask", "--remove")
    signed = revision(alpha)
    wait_until("beta has it", lambda: revision(beta) == signed)
    assert host_rows(beta)["gamma"]["grants"] == ["broadcast", "reply", "spawn:coder", "stop"]
    gamma.cli("send", "reader@beta", "hello")
    wait_until("beta refuses it", lambda: beta.status().refused.get("not-authorised"))

    alpha.ok("host", "grant", "gamma", "stop")
    assert [alpha.cli("host", "grant", "gamma", grant).code for grant in ("sned", "")] == [USAGE, USAGE]
    assert alpha.cli("host", "grant", "delta", "send").code == FAILED
    assert beta.cli("host", "grant", "gamma", "send").code == FAILED
    assert revision(alpha) == revision(beta) == signed


@pytest.mark.release
@pytest.mark.needs_rabbitmq("runs rabbitmqctl")
def test_a_removed_host_leaves_the_rosters_and_the_printed_commands_delete_its_queues(fleet):
    alpha, beta, gamma = fleet.hosts.values()
    attach_reader(fleet, "gamma", "alpha", "beta")
    gamma.stop()
    sent = {host: send(host, "reader@gamma", "hello").msg_id for host in (alpha, beta)}
    beta.stop()
    assert alpha.cli("host", "remove", "gamma").code == USAGE
    assert alpha.cli("host", "remove", "alpha", "--yes").code == FAILED
    assert alpha.cli("host", "remove", "delta", "--yes").code == FAILED
    first = alpha.ok("host", "remove", "gamma", "--yes")
    signed = revision(alpha)
    assert alpha.ok("host", "remove", "gamma").text == first.text
    assert revision(alpha) == signed

    beta.up()
    gamma.up()  # its login still works
    wait_until("beta refuses gamma", lambda: beta.status().refused.get("revoked"))
    gamma.stop()
    for host, msg_id in sent.items():
        assert outcome(host, msg_id) == ("unconfirmed", "host-removed")
        assert set(peers(host)) == set(host_rows(host)) == {"alpha", "beta"}
        assert host.agent("reader@gamma") is None

    def queues():
        return fleet.broker.queue_names(fleet.vhost)

    before, node = queues(), fleet.broker._node
    program = f"{node.server_folder}/rabbitmqctl --node {node.name}"
    command = next(line for line in first.text.splitlines() if "delete_queue" in line)
    subprocess.run(command.replace("rabbitmqctl", program), shell=True, check=True, env=node.environment)  # noqa: S602
    assert queues() == {name for name in before if "gamma" not in name} != before
