"""`host rotate`, with real daemons and a real broker."""

import dataclasses

import pytest

from fleettrio.core.model.topology import fleet_file_queues, inbox_name
from fleettrio.errors import WAITING
from fleettrio.identity.host import load_fleet
from fleettrio.testing.bridge import carry_files
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import Host
from fleettrio.testing.regions import Region, RegionFleet
from fleettrio.testing.steady_traffic import SteadyTraffic
from fleettrio.testing.waiting import wait_until
from fleettrio.wire.envelope import decode_envelope
from tests.support.e2e.bridged import BridgedFleet, add_far_worker
from tests.support.e2e.broker_admin import delete_queue
from tests.support.e2e.calls import attach, inbox, send, take_ids, view, wait_state
from tests.support.e2e.forger import raw_client, signer_of, valid_message
from tests.support.e2e.leads import leads
from tests.support.e2e.rotation import progress, wait_progress


@pytest.mark.parametrize("name", ["alpha", "beta"])
def test_traffic_in_both_directions_loses_nothing(broker, name):
    with Fleet(broker, "alpha", "beta") as fleet:
        alpha, beta, host = fleet["alpha"], fleet["beta"], fleet[name]
        with SteadyTraffic(alpha, beta, "one") as there, SteadyTraffic(beta, alpha, "two") as back:
            for generation in (2, 3):
                host.cli("host", "rotate")
                wait_progress(host, state="overlap", generation=generation)
                there.wait_flowing()
                back.wait_flowing()
        assert (there.violations(), back.violations()) == ({}, {})
        assert (alpha.status().refused, beta.status().refused) == ({}, {})
        assert progress(host).old_generations == [1, 2]
        token = attach(other := beta if host is alpha else alpha, "reader", seen_from=host)
        msg_id = send(host, f"reader@{other.name}").msg_id
        assert take_ids(other, token, 1) == [msg_id]
        host.stop()
        (row,) = host.rows("SELECT header FROM outbox WHERE msg_id = ?", [msg_id])
        assert decode_envelope(row["header"]).key_gen == 3


@pytest.mark.parametrize("force", [False, True])
def test_an_offline_host_gets_its_queued_messages(broker, force):
    with Fleet(broker, "alpha", "beta", "gamma") as fleet:
        beta, gamma = fleet["beta"], fleet["gamma"]
        token = attach(gamma, "reader", seen_from=beta)
        gamma.stop()
        sent = [send(beta, "reader@gamma").msg_id]
        progress(beta, start=True)
        wait_progress(beta, state="distributing", generation=1, waiting_for=["gamma"])
        beta.kill()
        beta.up()
        if force:
            assert beta.ok("host", "rotate", "--force", "--json").json()["generation"] == 2
        sent.append(send(beta, "reader@gamma").msg_id)
        gamma.up()
        wait_progress(beta, state="overlap", generation=2)
        sent.append(send(beta, "reader@gamma").msg_id)
        assert take_ids(gamma, token, 3) == sent


def test_a_rotation_waits_for_an_offline_owner(broker):
    with Fleet(broker, "alpha", "beta") as fleet:
        alpha, beta = fleet["alpha"], fleet["beta"]
        alpha.stop()
        first, second = (beta.cli("host", "rotate", "--force", "--json") for _ in range(2))
        assert (first.code, first.json()["state"], first.json()["owner_unreachable"]) == (WAITING, "requested", True)
        assert second.json() == first.json()
        alpha.up()
        wait_progress(beta, state="overlap", generation=2)


def test_a_retired_key_is_refused_but_its_host_and_stored_messages_are_not(broker):
    with Fleet(broker, "alpha", "beta", "gamma") as fleet:
        alpha, beta, gamma = fleet["alpha"], fleet["beta"], fleet["gamma"]
        token, leaked = attach(alpha, "reader", seen_from=beta), signer_of(beta)
        attach(gamma, "late", seen_from=beta)
        stored = send(beta, "reader@alpha").msg_id
        wait_until("alpha has stored it", lambda: inbox(alpha, token))
        gamma.stop()
        in_transit = send(beta, "late@gamma").msg_id
        beta.cli("host", "rotate", "--retire")
        wait_progress(beta, state="idle", generation=2)
        assert not (beta.paths.keys_dir / "rotation.json").exists()

        forged = dataclasses.replace(valid_message(beta, alpha.agent("reader@alpha").gid), signer=leaked)
        before = alpha.status().refused.get("revoked", 0)
        with raw_client(fleet, "beta") as raw:
            forged.send(raw)
        wait_until("alpha refuses the old key", lambda: alpha.status().refused.get("revoked", 0) > before)
        fresh = send(beta, "reader@alpha").msg_id
        assert take_ids(alpha, token, 2) == [stored, fresh]

        gamma.up()
        wait_state(beta, in_transit, "failed")
        assert [peer.refuses_us for peer in beta.status().fleet.hosts] == ["", "", ""]
        fleet.wait_heard()


