"""Encoding, decoding and validation of the message bodies that gateways exchange."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import cbor2
import msgspec
import pytest

from fleettrio.errors import MalformedEnvelope
from fleettrio.ids import Leaf
from fleettrio.wire.bodies import (
    EntityPresence,
    Failed,
    GatewayPresence,
    Injected,
    Outcome,
    OutcomeEntry,
    PauseBody,
    PingBody,
    PongBody,
    Question,
    QuestionItem,
    RosterPart,
    RpcBody,
    RpcCall,
    SpawnBody,
    StopBody,
    TracedBody,
    TurnNotice,
)
from fleettrio.wire.records import MAX_BODY
from tests.support.envelopes import ALPHA, BETA, FLEET_ID, LEAD, LEAD_SALT, NOW, WORKER, reply_id

LEAF = Leaf(b"\5" * 32)
ENTITY = EntityPresence(
    gid=LEAD,
    salt=LEAD_SALT,
    name="lead",
    takes="push",
    groups=("reviewers",),
    status="idle",
    since=NOW,
    full=True,
    rev=3,
)
OUTCOME = OutcomeEntry(msg_id=reply_id(), gid=WORKER, leaf=LEAF, state="failed", reason="unroutable", at=NOW)
BODIES: list[Any] = [
    GatewayPresence(epoch=2, seq=7, roster_rev=1, trust_rev=3, entities=0, kinds=("SEND",), version="0.1.0", clock=NOW),
    ENTITY,
    RosterPart(roster_rev=1, part=0, parts=1, entities=(ENTITY, ENTITY)),
    RosterPart(roster_rev=1, part=0, parts=1, entities=()),
    Injected(gid=WORKER, leaf=LEAF, state="confirmed", via="tmux", at=NOW),
    Failed(gid=WORKER, leaf=LEAF, reason="refused", detail="wrong-host at beta", at=NOW),
    Outcome(fates=(OUTCOME, OUTCOME)),
    Question(items=(QuestionItem(msg_id=reply_id(), gid=WORKER, leaf=LEAF, expires_at=NOW),)),
    TurnNotice(gid=WORKER, reason="backlog", at=NOW),
    PingBody(at=NOW),
    PongBody(
        at=NOW,
        version="0.1.0",
        offset=-12,
        key_gen=1,
        trust_rev=3,
    ),
    SpawnBody(profile="reviewer", name="r1", groups=("a",), cwd="/srv", worktree=True, salt=LEAD_SALT),
    StopBody(gid=WORKER, reason="done"),
    PauseBody(target="all", on=True),
    TracedBody(rows=({"at": NOW, "what": "injected"},), cut=False),
    RpcBody(call=RpcCall(name="claim", args={"key": "beta:issue-149"})),
    RpcBody(result={"fence": 1}),
    RpcBody(error="no such key"),
    RpcBody(cancel=True),
]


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
