import base64
import hashlib
import json
import tracemalloc

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from nacl.signing import SigningKey

from fleettrio.bridge.envelope import encode, parse, sign, signed_bytes, verify
from fleettrio.bridge.keys import Identity
from fleettrio.bridge.refusals import HINTS, Refused
from tests.support.bridge import message

IDENTITY = Identity("near", "1", SigningKey(bytes(32)))
PAYLOAD_KEY = {1: "payload", 2: "payload_b64"}
MIB = 1024 * 1024
IDS = st.text('ab"/{}:, <', min_size=1).map(str.strip).filter(bool)
VALUES = st.recursive(st.none() | st.booleans() | st.integers() | st.floats() | st.text(), st.lists, max_leaves=3)

pytestmark = pytest.mark.parametrize("wire", [1, 2])


def signed(wire, payload=b"hi???x!", handle="bot", **fields):
    return sign(IDENTITY, wire, handle, "far/claude", message(**{"id": "m1"} | fields)[0], payload)


def edited(wire, **changes):
    return json.dumps(json.loads(encode(signed(wire))) | changes).encode()


def outcome(data):
    """Return the verified envelope, or the reason for refusing it."""
    try:
        verify(envelope := parse(data), IDENTITY.public_key)
    except Refused as error:
        return error.reason
    return envelope


def test_signed_bytes_follow_the_specification(wire):
    envelope, digest = signed(wire, b"x", thread="t"), hashlib.sha256(b"x").hexdigest()
    v1 = hashlib.sha256(b"near\0m1\0far/claude").hexdigest()[:32]
    v2 = base64.b32encode(hashlib.sha256(b"amq-xfer-v2\0near\0bot\0m1\0far/claude").digest())[:52].lower().decode()
    values = ["amq-bridge-envelope-v2", "2", v2, "near", "bot", "far/claude", "m1", "t", digest, "1"]
    expected = {
        1: f"amq-bridge-envelope-v1\nversion=1\ntransfer_id=xfer-{v1}\nsource_host=near\nsource_handle=bot\n"
        f"dest_alias=far/claude\nsource_message_id=m1\nthread_id=t\npayload_sha256={digest}\nkey_generation=1",
        2: "".join(f"\0\0\0{len(value):c}{value}" for value in values),
    }
    assert signed_bytes(envelope).decode() == expected[wire]
    assert json.loads(encode(envelope))[PAYLOAD_KEY[wire]] == {1: "eA==", 2: "eA"}[wire]


@given(payload=st.binary(min_size=1), message_id=IDS, thread=IDS, indent=st.sampled_from([None, 2]))
def test_envelope_survives_reformatting(wire, payload, message_id, thread, indent):
    envelope = signed(wire, payload, id=message_id, thread=thread + ('\\"é\\' if wire == 1 else ""))
    text = json.dumps(json.loads(encode(envelope)), indent=indent, sort_keys=True)
    assert outcome(encode(envelope)) == envelope
    assert outcome(text.replace("/", "\\/").replace("\n", "\r\n").encode("utf-8-sig")) == envelope


@settings(max_examples=400)
@given(
    start=st.integers(0, 480),
    length=st.integers(0, 3),
    insert=st.binary(max_size=3) | st.text('"\\{}[],:=A0 ', max_size=3).map(str.encode),
)
def test_corruption_is_refused_or_changes_nothing(wire, start, length, insert):
    data = encode(envelope := signed(wire))
    result = outcome(data[:start] + insert + data[start + length :])
    assert result in HINTS or (signed_bytes(result), result.payload) == (signed_bytes(envelope), envelope.payload)


@given(index=st.integers(0, 10), value=VALUES)
def test_changed_repeated_or_missing_field_is_refused(wire, index, value):
    fields = json.loads(data := encode(signed(wire)))
    key = list(fields)[index]
    assert outcome(json.dumps({key: value}).encode()[:-1] + b"," + data[1:]) == "malformed"
    if repr(value) != repr(fields.pop(key)):
        assert outcome(edited(wire, **{key: value})) in HINTS
    assert outcome(json.dumps(fields).encode()) == "malformed"


def test_every_prefix_is_truncated(wire):
    data = encode(signed(wire))
    assert {outcome(data[:end]) for end in range(len(data))} == {"truncated"}


def test_unknown_fields_are_refused(wire):
    keys = ("path", "root", "argv", "env", "executable", "endpoint", "session", "Version", PAYLOAD_KEY[3 - wire])
    assert {outcome(edited(wire, **{key: "x"})) for key in keys} == {"malformed"}


@pytest.mark.parametrize(
    "changes",
    [
        {"transfer_id": "../../x"},
        {"transfer_id": ".."},
        {"transfer_id": ""},
        {"transfer_id": "a\nsource_host=b"},
        {"transfer_id": "a" * 129},
        {"source_host": "../near"},
        {"dest_alias": "far/../claude"},
        {"source_handle": "Bot"},
        {"thread_id": "a\nkey_generation=2"},
        {"source_message_id": "m1\n"},
        {"payload": b""},
    ],
)
def test_valid_signature_does_not_excuse_an_invalid_field(wire, changes):
    envelope = msgspec.structs.replace(signed(wire), **changes)
    envelope = msgspec.structs.replace(envelope, **{"transfer_id": envelope.id_on(wire)} | changes)
    signature = IDENTITY.key.sign(signed_bytes(envelope)).signature.hex()
    assert outcome(encode(msgspec.structs.replace(envelope, signature=signature))) == "malformed"


def test_only_wire_1_lets_the_sender_choose_the_transfer_id(wire):
    envelope = msgspec.structs.replace(signed(wire), transfer_id="a" * 52)
    envelope = msgspec.structs.replace(envelope, signature=IDENTITY.key.sign(signed_bytes(envelope)).signature.hex())
    assert outcome(encode(envelope)) == (envelope if wire == 1 else "malformed")


def test_base64_must_be_canonical(wire):
    texts = ["eB==", "eB", "eA=", "e A", "eA\n", "-_", "é", "A" * 65535 + "=AAAA", {1: "eA", 2: "eA=="}[wire]]
    assert {outcome(edited(wire, **{PAYLOAD_KEY[wire]: text})) for text in texts} == {"malformed"}


def test_names_follow_amq_rules(wire):
    for handle in ("human", "my_bot", "9" * 63, *(["_bot"] if wire == 1 else [])):
        assert outcome(encode(signed(wire, handle=handle))).source_handle == handle
    for handle in ("-bot", "a.b", "9" * 64, *(["_bot"] if wire == 2 else [])):
        with pytest.raises(Refused):
            signed(wire, handle=handle)


def test_largest_payload_is_held_once_and_a_larger_one_is_refused(wire):
    envelope = signed(wire, bytes({1: 10, 2: 8}[wire] * MIB))
    data = encode(envelope)
    tracemalloc.start()
    try:
        assert outcome(data) == envelope
        assert tracemalloc.get_traced_memory()[1] < 1.5 * len(envelope.payload)
    finally:
        tracemalloc.stop()
    assert outcome(encode(msgspec.structs.replace(envelope, payload=envelope.payload + b"x"))) == "too-large"
