"""Envelope round trips, field validation, lifetimes and ids."""

import os
from typing import Any

import msgspec
import pytest

from fleettrio._accel import decode_header, encode_header
from fleettrio.errors import MalformedEnvelope, UnsupportedVersion
from fleettrio.ids import WallMs
from fleettrio.wire.envelope import (
    CONTROL_KINDS,
    MESSAGE_KINDS,
    RECEIPT_KINDS,
    Envelope,
    Kind,
    decode_envelope,
    default_lifetime_ms,
    encode_envelope,
    longest_lifetime_ms,
)
from fleettrio.wire.gids import (
    GATEWAY_SALT,
    MsgIds,
    derive_gid,
    is_fleet_id,
    is_gid,
    is_msg_id,
    is_name,
    msg_id_wall_ms,
    new_msg_id,
    solo_fleet_id,
)
from fleettrio.wire.kinds import format_duration_ms
from tests.support.envelopes import ALPHA, LEAD, NOW, WORKER, envelope, presence, reply_id
from tests.support.vectors.load import VECTORS, named


def of_kind(kind: str) -> Envelope:
    """Build a valid envelope of the given kind."""
    if kind == Kind.PRESENCE:
        return presence("roster.alpha._gateway")
    needs: dict[str, Any] = {
        "SPAWN": {"spawn_id": WORKER},
        "STOP": {"spawn_id": WORKER, "depth": None},
        "BROADCAST": {"to": "broadcast.reviewers"},
        "COORD": {"to": "lead.lead-7"},
    }
    changes = dict(needs.get(kind, {}))
    if kind in CONTROL_KINDS | RECEIPT_KINDS:
        changes["to"] = "beta"
    if kind in RECEIPT_KINDS | {Kind.REPLY, Kind.ANSWER}:
        changes["re"] = reply_id()
    if kind in (Kind.ASK, Kind.ANSWER, Kind.NO_WAITER, Kind.TOO_LATE, Kind.ABANDONED):
        changes["turn_id"] = "turn-1"
    return envelope(kind=kind, **changes)


@pytest.mark.parametrize("kind", sorted(Kind))
def test_every_kind_round_trips(kind: str) -> None:
    sent = of_kind(kind)
    assert decode_envelope(encode_envelope(sent)) == sent


def test_kinds_match_the_specification() -> None:
    assert (
        len(Kind)
        == len(MESSAGE_KINDS) + len(CONTROL_KINDS) + len(RECEIPT_KINDS) + len({Kind.PRESENCE, Kind.CHUNK})
        == 32
    )
    assert not MESSAGE_KINDS & CONTROL_KINDS | MESSAGE_KINDS & RECEIPT_KINDS | CONTROL_KINDS & RECEIPT_KINDS


def test_optional_and_unknown_fields_round_trip() -> None:
    sent = envelope(
        re=reply_id(),
        when="turn",
        on_stale="drop",
        priority=9,
        intent="handoff",
        wants_reply=False,
        auto=True,
        causal=b"\xa0",
        claim="beta:issue-149",
        supersedes=reply_id(),
        extra={"later": 1, "text": "x"},
    )
    assert decode_envelope(encode_envelope(sent)) == sent


@pytest.mark.parametrize("case", named("headers"))
def test_frozen_envelopes_round_trip(case: dict[str, Any]) -> None:
    if "kind" not in case["fields"]:
        return
    header = bytes.fromhex(case["canonical"])
    assert encode_envelope(decode_envelope(header)) == header


@pytest.mark.parametrize("case", named("refusedEnvelopes"))
def test_refused_envelopes(case: dict[str, Any]) -> None:
    with pytest.raises((MalformedEnvelope, UnsupportedVersion)) as caught:
        decode_envelope(bytes.fromhex(case["bytes"]))
    assert caught.value.reason == case["reason"]


REQUIRED = ["kind", "msgId", "traceId", "from", "fromSalt", "to", "host", "keyGen", "ts", "expiresAt"]


@pytest.mark.parametrize("name", REQUIRED)
def test_required_field_must_be_present_and_of_the_right_type(name: str) -> None:
    fields = decode_header(encode_envelope(envelope()))
    without = {key: value for key, value in fields.items() if key != name}
    with pytest.raises(MalformedEnvelope, match=f"'{name}'") as missing:
        decode_envelope(encode_header(without))
    with pytest.raises(MalformedEnvelope, match=f"'{name}'") as wrong_type:
        decode_envelope(encode_header(fields | {name: True}))
    assert str(missing.value) != str(wrong_type.value)


@pytest.mark.parametrize(
    ("changes", "pattern"),
    [
        ({"msg_id": ""}, "'msgId'.* UUID"),
        ({"depth": None}, "'depth'.* SEND"),
        ({"to": "beta"}, "'to'.* gid .*SEND"),
        ({"expires_at": WallMs(NOW - 1)}, "'expiresAt'.* 'ts'$"),
        ({"extra": {"kind": "SEND"}}, "'kind'.*extra"),
        ({"extra": {"nested": [1]}}, "'nested'"),
        ({"claim": "x" * 200, "extra": {"big": bytes(4000)}}, "4482 .* 4096"),
    ],
)
def test_encoding_validates_the_envelope(changes: dict[str, Any], pattern: str) -> None:
    with pytest.raises(MalformedEnvelope, match=pattern):
        encode_envelope(envelope(**changes))


