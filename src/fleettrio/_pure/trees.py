"""Merkle trees and signatures (`docs/reference/wire.md`).

A leaf is a message's hash; a proof links it to the signed root.
"""

import hashlib
from collections.abc import Sequence

from nacl.bindings import crypto_sign_open
from nacl.exceptions import BadSignatureError

from fleettrio.errors import MalformedEnvelope

MAX_BATCH = 256
"""Maximum number of messages under one signature."""


def leaf_of(header: bytes, body: bytes) -> bytes:
    """Return a message's 32-byte leaf: the BLAKE2b-256 hash of its exact header and body bytes."""
    return hashlib.blake2b(b"\0" + len(header).to_bytes(4, "big") + header + body, digest_size=32).digest()


def leaves_of(messages: Sequence[tuple[bytes, bytes]]) -> list[bytes]:
    """Return the leaf of each `(header, body)` pair."""
    return [leaf_of(header, body) for header, body in messages]


def merkle(leaves: Sequence[bytes]) -> tuple[bytes, list[bytes]]:
    """Return the Merkle root of 1 to 256 leaves and a proof for each. The proof of a single leaf is empty.

    An unpaired node is promoted unchanged. Raises `ValueError` for an invalid number of leaves or leaf size.
    """
    count = len(leaves)
    if not 1 <= count <= MAX_BATCH:
        raise ValueError(f"a batch must have 1 to 256 leaves, not {count}")
    if any(len(leaf) != 32 for leaf in leaves):
        raise ValueError("a leaf must be 32 bytes")
    if count == 1:
        return leaves[0], [b""]
    proofs = [bytearray(index.to_bytes(2, "big") + count.to_bytes(2, "big")) for index in range(count)]
    level, depth = list(leaves), 0
    while len(level) > 1:
        for index, proof in enumerate(proofs):
            sibling = index >> depth ^ 1
            if sibling < len(level):
                proof.extend(level[sibling])
        pairs = [_node(level[i], level[i + 1]) for i in range(0, len(level) - 1, 2)]
        level, depth = pairs + level[len(level) & ~1 :], depth + 1
    return level[0], [bytes(proof) for proof in proofs]


def root_of(leaf: bytes, proof: bytes) -> tuple[bytes, int]:
    """Return the root computed from `leaf` and `proof`, and the number of messages in the batch.

    Raises `MalformedEnvelope` if the shape of the proof does not match a tree of that size.
    """
    if len(leaf) != 32:
        raise ValueError("a leaf must be 32 bytes")
    if not proof:
        return leaf, 1
    if len(proof) < 4:
        raise MalformedEnvelope("proof: too short")
    index, count = int.from_bytes(proof[:2], "big"), int.from_bytes(proof[2:4], "big")
    if not 2 <= count <= MAX_BATCH:
        raise MalformedEnvelope(f"proof: batch size is {count}, expected 2 to 256")
    if index >= count:
        raise MalformedEnvelope(f"proof: index {index} in a batch of {count}")
    node, at, width = leaf, 4, count
    while width > 1:
        if index ^ 1 < width:
            sibling = proof[at : at + 32]
            at += 32
            if len(sibling) != 32:
                raise MalformedEnvelope("proof: wrong number of siblings")
            node = _node(sibling, node) if index & 1 else _node(node, sibling)
        index, width = index >> 1, width + 1 >> 1
    if at != len(proof):
        raise MalformedEnvelope("proof: wrong number of siblings")
    return node, count


def roots_of(messages: Sequence[tuple[bytes, bytes, bytes]]) -> list[tuple[bytes, bytes, int] | tuple[bytes, str]]:
    """Apply `leaf_of` and `root_of` to each `(header, body, proof)`.

    Each result is `(leaf, root, batch size)`, or `(leaf, error message)` if the proof is malformed.
    """
    results: list[tuple[bytes, bytes, int] | tuple[bytes, str]] = []
    for header, body, proof in messages:
        leaf = leaf_of(header, body)
        try:
            results.append((leaf, *root_of(leaf, proof)))
        except MalformedEnvelope as error:
            results.append((leaf, str(error)))
    return results


def _node(left: bytes, right: bytes) -> bytes:
    return hashlib.blake2b(b"\x01" + left + right, digest_size=32).digest()


# --- signatures ---------------------------------------------------------------------------------


def verify_many(items: Sequence[tuple[bytes, bytes, bytes]]) -> list[bool]:
    """Verify each `(public key, signature, message)` with libsodium. A wrong length gives False, not an error."""
    return [_verify(key, signature, message) for key, signature, message in items]


def _verify(key: bytes, signature: bytes, message: bytes) -> bool:
    if len(key) != 32 or len(signature) != 64:
        return False
    try:
        crypto_sign_open(signature + message, key)
    except BadSignatureError:
        return False
    return True
