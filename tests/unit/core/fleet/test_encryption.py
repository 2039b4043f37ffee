"""Which hosts get encrypted messages, for which keys, and what can change that."""

import msgspec
import pytest

from fleettrio.core.fleet.encryption import NOT_ENCRYPTED, Support, setting_name
from fleettrio.core.model import events as ev
from fleettrio.core.model import requests as ask
from fleettrio.wire.bodies import Failed
from fleettrio.wire.envelope import Kind, decode_envelope, encode_envelope
from fleettrio.wire.fleet import FleetHost, HostKey
from tests.support.core.asks import send_question
from tests.support.core.builders import FLEET, World, agent, fleet_of, pair
from tests.support.core.leads import route_between, two_leads

replace = msgspec.structs.replace


def key_of(host):
    return host.signer.public_key


def readers(host):
    """Return the readers of the message that `host` published last."""
    return host.gateway.encryption.readers(host.out[-1])


def support(host, peer="beta"):
    return host.gateway.encryption.support(peer)


def run_old_release(host):
    """Make `host` sign like a release without encryption. Delete `host.sign` to upgrade it."""
    sign = host.sign
    host.sign = lambda envelope, body, _header=None: sign(replace(envelope, opens=None, blind=None), body)


def restart(world, host):
    world.clock.advance(1)
    host.start()
    host.open()
    host.run(ev.HeartbeatDue())
    world.settle()


def mixed_fleet(*names, is_required=False):
    """Return a connected world in which beta runs an old release."""
    world = World("alpha", "beta", *names)
    alpha, beta = world.hosts[:2]
    alpha.requires_encryption = is_required
    alpha.start()
    run_old_release(beta)
    world.open()
    return world, *world.hosts


def test_message_and_its_receipt_are_sealed_for_the_other_host_alone():
    world, alpha, beta = pair()
    msg_id = alpha.send("worker@beta")
    assert readers(alpha) == (key_of(beta),)
    world.settle()
    beta.inject(msg_id, "worker")
    assert readers(beta) == (key_of(alpha),)
    assert len({beta.out[-1].envelope.blind, alpha.gateway.settings.me.new_blind(), None}) == 3


def test_equal_messages_have_different_blinds():
    _, alpha, _ = pair()
    alpha.send("worker@beta", "worker@beta")
    alpha.broadcast()
    assert len({None, *(publish.envelope.blind for publish in alpha.out)}) == 4


def test_heartbeats_and_refusals_are_not_sealed_but_show_that_their_host_decrypts():
    _, alpha, beta = pair()
    beta.trust(fleet_of(["beta"], rev=2))
    alpha.send("worker@beta")
    beta.receive(alpha.signed(alpha.out[-1]))
    beta.run(ev.HeartbeatDue())
    assert {(p.envelope.kind, p.envelope.opens, beta.gateway.encryption.readers(p)) for p in beta.out} == {
        (Kind.FAILED, 1, None),
        (Kind.PRESENCE, 1, None),
    }


def test_newest_valid_key_is_used():
    _, alpha, beta = pair()
    keys = (HostKey("beta", 2, b"2" * 32), HostKey("beta", 3, b"3" * 32), HostKey("beta", 1, key_of(beta)))
    hosts = {**alpha.fleet.hosts, "beta": FleetHost("beta", keys)}
    alpha.trust(replace(alpha.fleet, hosts=hosts, revoked=frozenset({("beta", 3)})))
    alpha.send("worker@beta")
    assert readers(alpha) == (b"2" * 32,)


def test_broadcast_is_sealed_for_every_trusted_host_and_no_longer_for_a_revoked_one():
    world = World("alpha", "beta", "gamma")
    world.open()
    alpha, _, gamma = world.hosts
    alpha.broadcast("empty")
    assert set(readers(alpha)) == set(map(key_of, world.hosts))
    alpha.trust(fleet_of(["alpha", "beta", "gamma"], revoked=["beta"], rev=2))
    alpha.broadcast()
    assert set(readers(alpha)) == {key_of(alpha), key_of(gamma)}


def test_old_host_gets_plaintext_and_so_does_a_broadcast_with_a_member_there_until_it_is_revoked():
    _, alpha, _, _ = mixed_fleet("gamma")
    assert (support(alpha), support(alpha, "gamma")) == (Support.UNSUPPORTED, Support.ENCRYPTED)
    alpha.send("worker@beta")
    assert readers(alpha) is None
    alpha.broadcast("empty")
    assert len(readers(alpha)) == 3
    alpha.broadcast()
    assert readers(alpha) is None
    alpha.trust(fleet_of(["alpha", "beta", "gamma"], revoked=["beta"], rev=2))
    alpha.broadcast()
    assert len(readers(alpha)) == 2


