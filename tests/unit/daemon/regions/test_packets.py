"""A relay's handling of single packets: trust, transit limits, replays and damage."""

import random

import msgspec
import pytest

from fleettrio.config.regions import LinkSection, RegionsSection
from fleettrio.core.model.actions import Ack, Reject
from fleettrio.core.model.tiers import Lane
from fleettrio.core.model.topology import CONTROL, MSG
from fleettrio.daemon.broker.port import PublishResult, PublishStatus, RawDelivery
from fleettrio.daemon.regions.routing import model
from fleettrio.daemon.regions.routing.context import Context
from fleettrio.daemon.regions.routing.packets import sign_packet
from fleettrio.daemon.regions.routing.relay import Relay
from fleettrio.ids import Now, Tag
from fleettrio.wire import relay as wire
from fleettrio.wire.envelope import Envelope, encode_envelope
from fleettrio.wire.gids import HUMAN_SALT, derive_gid, new_msg_id
from fleettrio.wire.headers import RawHeaders
from fleettrio.wire.signing import Signer, Verifier
from tests.support.core.builders import FLEET, TRACE, fleet_of, seed_of

NOW, TAG = Now(1_800_000_000_000, 100.0), Tag(1, 1, 1)
TRUSTED = msgspec.structs.replace(
    fleet_of(["eu", "us", "world", "plain"], reporters=["eu", "us", "world"]), digest=b"digest"
)


def context(host, *neighbours):
    section = RegionsSection(name=host, link=tuple(LinkSection(region=name, relay=name) for name in neighbours))
    return Context(section, Signer(FLEET, host, 1, seed_of(host)), Verifier(TRUSTED), TRACE, NOW)


def delivery(packet, signer="", to="world", **hop):
    signed = sign_packet(context(signer or packet.region), packet, to)
    headers = RawHeaders(signed.header, signed.sig, hop=wire.Hop(**{"path": (packet.region,), **hop}).to_bytes())
    return RawDelivery(TAG, "", "", "", False, headers, signed.body)


def receive(relay, *deliveries):
    return relay.handle([model.PacketsArrived(deliveries)], NOW)


def published(actions):
    return [message for action in actions if isinstance(action, model.Publish) for message in action.messages]


def kinds(actions):
    return [message.headers["kind"] for message in published(actions)]


def message(body=b"hello", host="eu", **fields):
    sender, to = (derive_gid(FLEET, name, HUMAN_SALT) for name in (host, "world"))
    envelope = Envelope(
        "SEND", new_msg_id(NOW.wall, bytes(10)), TRACE, sender, HUMAN_SALT, to, host, 1, NOW.wall, NOW.wall + 1, depth=0
    )
    header = encode_envelope(msgspec.structs.replace(envelope, **fields))
    [(sig, _)] = Signer(FLEET, host, 1, seed_of(host)).sign([(header, body)])
    return wire.InnerMessage(fleet=header, sig=sig, body=body)


def batch(*messages, seq=0):
    return wire.Batch(region="eu", lane="data", stream="s", seq=seq, base=0, messages=messages or (message(),))


def heartbeats(seq, age_ms=0, epoch=1):
    gateway, ts = derive_gid(FLEET, "eu", bytes(16)), NOW.wall - age_ms
    beat = message(
        kind="PRESENCE", to="roster.eu._gateway", sender=gateway, sender_salt=bytes(16), ts=ts, expires_at=ts
    )
    return delivery(wire.PresenceBatch(region="eu", epoch=epoch, seq=seq, messages=(beat,)))


@pytest.fixture
def relay():
    """The relay of `world`, with working links to `eu` and `us`."""
    relay = Relay(context("world", "eu", "us"), {})
    for name in ("eu", "us"):
        packets = (
            wire.Probe(region=name, nonce="n", sent=0, connections=(0,)),
            wire.ProbeAck(region=name, nonce=TRACE, sent=99_990_000),
            wire.LinkState(
                region=name, epoch=1, seq=1, neighbours=(wire.Adjacency(region="world"),), fleet=TRUSTED.digest
            ),
        )
        receive(relay, *map(delivery, packets))
    assert relay.links.costs() == {"eu": 10, "us": 10}
    return relay


def test_a_transit_relay_changes_only_the_hop_header(relay):
    sent = delivery(batch(), to="us", ttl=1, via=("us",))
    (out,) = published(receive(relay, sent))
    assert (out.headers["fleet"], out.headers["sig"], out.body) == (sent.headers.fleet, sent.headers.sig, sent.body)
    assert wire.Hop.from_bytes(out.headers["hop"]) == wire.Hop(path=("eu", "world"))


@pytest.mark.parametrize(
    "hop", [{"ttl": 0}, {"path": ("world", "eu")}, {"via": ("mars",)}, {"path": ("mars",)}, {"path": ()}]
)
def test_a_packet_that_cannot_be_passed_on_is_dropped(relay, hop):
    assert receive(relay, delivery(batch(), to="us", **{"ttl": 1, "via": ("us",), **hop})) == [Ack(TAG)]


@pytest.mark.parametrize(("signer", "expected"), [("eu", ["REJECTED"]), ("plain", []), ("stranger", [])])
def test_a_transit_relay_reports_a_rejected_batch_only_if_a_relay_signed_it(relay, signer, expected):
    actions = receive(relay, delivery(batch(), signer, to="us", ttl=1, via=("us",)))
    sent = [action.sent for action in actions if isinstance(action, model.Publish)]
    assert len(sent) == 1
    assert kinds(relay.handle([model.PublishesSettled((), sent)], NOW)) == expected


