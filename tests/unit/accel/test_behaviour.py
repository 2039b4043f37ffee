"""Behaviour of both implementations that the frozen vectors do not cover: limits, errors and `SeenSet`."""

import enum
import random
from collections import OrderedDict, deque
from collections.abc import Callable
from types import MappingProxyType, ModuleType
from typing import Any

import nacl.signing
import pytest

from fleettrio.errors import MalformedEnvelope
from tests.unit.accel.implementations import IMPLEMENTATIONS, outcome

each_implementation = pytest.mark.parametrize(
    "impl", IMPLEMENTATIONS, ids=lambda module: module.__name__.rpartition("_")[2]
)


class Word(enum.StrEnum):
    SEND = "SEND"


class Number(enum.IntEnum):
    TWO = 2


UNENCODABLE: list[tuple[Any, str]] = [
    ({1: 1}, "name"),
    ({"k" * 24: 1}, "'k{24}'.* 23"),
    ({"a": 1.0}, "'a'"),
    ({"a": None}, "'a'"),
    ({"é": [1]}, r"'\\xe9'"),
    ({"a": bytearray(1)}, "'a'"),
    ({"a": 2**64}, "'a'.* 64"),
    ({"a": -(2**64) - 1}, "'a'.* 64"),
    ({"a": "\ud800"}, "'a'"),
    ({"\ud800": 1}, r"'\\ud800'"),
    ({"a": bytes(4092)}, "4098 .* 4096"),
    ({f"{n:04}": 1 for n in range(1000)}, "6003 .* 4096"),
]
UNDECODABLE = [
    (b"", "byte 0"),
    (bytes(4097), "4097 .* 4096"),
    (bytes.fromhex("a16161f6"), "byte 3"),
    (bytes.fromhex("a2616201616101"), "byte 4"),
    (bytes.fromhex("a2616101616101"), "byte 4"),
    (bytes.fromhex("a161611801"), "byte 3"),
    (bytes.fromhex("a1616161ff"), "byte 3"),
    (bytes.fromhex("a16161"), "byte 3"),
    (bytes.fromhex("a161615f4161ff"), "byte 3"),
    (bytes.fromhex("a000"), "byte 1"),
]


@each_implementation
@pytest.mark.parametrize(("fields", "pattern"), UNENCODABLE)
def test_encode_rejects_invalid_fields(impl: ModuleType, fields: Any, pattern: str) -> None:
    with pytest.raises(MalformedEnvelope, match=pattern):
        impl.encode_header(fields)


@each_implementation
def test_encode_accepts_any_mapping_and_subclasses_of_plain_types(impl: ModuleType) -> None:
    plain = impl.encode_header({"kind": "SEND", "n": 2})
    assert impl.encode_header(MappingProxyType({"n": 2, "kind": Word.SEND})) == plain
    assert impl.encode_header(OrderedDict(n=Number.TWO, kind="SEND")) == plain


@each_implementation
@pytest.mark.parametrize(("data", "pattern"), UNDECODABLE)
def test_decode_error_gives_the_byte_offset(impl: ModuleType, data: bytes, pattern: str) -> None:
    with pytest.raises(MalformedEnvelope, match=pattern):
        impl.decode_header(data)


@each_implementation
def test_a_batch_has_1_to_256_leaves(impl: ModuleType) -> None:
    for leaves in ([], [bytes(32)] * 257, [bytes(31)], [bytes(32), bytes(33)]):
        with pytest.raises(ValueError, match=r"leaves|32 bytes"):
            impl.merkle(leaves)
    with pytest.raises(ValueError, match="32 bytes"):
        impl.root_of(bytes(31), b"")


@each_implementation
def test_proof_yields_the_root_only_for_its_own_leaf(impl: ModuleType) -> None:
    for count in range(2, 40):
        leaves = [impl.leaf_of(b"", bytes([number])) for number in range(count)]
        root, proofs = impl.merkle(leaves)
        for number, (leaf, proof) in enumerate(zip(leaves, proofs, strict=True)):
            assert impl.root_of(leaf, proof) == (root, count)
            assert impl.root_of(leaves[number - 1], proof) != (root, count)


@each_implementation
def test_verify_returns_false_for_malformed_keys_and_signatures(impl: ModuleType) -> None:
    key = nacl.signing.SigningKey(bytes(32))
    public, message = bytes(key.verify_key), b"message"
    good = key.sign(message).signature
    order = 2**252 + 27742317777372353535851937790883648493
    malleable = good[:32] + (int.from_bytes(good[32:], "little") + order).to_bytes(32, "little")
    assert impl.verify_many([]) == []
    assert impl.verify_many(
        deque(
            [
                (public, good, message),
                (public, good, b""),
                (public, good[:63], message),
                (public, good + b"\0", message),
                (public, b"", message),
                (public[:31], good, message),
                (b"", good, message),
                (bytes(32), good, message),
                (b"\1" + bytes(31), bytes(64), message),
                (public, malleable, message),
                (public, good, message),
            ]
        )
    ) == [True, *[False] * 9, True]


