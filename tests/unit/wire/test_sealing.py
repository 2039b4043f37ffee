"""Sealing and opening, through the verifier wherever a signature matters."""

from itertools import pairwise

import msgspec
import pytest
from nacl import bindings as sodium

from fleettrio._accel import leaf_of
from fleettrio.errors import Undecryptable
from fleettrio.wire.envelope import Kind, decode_envelope, encode_envelope
from fleettrio.wire.gids import derive_gid
from fleettrio.wire.headers import RawHeaders
from fleettrio.wire.sealing import KEY_LIFETIME_S, MAX_OVERHEAD, Opener, Sealer, is_reader, new_blind
from fleettrio.wire.signing import Duplicate, Parsed, Refusal, VerifiedEnvelope, Verifier, parse_delivery
from tests.support.envelopes import (
    ALPHA,
    BETA,
    FLEET_ID,
    LEAD_SALT,
    NOW,
    Queue,
    delivered,
    envelope,
    fleet,
    presence,
    signer,
)

SEED, OTHER_SEED = b"\5" * 32, b"\6" * 32
READER, OTHER_READER = (sodium.crypto_sign_seed_keypair(seed)[0] for seed in (SEED, OTHER_SEED))
INNER = envelope(opens=1, blind=new_blind(), depth=3, claim="alpha:secret-key", causal=b"secret-path", priority=7)


def seal(inner=INNER, body=b"secret text", *, readers=(READER,), sealer=None, now_s=0.0, says=None, leaf=None):
    """Return the outer envelope and the sealed body. `says` and `leaf` let the outer header lie about the inner one."""
    header = encode_envelope(inner)
    sealer = sealer or Sealer()
    outer, sealed = sealer.seal(says or inner, header, body, leaf or leaf_of(header, body), readers, now_s)
    return decode_envelope(outer), sealed


def judge(item, known=None, now=NOW):
    [result] = Verifier(fleet(), Opener([SEED])).judge([item], [Queue(item.envelope.to)], [known], now)
    return result


def opened(outer, sealed, opener):
    return opener.open(outer, encode_envelope(outer), sealed)[2]


def test_recipient_gets_the_inner_message_and_nobody_else_sees_any_of_it():
    item = delivered(*seal())
    result = judge(item)
    assert (result.envelope, result.body) == (INNER, b"secret text")
    assert result.leaf == item.message_leaf == leaf_of(result.header, result.body) != item.leaf
    assert b"secret" not in item.header + item.body
    assert INNER.blind not in item.header + item.body
    assert (item.envelope.depth, item.envelope.priority) == (0, None)


def test_size_hides_the_length_of_the_text_and_of_the_header_within_a_block():
    bare = envelope(opens=1, blind=new_blind())
    assert len({len(seal(inner, b"x" * size)[1]) for inner in (bare, INNER) for size in (0, 1, 100)}) == 1
    sizes = sorted({len(seal(body=b"x" * size)[1]) for size in range(0, 600, 20)})
    assert [after - before for before, after in pairwise(sizes)] == [256, 256]


def test_text_that_ends_like_padding_is_kept():
    assert opened(*seal(body=b"\x80\0\0"), Opener([SEED])) == b"\x80\0\0"


def test_each_attempt_has_other_bytes_but_is_the_same_message():
    sealer = Sealer()
    first, second = (delivered(*seal(sealer=sealer)) for _ in range(2))
    assert first.body[90:114] != second.body[90:114]
    assert isinstance(judge(second, known=judge(first).leaf), Duplicate)
    assert judge(delivered(*seal(body=b"other")), known=judge(first).leaf).reason == "conflict"


def test_content_key_is_replaced_after_its_lifetime_and_never_shared_between_sets_of_readers():
    sealer = Sealer()

    def key(**options):
        box = seal(sealer=sealer, **options)[1][10:90]
        secret = sodium.crypto_sign_ed25519_sk_to_curve25519(sodium.crypto_sign_seed_keypair(SEED)[1])
        return sodium.crypto_box_seal_open(box, sodium.crypto_sign_ed25519_pk_to_curve25519(READER), secret)

    first = key()
    assert key(now_s=KEY_LIFETIME_S - 1) == first
    assert key(readers=(READER, OTHER_READER)) != first
    assert key(now_s=KEY_LIFETIME_S) != first