def test_upgrade_outlasts_replays_restarts_and_a_month_of_silence():
    world, alpha, beta = mixed_fleet()
    beta.run(ev.HeartbeatDue())
    beta.send("lead@alpha")
    withheld = [beta.signed(publish) for publish in beta.pop_publishes()]
    del beta.sign
    beta.send("lead@alpha")
    world.settle()
    for parsed in withheld:
        alpha.receive(parsed)
    alpha.start()
    assert support(alpha) is Support.ENCRYPTED
    world.clock.advance(32 * 86_400)
    alpha.start()
    assert (alpha.peers, support(alpha)) == ({}, Support.ENCRYPTED)


def test_refused_or_duplicate_message_does_not_mark_its_host_as_old():
    world, alpha, beta = mixed_fleet()
    beta.run(ev.HeartbeatDue())
    stale = beta.signed(beta.pop_publishes()[0])
    beta.run(ev.HeartbeatDue())
    beta.send("lead@alpha")
    duplicate = beta.signed(beta.out[-1])
    world.settle()
    alpha.gateway.encryption.forget("beta")
    for parsed in (stale, duplicate, replace(stale, sig=bytes(64))):
        alpha.receive(parsed)
    assert alpha.gateway.refusal_counts == {"stale-epoch": 1, "signature": 1}
    assert support(alpha) is Support.UNKNOWN
    alpha.send("worker@beta")
    assert readers(alpha) == (key_of(beta),)


def test_upgrade_is_stored_once_a_failed_store_has_recovered():
    world, alpha, beta = mixed_fleet()
    del beta.sign
    alpha.store_broken = True
    restart(world, beta)
    alpha.store_broken = False
    alpha.run(ev.StoreRecovered())
    alpha.start()
    assert support(alpha) is Support.ENCRYPTED


@pytest.mark.parametrize(
    ("stored", "kinds", "expected"),
    [
        ("", ("SEND",), Support.UNSUPPORTED),
        ("", ("SEND", "SEALED"), Support.ENCRYPTED),
        ("", (), Support.UNKNOWN),
        ("[damaged", ("SEND",), Support.UNKNOWN),
    ],
)
def test_peers_that_an_earlier_release_stored_are_classified_by_their_kinds(stored, kinds, expected):
    _, alpha, _ = pair()
    assert "SEALED" in alpha.peers["beta"].kinds
    alpha.settings[setting_name(FLEET)] = stored
    alpha.peers["beta"] = replace(alpha.peers["beta"], kinds=kinds)
    alpha.start()
    assert support(alpha) is expected


def test_rolled_back_host_gets_nothing_until_it_is_forgotten():
    world, alpha, beta = pair()
    beta.send("lead@alpha")
    from_before = beta.signed(beta.pop_publishes()[0])
    run_old_release(beta)
    restart(world, beta)
    alpha.receive(from_before)
    restart(world, alpha)
    assert support(alpha) is Support.ROLLED_BACK
    assert alpha.sent_state(alpha.send("worker@beta", queue=True)) == f"failed({NOT_ENCRYPTED})"
    beta.send("lead@alpha")
    world.settle()
    assert alpha.gateway.refusal_counts == {NOT_ENCRYPTED: 1}
    alpha.run(ask.ForgetRequested(alpha.call(), "beta"))
    world.open()
    alpha.send("worker@beta")
    assert readers(alpha) is None


def test_rolled_back_host_that_is_upgraded_again_gets_encrypted_messages():
    world, alpha, beta = pair()
    run_old_release(beta)
    restart(world, beta)
    del beta.sign
    restart(world, beta)
    alpha.send("worker@beta")
    assert readers(alpha) == (key_of(beta),)


def test_rollback_of_a_bridged_host_is_seen_in_its_directory():
    world = World("alpha", "beta", standalone=True, bridged=("alpha", "beta"))
    alpha, beta = world.hosts
    alpha.receive(beta.spool()[0])
    assert support(alpha) is Support.ENCRYPTED
    run_old_release(beta)
    world.clock.advance(1)
    beta.start()
    alpha.receive(beta.spool()[0])
    assert support(alpha) is Support.ROLLED_BACK


def test_directory_from_before_an_upgrade_shows_no_rollback_even_after_its_host_is_forgotten():
    world = World("alpha", "beta", standalone=True, bridged=("alpha", "beta"))
    alpha, beta = world.hosts
    beta.receive(alpha.spool()[0])
    run_old_release(beta)
    withheld = beta.spool()[-1]
    del beta.sign
    world.clock.advance(1)
    beta.start()
    beta.send("lead@alpha")
    alpha.receive(beta.spool()[-1])
    alpha.receive(withheld)
    assert support(alpha) is Support.ENCRYPTED
    alpha.run(ask.ForgetRequested(alpha.call(), "beta"))
    alpha.start()
    alpha.receive(withheld)
    assert support(alpha) is Support.UNKNOWN


