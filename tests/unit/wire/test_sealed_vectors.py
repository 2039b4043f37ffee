"""The product and a reference implementation agree with each other and with the frozen vectors of sealed messages."""

import json
from unittest import mock

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from nacl import bindings as sodium

from fleettrio.wire.envelope import decode_envelope
from fleettrio.wire.fleetfile import read_fleet
from fleettrio.wire.headers import RawHeaders
from fleettrio.wire.sealing import Opener, Sealer
from fleettrio.wire.signing import Refusal, Verifier, parse_delivery
from tests.support import sealed_inputs as inputs
from tests.support.envelopes import NOW, Queue
from tests.support.vectors import make_sealed, sealed
from tests.support.vectors.load import VECTORS


def from_hex(fields):
    is_text = ("name", "format").__contains__
    return {k: bytes.fromhex(v) if isinstance(v, str) and not is_text(k) else v for k, v in fields.items()}


SEALED = json.loads(make_sealed.FILE.read_text(), object_hook=from_hex)
FLEET = read_fleet(bytes.fromhex(VECTORS["fleetFile"]["file"]), pinned_owner=None)


def each(section):
    return pytest.mark.parametrize("case", SEALED[section], ids=lambda case: case["name"])


def receive(case, seed):
    parsed = parse_delivery(RawHeaders(fleet=case["outer"], sig=case["sig"]), case["sealedBody"], body_limit=1000)
    assert parsed.leaf == case["wireLeaf"]
    (result,) = Verifier(FLEET, Opener([seed])).judge([parsed], [Queue(parsed.envelope.to)], [None], NOW)
    return result


def seal(case):
    readers = tuple(reader["publicKey"] for reader in case["readers"])
    return Sealer().seal(decode_envelope(case["inner"]), case["inner"], case["body"], case["innerLeaf"], readers, 0.0)


# --- the frozen vectors


def test_reference_reproduces_the_committed_vectors():
    assert make_sealed.text() == make_sealed.FILE.read_text()


@each("messages")
def test_every_reader_opens_the_message(case):
    for reader in case["readers"]:
        message = receive(case, reader["seed"])
        assert (message.header, message.body, message.leaf) == (case["inner"], case["body"], case["innerLeaf"])
        assert message.envelope.opens == 1


@each("undecryptable")
def test_refusal_quotes_the_wire_leaf(case):
    refusal = receive(case, case["seed"])
    assert isinstance(refusal, Refusal)
    assert (refusal.reason, refusal.leaf, refusal.signature_good) == ("undecryptable", case["wireLeaf"], True)


@each("messages")
def test_reference_opens_what_the_product_seals(case):
    outer, body = seal(case)
    assert (outer, len(body)) == (case["outer"], len(case["sealedBody"]))
    for reader in case["readers"]:
        assert sealed.open_sealed(outer, body, reader["seed"]) == (case["inner"], case["body"])


@each("messages")
def test_product_seals_the_same_bytes_given_the_same_random_values(case):
    boxes = {reader["x25519PublicKey"]: reader["entry"][8:] for reader in case["readers"]}
    with (
        mock.patch.object(sodium, "randombytes", {32: case["contentKey"], 24: case["nonce"]}.get),
        mock.patch.object(sodium, "crypto_box_seal", lambda _, public_key: boxes[public_key]),
    ):
        assert seal(case) == (case["outer"], case["sealedBody"])


# --- hostile input, as in `tests.fuzz.sealed`


@st.composite
def changed(draw, data):
    """Generate arbitrary bytes, or `data` with a slice replaced. Its start, which has the lengths, is preferred."""
    start = draw(st.integers(0, 6) | st.integers(0, len(data)))
    end = draw(st.integers(start, start + 2) | st.just(len(data)))
    return draw(st.just(data[:start] + draw(st.binary(max_size=2)) + data[end:]) | st.binary(max_size=200))


@settings(max_examples=300)
@given(changed(inputs.BODY))
def test_any_other_body_is_undecryptable(body):
    assert inputs.check_body(body) is (body == inputs.BODY)


@settings(max_examples=300)
@given(changed(inputs.PLAIN))
def test_authentic_plaintext_is_undecryptable_unless_only_its_padding_differs(plain):
    unpadded = inputs.PLAIN[: 6 + len(inputs.INNER) + len(make_sealed.TEXT)]
    assert inputs.check_plain(plain) is plain.startswith(unpadded)


@settings(max_examples=300)
@given(changed(inputs.INNER))
def test_authentic_inner_header_matches_the_outer_one_or_is_undecryptable(header):
    assert inputs.check_inner(header) or header != inputs.INNER