def test_only_listed_readers_can_open_and_an_unusable_key_does_not_stop_the_others():
    outer, sealed = seal(readers=(bytes(32), OTHER_READER, READER))
    assert {opened(outer, sealed, Opener([seed])) for seed in (SEED, OTHER_SEED)} == {b"secret text"}
    assert [is_reader(sealed, key) for key in (bytes(32), OTHER_READER, READER)] == [False, True, True]
    with pytest.raises(Undecryptable):
        opened(outer, sealed, Opener([b"\7" * 32]))


def test_retired_key_opens_nothing_although_its_content_key_was_cached():
    message, opener = seal(), Opener([SEED, OTHER_SEED])
    assert opened(*message, opener) == b"secret text"
    opener.set_seeds([OTHER_SEED])
    with pytest.raises(Undecryptable):
        opened(*message, opener)


def test_any_changed_or_missing_byte_is_undecryptable():
    (outer, sealed), opener = seal(), Opener([SEED])
    for at in (*range(0, 120, 3), len(sealed) // 2, len(sealed) - 1):
        for damaged in (sealed[:at] + bytes([sealed[at] ^ 1]) + sealed[at + 1 :], sealed[:at]):
            with pytest.raises(Undecryptable):
                opened(outer, damaged, opener)


def test_ciphertext_signed_by_another_host_is_refused():
    outer, sealed = seal()
    theirs = msgspec.structs.replace(outer, host=BETA, sender=derive_gid(FLEET_ID, BETA, LEAD_SALT))
    result = judge(delivered(theirs, sealed, by=signer(BETA)))
    assert (result.reason, result.signature_good) == ("undecryptable", True)


@pytest.mark.parametrize(
    "lie",
    [
        {"leaf": bytes(32)},
        {"inner": msgspec.structs.replace(INNER, host=BETA), "says": INNER},
        {"inner": msgspec.structs.replace(INNER, kind=Kind.REPLY, re=INNER.msg_id), "says": INNER},
        {"inner": msgspec.structs.replace(INNER, expires_at=NOW + 20_000), "says": INNER},
        {"inner": msgspec.structs.replace(INNER, sealed=bytes(32))},
    ],
    ids=["leaf", "host", "kind", "expiry", "nested"],
)
def test_inner_message_must_be_the_one_that_the_outer_header_describes(lie):
    item = delivered(*seal(**lie))
    result = judge(item)
    assert (result.reason, result.leaf, result.envelope) == ("undecryptable", item.leaf, item.envelope)


def test_message_is_not_opened_before_every_other_check_has_passed():
    outer, sealed = seal(readers=())
    assert judge(delivered(outer, sealed, by=signer(ALPHA, 2))).reason == "signature"
    assert judge(delivered(outer, sealed), now=NOW + 100_000).reason == "expired"
    assert judge(delivered(outer, sealed)).reason == "undecryptable"


def test_kind_that_relays_must_read_is_never_sealed():
    assert judge(delivered(*seal(presence("roster.alpha._gateway")))).reason == "malformed"


def test_message_that_an_earlier_release_stored_still_shows_that_its_sender_decrypts():
    result = judge(delivered(*seal(envelope())))
    assert isinstance(result, VerifiedEnvelope)
    assert (result.envelope.opens, result.header) == (1, encode_envelope(envelope()))


@pytest.mark.parametrize(
    ("sealed", "size", "expected"),
    [
        (None, 1000, Parsed),
        (None, 1001, Refusal),
        (bytes(32), 1000 + MAX_OVERHEAD, Parsed),
        (bytes(32), 1001 + MAX_OVERHEAD, Refusal),
    ],
)
def test_only_a_sealed_body_may_exceed_the_limit(sealed, size, expected):
    headers = RawHeaders(fleet=encode_envelope(envelope(sealed=sealed)), sig=bytes(64))
    assert isinstance(parse_delivery(headers, bytes(size), body_limit=1000), expected)