def test_a_message_from_before_the_switch_can_be_retried_after_a_restart(broker):
    with Fleet(broker, "alpha", "beta") as fleet:
        alpha, beta = fleet["alpha"], fleet["beta"]
        token = attach(alpha, "reader", seen_from=beta)
        alpha.stop()
        delete_queue(fleet, inbox_name("alpha", beta.agent("reader@alpha").gid))
        failed = beta.cli("send", "reader@alpha", "hello", "--json").json()["messages"][0]
        assert failed["state"] == "failed"
        alpha.up()
        progress(beta, start=True)
        wait_progress(beta, state="overlap")
        beta.stop()
        beta.up()
        beta.ok("send", "--retry", failed["msg_id"], "hello")
        assert take_ids(alpha, token, 1) == [failed["msg_id"]]


def test_a_bridged_host_carries_its_request_by_hand():
    with BridgedFleet(None, "near", "far") as fleet:
        near, far = add_far_worker(fleet)
        waiting = far.cli("host", "rotate", "--json")
        assert waiting.code == WAITING
        for _ in range(2):
            near.ok("host", "rotate", "--accept", waiting.json()["request"])
        assert load_fleet(near.paths).rev == load_fleet(far.paths).rev + 1
        fleet.carry(far)
        assert progress(far).waiting_for == ["near"]
        assert far.ok("host", "rotate", "--force", "--json").json()["generation"] == 2
        msg_id = send(near, "worker@far").msg_id

        def is_answered():
            carry_files(near, far)
            carry_files(far, near)
            return view(near, msg_id).state == "answered"

        wait_until("the reply arrives", is_answered)


@pytest.mark.parametrize("force", [False, True])
def test_a_lead_needs_its_key_in_the_coordinators_fleet(broker, room, tmp_path, force):
    with leads(broker, room) as pair:
        alpha, beta = pair.alpha, pair.beta
        hub = Host("hub", pair.gamma.paths.config_dir.with_name("hub"))
        tokens = {host: attach(host, "lead") for host in (alpha, beta)}
        waiting = alpha.cli("host", "rotate", "--json", *["--force"] * force)
        assert (waiting.code, waiting.json()["generation"]) == (WAITING, 2 if force else 1)
        hub.ok("host", "rotate", "--accept", waiting.json()["coordinator_request"])
        (file := tmp_path / "leads.cbor").write_bytes(hub.ok("host", "export").out)
        for host in (beta, alpha):
            host.ok("host", "import", "--coordinator", str(file))
            pair.wait_link(host, "connected")
        wait_progress(alpha, state="overlap", generation=2)
        alpha.ok("send", "--coord", "lead-b", "hello", token=tokens[alpha])
        assert len(take_ids(beta, tokens[beta], 1)) == 1


def test_a_relay_in_another_region_rotates(broker):
    with RegionFleet(broker, Region("world"), Region("eu", ["alpha"], parent="world")) as fleet:
        owner, relay, alpha = fleet.relay("world"), fleet.relay("eu"), fleet["alpha"]
        with SteadyTraffic(alpha, owner, "reader") as traffic:
            owner.ok("host", "rotate", "--accept", progress(relay, start=True).request)
            fleet.carry(relay, alpha)
            wait_progress(relay, state="overlap", generation=2)
            traffic.wait_flowing()
        assert traffic.violations() == {}
        owner.ok("host", "rotate", "--accept", progress(relay, start=True, retire=True).request)
        fleet.carry(relay, alpha)
        wait_progress(relay, state="idle")
        with SteadyTraffic(alpha, owner, "later") as traffic:
            traffic.wait_flowing()


def test_an_owner_whose_restored_fleet_file_lacks_its_key_lists_it_again(broker):
    with Fleet(broker, "alpha", "beta") as fleet:
        alpha, beta = fleet["alpha"], fleet["beta"]
        token, backup = attach(beta, "reader", seen_from=alpha), alpha.paths.fleet_file.read_bytes()
        beta.stop()
        alpha.cli("host", "rotate", "--retire", "--force")
        wait_progress(alpha, state="idle", generation=2)
        alpha.stop()
        alpha.paths.fleet_file.write_bytes(backup)
        for host in ("alpha", "beta"):  # the lost revisions reached nobody
            delete_queue(fleet, fleet_file_queues(host, "")[0][0].name)
        alpha.up()
        beta.up()
        wait_until("beta has the key", lambda: load_fleet(beta.paths).revoked == {("alpha", 1)})
        fleet.wait_heard()
        sent = send(alpha, "reader@beta").msg_id
        assert take_ids(beta, token, 1) == [sent]