def an_id(number: int) -> bytes:
    return number.to_bytes(16, "big")


@each_implementation
def test_seen_set_evicts_the_oldest_id(impl: ModuleType) -> None:
    a, b, c, d = (an_id(number) for number in range(4))
    seen = impl.SeenSet(3)
    assert [seen.add(key) for key in (a, b, a, c)] == [True, True, False, True]
    assert (len(seen), seen.capacity, a in seen, d in seen) == (3, 3, True, False)
    assert seen.add(d)
    assert (len(seen), a in seen, b in seen, d in seen) == (3, False, True, True)
    for number in range(1000):
        assert seen.add(an_id(10 + number))
        assert len(seen) == 3
    assert an_id(1008) in seen
    assert an_id(1006) not in seen
    assert seen.add_many([an_id(1008), a, an_id(1009), an_id(1007)]) == [False, True, False, True]


@each_implementation
def test_seen_set_validates_id_size_and_capacity(impl: ModuleType) -> None:
    seen = impl.SeenSet(3)
    for key in (b"", bytes(15), bytes(17)):
        with pytest.raises(ValueError, match="16 bytes"):
            seen.add(key)
        assert key not in seen
    with pytest.raises(ValueError, match="16 bytes"):
        seen.add_many([bytes(16), b"", b"1" * 16])
    assert "0" * 16 not in seen
    assert (bytes(16) in seen, b"1" * 16 in seen) == (True, False)
    assert not seen.add(bytes(16))
    for capacity in (0, -1, 2**28 + 1):
        with pytest.raises(ValueError, match="capacity"):
            impl.SeenSet(capacity)


@each_implementation
def test_large_seen_set_holds_exactly_the_most_recent_ids(impl: ModuleType) -> None:
    rng = random.Random(1)
    seen, last = impl.SeenSet(500), OrderedDict[bytes, None]()
    for _ in range(20_000):
        key = an_id(rng.randrange(2000))
        assert seen.add(key) is (key not in last)
        last.setdefault(key)
        if len(last) > 500:
            last.popitem(last=False)
    assert [an_id(number) in seen for number in range(2000)] == [an_id(number) in last for number in range(2000)]


@each_implementation
def test_corrupted_proof_does_not_affect_others_in_a_batch(impl: ModuleType) -> None:
    rng = random.Random(2)
    for count in (2, 3, 5, 64, 255, 256):
        messages = [(b"header", bytes([number])) for number in range(count)]
        root, proofs = impl.merkle(impl.leaves_of(messages))
        items = [(*message, proof) for message, proof in zip(messages, proofs, strict=True)]
        for _ in range(20):
            corrupted = [*items]
            rng.shuffle(corrupted)
            for at in rng.sample(range(count), min(count, 3)):
                header, body, proof = corrupted[at]
                changed = bytearray(proof)
                changed[rng.randrange(len(changed))] ^= 1 << rng.randrange(8)
                corrupted[at] = rng.choice(
                    [(header, body, bytes(changed)), (header, body, proof[:-32]), (b"other", body, proof)]
                )
            for item, found in zip(corrupted, impl.roots_of(corrupted), strict=True):
                assert found == impl.roots_of([item])[0]
                assert (found[1:] == (root, count)) is (item in items)


@each_implementation
def test_batch_hashing_matches_hashing_each_message(impl: ModuleType) -> None:
    messages = [(b"header", bytes([number]) * 700) for number in range(40)]
    leaves = impl.leaves_of(messages)
    assert leaves == [impl.leaf_of(*message) for message in messages]
    root, proofs = impl.merkle(leaves)
    wrong = proofs[0][:-1]
    found = impl.roots_of([(*message, proof) for message, proof in zip(messages, [wrong, *proofs[1:]], strict=True)])
    assert found[0] == (leaves[0], outcome(impl, "root_of", leaves[0], wrong)[1])
    assert found[1:] == [(leaf, root, 40) for leaf in leaves[1:]]
    assert impl.roots_of([(b"header", b"", b"")]) == [(impl.leaf_of(b"header", b""),) * 2 + (1,)]
    assert impl.roots_of([]) == impl.leaves_of([]) == []


@each_implementation
def test_header_of_maximum_size_is_encoded(impl: ModuleType) -> None:
    assert len(impl.encode_header({"a": bytes(4090)})) == 4096


@each_implementation
def test_header_error_messages(impl: ModuleType, snapshot: Callable[[str, str], None]) -> None:
    errors = [outcome(impl, "encode_header", fields) for fields, _ in UNENCODABLE]
    errors += [outcome(impl, "decode_header", data) for data, _ in UNDECODABLE]
    snapshot("header_errors", "".join(f"{message}\n" for _, message in errors))
