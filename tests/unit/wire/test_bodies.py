"""Encoding, decoding and validation of the message bodies that gateways exchange."""

from collections.abc import Callable
from typing import Any

import cbor2
import msgspec
import pytest

from fleettrio.errors import MalformedEnvelope
from fleettrio.ids import Leaf
from fleettrio.wire.bodies import (
    Injected,
    Outcome,
    OutcomeEntry,
    PauseBody,
    PingBody,
    PongBody,
    RpcBody,
    StopBody,
)
from fleettrio.wire.records import MAX_BODY
from tests.support.bodies import BODIES, ENTITY, LEAF, OUTCOME
from tests.support.envelopes import ALPHA, BETA, FLEET_ID, NOW, WORKER


@pytest.mark.parametrize("body", BODIES, ids=lambda body: type(body).__name__)
def test_every_body_round_trips_and_is_canonical(body: Any) -> None:
    data = body.to_bytes()
    assert type(body).from_bytes(data) == body
    assert cbor2.dumps(cbor2.loads(data), canonical=True) == data


@pytest.mark.parametrize("body", BODIES, ids=lambda body: type(body).__name__)
def test_unknown_keys_are_ignored(body: Any) -> None:
    later = cbor2.dumps(cbor2.loads(body.to_bytes()) | {"zLater": [{"a": 1}]}, canonical=True)
    assert type(body).from_bytes(later) == body


def test_wire_names_are_camel_case_and_defaults_are_omitted() -> None:
    assert cbor2.loads(
        PongBody(
            at=NOW,
            version="1",
            offset=0,
            key_gen=1,
            trust_rev=3,
        ).to_bytes()
    ) == {
        "at": NOW,
        "version": "1",
        "offset": 0,
        "keyGen": 1,
        "trustRev": 3,
    }
    assert "via" not in cbor2.loads(Injected(gid=WORKER, leaf=LEAF, state="confirmed", at=NOW).to_bytes())


INVALID_PINGS = {
    "empty": b"",
    "list": b"\x80",
    "oversized": bytes(MAX_BODY + 1),
    "overlong integer": bytes.fromhex("a16261741800"),
    "trailing byte": bytes.fromhex("a162617400") + b"\0",
    "indefinite map": bytes.fromhex("bf62617400ff"),
    "null": bytes.fromhex("a1626174f6"),
    "tag": bytes.fromhex("a1626174c100"),
    "shared reference": bytes.fromhex("a1626174d81d00"),
    "float": bytes.fromhex("a1626174fb3ff0000000000000"),
    "duplicate key": bytes.fromhex("a26261740062617400"),
    "bytes key": bytes.fromhex("a2410000626174" + "00"),
    "missing field": bytes.fromhex("a0"),
    "negative number": bytes.fromhex("a162617420"),
    "boolean": bytes.fromhex("a1626174f5"),
    "too deep": cbor2.dumps({"at": 0, "deep": [[[[1]]]]}, canonical=True),
}


def test_decoding_rejects_invalid_bodies(snapshot: Callable[[str, str], None]) -> None:
    lines = []
    for name, data in INVALID_PINGS.items():
        with pytest.raises(MalformedEnvelope) as caught:
            PingBody.from_bytes(data)
        message = ":".join(str(caught.value).split(":")[:2])  # without cbor2's own explanation
        lines.append(f"{name} -> {message}\n")
    snapshot("body_errors", "".join(lines))


@pytest.mark.parametrize(
    ("body", "pattern"),
    [
        (Injected(gid=WORKER, leaf=LEAF, state="seen", at=NOW), "`state`.* confirmed, unconfirmed"),
        (Injected(gid=WORKER, leaf=Leaf(b""), state="confirmed", at=NOW), "`leaf`.* 32"),
        (StopBody(gid="worker"), "`gid`"),  # type: ignore[arg-type]
        (Outcome(fates=(OUTCOME,) * 257), "`fates`.* 256"),
        (
            Outcome(fates=(OutcomeEntry(msg_id="x", gid=WORKER, leaf=LEAF, state="absent", at=NOW),)),
            "`msgId`",
        ),  # type: ignore[arg-type]
        (msgspec.structs.replace(ENTITY, name="\x1b[2J"), "`name`"),
        (msgspec.structs.replace(ENTITY, status="idle\n"), "`status`.* 64"),
        (RpcBody(), "`call`.*`cancel`"),
        (RpcBody(error="x", cancel=True), "`call`.*`cancel`"),
        (PauseBody(target="x" * 129, on=True), "`target`.* 128"),
    ],
)
def test_encoding_rejects_invalid_bodies(body: Any, pattern: str) -> None:
    with pytest.raises(MalformedEnvelope, match=pattern):
        body.to_bytes()


def test_entity_belongs_to_the_host_that_its_gid_derives_from() -> None:
    assert ENTITY.lives_on(FLEET_ID, ALPHA)
    assert not ENTITY.lives_on(FLEET_ID, BETA)