@pytest.mark.parametrize("signer", ["plain", "stranger", "us"])
def test_only_the_relay_of_a_region_may_sign_its_packets(relay, signer):
    for packet in (batch(), wire.LinkState(region="eu", epoch=2, seq=1), wire.Probe(region="eu", nonce="", sent=0)):
        assert receive(relay, delivery(packet, signer)) == [Ack(TAG)]


def test_the_sender_is_bound_first_and_the_batch_is_acknowledged_after_the_confirm(relay):
    forged = msgspec.structs.replace(message(), body=b"forged")
    actions = receive(relay, delivery(batch(forged, message())))
    (out,) = published(actions)
    before = actions[: [type(action) for action in actions].index(model.Publish)]
    bound = {
        (b.exchange, b.routing_key) for action in before if isinstance(action, model.Declare) for b in action.bindings
    }
    assert {(CONTROL, "eu"), (MSG, out.headers["from"])} <= bound
    assert relay.handle([model.PublishesSettled([PublishResult(out.id, PublishStatus.UNKNOWN)])], NOW) == []
    (ack,) = published(relay.handle([model.PublishesSettled([PublishResult(out.id, PublishStatus.CONFIRMED)])], NOW))
    assert wire.BatchAck.from_bytes(ack.body).failures == (
        wire.BatchFailure(index=0, reason="refused: signature at world"),
    )
    assert kinds(receive(relay, delivery(batch()))) == ["BATCH_ACK"]


def test_the_largest_message_fits_in_a_packet(relay):
    body = bytes(wire.MAX_INNER_BODY)
    (out,) = published(receive(relay, delivery(batch(message(body, causal=bytes(3_500))))))
    assert out.body == body


def test_overtaken_repeated_and_expired_heartbeats_are_not_published(relay):
    assert kinds(receive(relay, heartbeats(5))) == ["PRESENCE_BATCH", "PRESENCE"]
    assert kinds(receive(relay, heartbeats(5), heartbeats(4), heartbeats(9, epoch=0))) == []
    assert "PRESENCE" not in kinds(receive(relay, heartbeats(6, age_ms=31_000)))


def test_a_misrouted_copy_is_neither_forwarded_nor_reported(relay):
    (source,) = [a for a in receive(relay, heartbeats(1)) if isinstance(a, model.Consume) and a.lane is Lane.DATA]
    sent = message(host="plain")
    copy = RawDelivery(TAG, "", MSG, "broadcast.all", False, RawHeaders(sent.fleet, sent.sig), sent.body)
    assert relay.handle([model.MessagesArrived(source, [copy])], NOW) == [Reject(TAG)]


def test_a_damaged_packet_never_raises_and_never_delivers(relay):
    rng, sent = random.Random(0), [delivery(batch()), delivery(batch(), to="us", ttl=1, via=("us",)), heartbeats(1)]
    for _ in range(1_500):
        one, name = rng.choice(sent), rng.choice(["fleet", "sig", "hop", "body"])
        parts = {"fleet": one.headers.fleet, "sig": one.headers.sig, "hop": one.headers.hop, "body": one.body}
        data = bytearray(parts[name])
        data[rng.randrange(len(data))] ^= 1 << rng.randrange(8)
        parts[name] = bytes(data)
        actions = receive(relay, msgspec.structs.replace(one, body=parts.pop("body"), headers=RawHeaders(**parts)))
        assert Ack(TAG) in actions
        assert name == "hop" or not {"SEND", "PRESENCE"} & set(kinds(actions))


def test_a_message_from_the_far_future_gets_an_expiration_that_the_broker_accepts(relay):
    (out,) = published(receive(relay, delivery(batch(message(ts=2 * NOW.wall, expires_at=2 * NOW.wall)))))
    assert out.expiration_ms < 2**32


@pytest.mark.parametrize("was_resent", [False, True])
def test_a_message_behind_a_rejected_batch_is_reported_only_if_no_copy_of_that_batch_can_arrive(relay, was_resent):
    (source,) = [a for a in receive(relay, heartbeats(1)) if isinstance(a, model.Consume) and a.lane is Lane.DATA]
    to, stream = derive_gid(FLEET, "eu", HUMAN_SALT), {"region": "eu", "stream": source.stream}

    def enqueue(*bodies):
        inner = [message(body, host="plain", to=to) for body in bodies]
        queued = [RawDelivery(TAG, "", MSG, to, False, RawHeaders(one.fleet, one.sig), one.body) for one in inner]
        assert kinds(relay.handle([model.MessagesArrived(source, queued)], NOW)) == ["BATCH"]

    enqueue(b"first", b"second")
    if was_resent:
        assert kinds(receive(relay, delivery(wire.BatchMissing(**stream, lane="data", seq=0, attempt=0)))) == ["BATCH"]
    enqueue(b"behind")
    again = published(receive(relay, delivery(wire.Rejected(**stream, of="BATCH", seq=0))))
    batches = [wire.Batch.from_bytes(one.body) for one in again]
    assert [(one.base, one.seq, *(inner.body for inner in one.messages)) for one in batches] == [
        (2, 2, b"first"),
        (2, 3, b"second"),
        (2, 4, b"behind"),
    ]
    failure = published(receive(relay, delivery(wire.Rejected(**stream, of="BATCH", seq=4))))
    assert [one.headers["kind"] for one in failure] == (["SEND"] if was_resent else ["FAILED"])  # SEND: a dead letter
