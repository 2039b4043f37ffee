"""The keys for which messages are sealed. Nothing that a peer does causes plaintext."""

import msgspec
import pytest

from fleettrio.core.model import events as ev
from fleettrio.wire.bodies import Failed
from fleettrio.wire.envelope import Kind, decode_envelope, encode_envelope
from fleettrio.wire.fleet import FleetHost, HostKey
from fleettrio.wire.sealing import SEALED_KINDS
from tests.support.core.asks import send_question
from tests.support.core.builders import World, fleet_of, pair
from tests.support.core.leads import two_leads

replace = msgspec.structs.replace


def key_of(host):
    return host.signer.public_key


def readers(host):
    """Return the readers of the message that `host` published last."""
    return host.gateway.encryption.readers(host.out[-1])


def run_old_release(host):
    """Make `host` sign like a release without encryption."""
    sign = host.sign
    host.sign = lambda envelope, body, _header=None: sign(replace(envelope, opens=None, blind=None), body)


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


def test_member_that_poses_as_a_host_without_encryption_causes_no_plaintext():
    world = World("alpha", "beta", "gamma")
    alpha, beta, _ = world.hosts
    run_old_release(beta)
    beta.gateway.components.presence._kinds = ("SEND", "BROADCAST")
    world.open()
    alpha.send("worker@beta")
    assert readers(alpha) == (key_of(beta),)
    alpha.broadcast()
    assert set(readers(alpha)) == set(map(key_of, world.hosts))


@pytest.mark.parametrize("kind", sorted(SEALED_KINDS))
def test_every_sealed_kind_has_readers(kind):
    _, alpha, beta = pair()
    alpha.send("worker@beta")
    publish = replace(alpha.out[-1], envelope=replace(alpha.out[-1].envelope, kind=kind))
    assert key_of(beta) in alpha.gateway.encryption.readers(publish)


def test_messages_from_a_host_that_cannot_decrypt_are_refused():
    world, alpha, beta = pair()
    run_old_release(beta)
    beta.send("lead@alpha")
    send_question(beta, "lead@alpha", sender="worker")
    world.settle()
    assert alpha.gateway.refusal_counts == {"not-encrypted": 2}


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


def test_message_to_a_contact_is_sealed_with_the_coordinators_keys():
    alpha, beta, _ = two_leads()
    alpha.coord("lead-b")
    assert alpha.gateway.coordinator_encryption.readers(alpha.coordinator_out[0]) == (key_of(beta),)
