"""Trigger every refusal reason by publishing forged messages to a real broker.

A refused message is counted and never delivered. It affects nothing else: the valid message behind it is delivered
next, on the same connection.
"""

import dataclasses
import time
from collections.abc import Callable, Iterator

import pytest

from fleettrio._accel import encode_header
from fleettrio.client.connection import Client
from fleettrio.core.model.topology import CONTROL
from fleettrio.schema import Confirm, Pull, Pulled
from fleettrio.testing.broker_node import BrokerNode
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import Host
from fleettrio.testing.raw_client import RawClient, field, nested_arrays, properties, table
from fleettrio.testing.waiting import wait_until
from fleettrio.wire.signing import REFUSAL_REASONS
from tests.support.e2e.calls import attach
from tests.support.e2e.forger import ForgedMessage, raw_client, signer_of, valid_message

DELIVERY_TIMEOUT_S = 50.0
MINUTE_MS = 60_000


class Target:
    """A pull agent on beta, plus senders without daemons: gamma may only ask, delta is revoked, mallory is unknown."""

    def __init__(self, fleet: Fleet) -> None:
        self.fleet = fleet
        self.alpha, self.beta = fleet["alpha"], fleet["beta"]
        self.token = attach(self.beta, "reader")
        agent = self.beta.agent("reader@beta")
        assert agent is not None
        self.gid = agent.gid
        self.other = self.beta.ok("attach", "--name", "other", "--json").json()["gid"]
        fleet.add(fleet["gamma"], "--grants", "ask")
        fleet.add(fleet["delta"])
        self.alpha.ok("host", "revoke", "delta", "--yes")
        fleet["mallory"].ok("init")
        fleet.carry(self.beta)

    def host(self, name: str) -> Host:
        return self.fleet[name]

    def refused(self) -> dict[str, int]:
        return self.beta.status().refused

    def fetch(self, client: Client, limit_s: float) -> bytes | None:
        """Fetch and acknowledge the reader's next message. Return its body, or None on timeout."""
        pulled: Pulled = client.call("pull", Pull(limit=1, wait_s=limit_s))
        client.call("confirm", Confirm(pulled.cursor))
        return pulled.messages[0].body if pulled.messages else None


@pytest.fixture(scope="module")
def target(broker: BrokerNode) -> Iterator[Target]:
    with Fleet(broker, "alpha", "beta", later=("gamma", "delta", "mallory")) as fleet:
        yield Target(fleet)


def _with(forged: ForgedMessage, **fields: object) -> ForgedMessage:
    return dataclasses.replace(forged, fields={**forged.fields, **fields})


def _now() -> int:
    return time.time_ns() // 1_000_000


def _reused_id(target: Target) -> ForgedMessage:
    first = valid_message(target.alpha, target.gid, b"first")
    with raw_client(target.fleet) as raw, target.beta.client(target.token) as client:
        first.send(raw)
        assert target.fetch(client, DELIVERY_TIMEOUT_S) == b"first"
    return dataclasses.replace(first, body=b"second")


def _from_another_host(target: Target) -> ForgedMessage:
    return _with(
        valid_message(target.alpha, target.gid),
        **{"from": valid_message(target.host("beta"), target.gid).fields["from"]},
    )


# Maps (refusal reason, case name) to a function that builds the message.
FORGERIES: dict[tuple[str, str], Callable[[Target], ForgedMessage]] = {
    ("malformed", "no CBOR"): lambda t: dataclasses.replace(valid_message(t.alpha, t.gid), header=b"\xff\x00 not CBOR"),
    ("malformed", "a field missing"): lambda t: dataclasses.replace(
        valid_message(t.alpha, t.gid), header=encode_header({"v": 1, "kind": "SEND"})
    ),
    ("malformed", "oversize"): lambda t: valid_message(t.alpha, t.gid, b"x" * (256 * 1024 + 1)),
    ("malformed", "fleet twice"): lambda t: dataclasses.replace(
        valid_message(t.alpha, t.gid), extra=(field("fleet", b"x"),)
    ),
    ("version", "2"): lambda t: _with(valid_message(t.alpha, t.gid), v=2),
    ("wrong-fleet", "signed for another fleet"): lambda t: dataclasses.replace(
        valid_message(t.alpha, t.gid), signer=signer_of(t.alpha, fleet="other"), extra=(field("fleet-id", "other"),)
    ),
    ("unknown-host", "mallory"): lambda t: valid_message(t.host("mallory"), t.gid),
    ("revoked", "delta"): lambda t: valid_message(t.host("delta"), t.gid),
    ("key-generation", "7"): lambda t: _with(valid_message(t.alpha, t.gid), keyGen=7),
    ("signature", "another key"): lambda t: dataclasses.replace(
        valid_message(t.alpha, t.gid), signer=signer_of(t.alpha, seed=bytes(32))
    ),
    ("signature", "63 bytes"): lambda t: dataclasses.replace(valid_message(t.alpha, t.gid), sig=bytes(63)),
    ("wrong-host", "sender on beta"): _from_another_host,
    ("wrong-recipient", "for another inbox"): lambda t: dataclasses.replace(valid_message(t.alpha, t.other), key=t.gid),
    ("wrong-recipient", "CC"): lambda t: dataclasses.replace(
        valid_message(t.alpha, t.gid), extra=(field("CC", b"\0\0\0\6S\0\0\0\1x", b"A"),)
    ),
    ("unknown-kind", "DANCE"): lambda t: _with(valid_message(t.alpha, t.gid), kind="DANCE"),
    ("not-authorised", "gamma may only ask"): lambda t: valid_message(t.host("gamma"), t.gid),
    ("conflict", "another body"): _reused_id,
    ("expired", "a minute ago"): lambda t: valid_message(
        t.alpha, t.gid, ts=_now() - 3 * MINUTE_MS, expiresAt=_now() - MINUTE_MS
    ),
    ("future", "a skew of 2 min"): lambda t: valid_message(
        t.alpha, t.gid, ts=_now() + 2 * MINUTE_MS, expiresAt=_now() + 3 * MINUTE_MS
    ),
    ("undecryptable", "no key"): lambda t: valid_message(t.alpha, t.gid, bytes(512), sealed=bytes(32)),
}