def test_unknown_kind_is_still_decoded() -> None:
    sent = envelope(kind="FLEET", to="beta")
    assert decode_envelope(encode_envelope(sent)) == sent


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({}, True),
        ({"intent": "warning"}, False),
        ({"intent": "warning", "wants_reply": True}, True),
        ({"wants_reply": False}, False),
        ({"kind": Kind.BROADCAST}, False),
        ({"kind": Kind.REPLY}, False),
    ],
)
def test_expects_reply_defaults(changes: dict[str, Any], expected: bool) -> None:
    assert envelope(**changes).expects_reply is expected


# --- lifetimes ----------------------------------------------------------------------------------

_S, _MIN, _H, _D = 1000, 60_000, 3_600_000, 86_400_000


@pytest.mark.parametrize(
    ("kinds", "default", "maximum"),
    [
        ("PRESENCE", 15 * _S, 60 * _S),
        ("PING PONG QUERY TRACE TRACED ROSTER_ASK ROSTER RPC", 30 * _S, 5 * _MIN),
        ("RECALL PAUSE REPLY COORD INJECTED FAILED NO_WAITER TOO_LATE ABANDONED OUTCOME", 14 * _D, 14 * _D),
        ("ASK ANSWER SPAWN STOP", 10 * _MIN, _H),
        ("BROADCAST", _H, 24 * _H),
        ("SEND", 8 * _H, 14 * _D),
    ],
)
def test_lifetimes(kinds: str, default: int, maximum: int) -> None:
    for kind in kinds.split():
        assert (default_lifetime_ms(kind), longest_lifetime_ms(kind)) == (default, maximum)
        sent = of_kind(kind)
        last = msgspec.structs.replace(sent, expires_at=WallMs(NOW + maximum))
        assert decode_envelope(encode_envelope(last)).expires_at == NOW + maximum
        late = msgspec.structs.replace(sent, expires_at=WallMs(NOW + maximum + 1))
        with pytest.raises(MalformedEnvelope, match="expiresAt"):
            encode_envelope(late)


def test_send_lifetime_depends_on_urgency_and_delivery_mode() -> None:
    assert default_lifetime_ms("SEND", "now") == default_lifetime_ms("SEND", "now", "pull") == 10 * _MIN
    assert default_lifetime_ms("SEND", "idle", "pull") == 14 * _D
    assert longest_lifetime_ms("SEND", "now") == 24 * _H


# --- ids ----------------------------------------------------------------------------------------


@pytest.mark.parametrize("case", VECTORS["gids"], ids=lambda case: f"{case['who']}@{case['host']} of {case['fleetId']}")
def test_frozen_gids(case: dict[str, str]) -> None:
    gid = derive_gid(case["fleetId"], case["host"], bytes.fromhex(case["salt"]))
    assert gid == case["gid"]
    assert is_gid(gid)


def test_a_salt_has_16_bytes() -> None:
    with pytest.raises(ValueError, match=r"16 .* 15"):
        derive_gid("prod", ALPHA, GATEWAY_SALT[1:])


def test_message_id_is_a_uuid7_built_from_time_and_entropy() -> None:
    first, later = new_msg_id(NOW, b"\xff" * 10), new_msg_id(NOW + 1, bytes(10))
    assert first == "01a3185c-5000-7fff-bfff-ffffffffffff"
    assert is_msg_id(first)
    assert is_msg_id(later)
    assert first < later
    assert new_msg_id(NOW, bytes(range(16))) == new_msg_id(NOW, bytes(range(10)))
    with pytest.raises(ValueError, match="entropy"):
        new_msg_id(NOW, bytes(9))


def test_generated_id_has_a_counter_in_place_of_the_first_random_bits() -> None:
    generator = MsgIds()
    for count in range(4_100):
        entropy = os.urandom(10)
        assert generator.new(NOW, entropy) == new_msg_id(NOW, min(count, 0xFFF).to_bytes(2, "big") + entropy[2:])


def test_ids_from_one_millisecond_sort_in_creation_order() -> None:
    generator, entropy = MsgIds(), b"\xff" * 10
    timestamps = [NOW] * 4_000 + [NOW + 1] * 300 + [NOW - 5] * 2
    ids = [generator.new(wall, bytes(2) + os.urandom(8)) for wall in timestamps]
    assert all(is_msg_id(one) and msg_id_wall_ms(one) == wall for one, wall in zip(ids, timestamps, strict=True))
    assert ids[:4_300] == sorted(ids[:4_300])
    assert ids[4_300] < ids[4_301] < ids[0], "ids follow the clock even when it is set back"
    assert len({generator.new(NOW, entropy[:2] + os.urandom(8)) for _ in range(5_000)}) == 5_000


@pytest.mark.parametrize("name", ["a", "worker-1", "0", "x" * 32])
def test_valid_names(name: str) -> None:
    assert is_name(name)


@pytest.mark.parametrize("name", ["", "-a", "A", "a_b", "ä", "x" * 33, "a\n", "human", "all", "last", "a.b", "٣"])
def test_invalid_names(name: str) -> None:
    assert not is_name(name)


def test_other_ids_and_their_syntax() -> None:
    solo = solo_fleet_id(bytes(range(8)))
    assert solo == "solo-0001020304050607"
    assert is_fleet_id(solo)
    assert not is_fleet_id("x" * 64)
    assert not is_gid(LEAD.upper())
    assert not is_gid(LEAD + "\n")
    assert not is_msg_id(LEAD)
    with pytest.raises(ValueError, match="entropy"):
        solo_fleet_id(bytes(7))


@pytest.mark.parametrize(
    ("span_ms", "expected"),
    [(86_400_000, "1 d"), (1_209_600_000, "14 d"), (3_600_000, "1 h"), (90_000, "90 s")],
)
def test_duration_uses_the_largest_exact_unit(span_ms: int, expected: str) -> None:
    assert format_duration_ms(span_ms) == expected