def test_question_from_a_host_whose_rollback_is_not_known_yet_is_refused():
    world, alpha, beta = pair()
    run_old_release(beta)
    send_question(beta, "lead@alpha", sender="worker")
    world.settle()
    assert (alpha.gateway.refusal_counts, support(alpha)) == ({NOT_ENCRYPTED: 1}, Support.ENCRYPTED)


def test_plaintext_broadcast_is_not_reported_as_failed_for_a_rolled_back_member():
    world, alpha, beta, gamma = mixed_fleet("gamma")
    gamma.entities[gamma.gid("other")] = agent("other", "gamma")
    run_old_release(gamma)
    restart(world, gamma)
    world.open()
    assert support(alpha, "gamma") is Support.ROLLED_BACK
    msg_id = alpha.broadcast()
    assert readers(alpha) is None
    assert {row.to_host for row in alpha.out[-1].sent} >= {beta.name, gamma.name}
    assert alpha.outbox[msg_id, gamma.gid("other")].state == "accepted"


def test_only_receipts_are_sealed_for_a_host_that_has_just_been_revoked():
    world, alpha, beta = pair()
    beta.send("lead@alpha")
    world.settle()
    alpha.send("worker@beta")
    alpha.trust(fleet_of(["alpha", "beta"], revoked=["beta"], rev=2))
    assert [alpha.gateway.encryption.readers(publish) for publish in alpha.out] == [(), (key_of(beta),)]


def test_queued_message_of_an_earlier_release_gets_a_blind():
    _, alpha, beta = pair()
    alpha.start()
    key = alpha.send("worker@beta", queue=True), beta.gid("worker")
    header = encode_envelope(replace(decode_envelope(alpha.outbox[key].header), opens=None, blind=None))
    alpha.outbox[key] = replace(alpha.outbox[key], header=header)
    alpha.start()
    alpha.open()
    [envelope] = [publish.envelope for publish in alpha.out if publish.sent]
    assert (envelope.opens, len(envelope.blind)) == (1, 16)


def test_queued_message_fails_once_its_host_can_be_sent_nothing():
    world, alpha, _ = mixed_fleet()
    alpha.start()
    queued = alpha.send("worker@beta", queue=True)
    assert alpha.sent_state(queued) == "queued"
    alpha.requires_encryption = True
    restart(world, alpha)
    assert (alpha.sent_state(queued), alpha.resend_bodies) == (f"failed({NOT_ENCRYPTED})", {})


def test_required_encryption_exchanges_no_message_with_an_old_host():
    world, alpha, beta, gamma = mixed_fleet("gamma", is_required=True)
    assert alpha.sent_state(alpha.send("worker@beta")) == f"failed({NOT_ENCRYPTED})"
    assert alpha.out == []
    broadcast = alpha.broadcast()
    assert set(readers(alpha)) == {key_of(alpha), key_of(gamma)}
    assert alpha.outbox[broadcast, beta.gid("worker")].reason == NOT_ENCRYPTED
    beta.send("lead@alpha")
    accepted = gamma.send("lead@alpha")
    world.settle()
    assert alpha.gateway.refusal_counts == {NOT_ENCRYPTED: 1}
    assert alpha.state(accepted, "lead") == "waiting"


@pytest.mark.parametrize(("quoted", "state"), [(b"w" * 32, "failed(claim-undecided)"), (b"x" * 32, "written")])
def test_host_that_cannot_open_a_message_reports_on_it_by_the_signed_hash(quoted, state):
    _, alpha, beta = pair()
    msg_id = alpha.send("worker@beta")
    [publish] = alpha.pop_publishes()
    alpha.outbox[publish.sent[0].key] = publish.sent[0]
    alpha.run(ev.PublishWritten((publish.id,), (b"w" * 32,)))
    assert alpha.gateway.outbox.get(publish.sent[0].key).is_encrypted
    beta.run(ev.HeartbeatDue())
    receipt = replace(beta.out[0].envelope, kind=Kind.FAILED, to="alpha", re=msg_id, msg_id=beta.new_id())
    body = Failed(gid=beta.gid("worker"), leaf=quoted, reason="claim-undecided", at=receipt.ts).to_bytes()
    alpha.receive(beta.sign(receipt, body))
    assert alpha.sent_state(msg_id) == state


def test_coordinator_has_its_own_record_which_the_operator_can_clear():
    alpha, beta, _ = two_leads()
    alpha.coord("lead-b")
    leads = alpha.gateway.coordinator_encryption
    assert (leads.support("beta"), leads.readers(alpha.coordinator_out[0])) == (Support.UNKNOWN, (key_of(beta),))
    route_between(alpha, beta)
    route_between(beta, alpha)
    assert (leads.support("beta"), support(alpha)) == (Support.ENCRYPTED, Support.UNKNOWN)
    alpha.run(ask.ForgetRequested(call := alpha.call(), "beta"))
    assert (alpha.results[call], leads.support("beta")) == (None, Support.UNKNOWN)