def test_forgeries_cover_every_refusal_reason() -> None:
    assert {reason for reason, _ in FORGERIES} == set(REFUSAL_REASONS)


def _assert_next_message_is_delivered(target: Target, raw: RawClient, client: Client) -> None:
    """Publish a valid message and assert that it is the next one that the reader receives."""
    body = f"good {_now()}".encode()
    assert valid_message(target.alpha, target.gid, body).send(raw) == "ack"
    assert target.fetch(client, DELIVERY_TIMEOUT_S) == body


@pytest.mark.parametrize(("reason", "case"), FORGERIES, ids=lambda label: label.replace(" ", "-"))
def test_forged_message_is_refused_and_next_message_is_delivered(target: Target, reason: str, case: str) -> None:
    sessions = target.beta.log.count("session open")
    forged = FORGERIES[reason, case](target)
    before = target.refused().get(reason, 0)
    with raw_client(target.fleet) as raw, target.beta.client(target.token) as client:
        assert forged.send(raw) == "ack"
        _assert_next_message_is_delivered(target, raw, client)
    assert target.refused()[reason] == before + 1
    assert target.beta.log.count("session open") == sessions, "a refusal must not close the connection"


POISON = {
    "timestamp 2^64-1": properties(table(field("fleet", b"x")), timestamp=2**64 - 1),
    "2 000 nested arrays": properties(table(field("deep", nested_arrays(2_000), b"A"))),
    "a key that is not UTF-8": properties(table(field(b"\xff\xfe", b"value"))),
}


@pytest.mark.parametrize("poison", POISON.values(), ids=POISON)
def test_malformed_amqp_properties_affect_only_their_message(target: Target, poison: bytes) -> None:
    sessions = target.beta.log.count("session open")
    before = target.refused().get("malformed", 0)
    with raw_client(target.fleet) as raw, target.beta.client(target.token) as client:
        assert raw.publish("fleet.msg", target.gid, poison, b"poison") == "ack"
        assert raw.publish(CONTROL, "beta", poison, b"poison") == "ack"
        _assert_next_message_is_delivered(target, raw, client)
    wait_until("both are counted", lambda: target.refused().get("malformed", 0) == before + 2)
    assert target.beta.log.count("session open") == sessions


def test_valid_message_with_deeply_nested_extra_header_is_delivered(target: Target) -> None:
    message = dataclasses.replace(
        valid_message(target.alpha, target.gid, b"wrapped"), extra=(field("deep", nested_arrays(2_000), b"A"),)
    )
    with raw_client(target.fleet) as raw, target.beta.client(target.token) as client:
        assert message.send(raw) == "ack"
        assert target.fetch(client, DELIVERY_TIMEOUT_S) == b"wrapped"


def test_replayed_message_is_delivered_once(target: Target) -> None:
    message = valid_message(target.alpha, target.gid, b"once")
    before = target.refused()
    with raw_client(target.fleet) as raw, target.beta.client(target.token) as client:
        assert [message.send(raw) for _ in range(3)] == ["ack"] * 3
        assert target.fetch(client, DELIVERY_TIMEOUT_S) == b"once"
        _assert_next_message_is_delivered(target, raw, client)
    assert target.refused() == before


def test_bcc_copy_to_another_inbox_is_refused(target: Target) -> None:
    """The broker strips the BCC header, so only the envelope's recipient reveals that the message is a copy."""
    copies = field(
        "BCC",
        b"\0\0\0" + bytes([5 + len(target.gid)]) + b"S\0\0\0" + bytes([len(target.gid)]) + target.gid.encode(),
        b"A",
    )
    forged = dataclasses.replace(valid_message(target.alpha, target.other, b"copied"), extra=(copies,))
    before = target.refused().get("wrong-recipient", 0)
    with raw_client(target.fleet) as raw, target.beta.client(target.token) as client:
        assert forged.send(raw) == "ack"
        _assert_next_message_is_delivered(target, raw, client)
    wait_until("the copy is refused", lambda: target.refused().get("wrong-recipient", 0) > before)
