"""The sealed format, written from `docs/reference/wire.md` with PyNaCl and cbor2, without importing fleettrio."""

import hashlib

import cbor2
from nacl import bindings as sodium

COPIED = ("kind", "msgId", "traceId", "from", "fromSalt", "to", "host", "keyGen", "ts", "expiresAt", "re", "turnId")
MESSAGE_KINDS = ("SEND", "REPLY", "ASK", "ANSWER", "BROADCAST", "COORD")
CLAIM = "upgrade-fleettrio-to-read-encrypted-messages:x"


def leaf(header, body):
    return hashlib.blake2b(b"\0" + len(header).to_bytes(4, "big") + header + body, digest_size=32).digest()


def x25519_keys(seed):
    public, secret = sodium.crypto_sign_seed_keypair(seed)
    return sodium.crypto_sign_ed25519_pk_to_curve25519(public), sodium.crypto_sign_ed25519_sk_to_curve25519(secret)


# --- sealing


def outer_fields(inner, body):
    fields = cbor2.loads(inner)
    outer = {name: fields[name] for name in COPIED if name in fields} | {
        "v": 1,
        "opens": 1,
        "sealed": leaf(inner, body),
    }
    return outer | ({"depth": 0, "claim": CLAIM} if fields["kind"] in MESSAGE_KINDS else {})


def padded(inner, body):
    plain = len(inner).to_bytes(2, "big") + len(body).to_bytes(4, "big") + inner + body
    return plain + bytes(-len(plain) % 256)


def wrap(content_key, reader, ephemeral):
    """Return a reader's entry. Its box is that of `crypto_box_seal`, with a chosen ephemeral secret key."""
    theirs, ours = sodium.crypto_sign_ed25519_pk_to_curve25519(reader), sodium.crypto_scalarmult_base(ephemeral)
    nonce = hashlib.blake2b(ours + theirs, digest_size=24).digest()
    return reader[:8] + ours + sodium.crypto_box(content_key, nonce, theirs, ephemeral)


def sealed_body(outer, plain, entries, content_key, nonce):
    ciphertext = sodium.crypto_aead_xchacha20poly1305_ietf_encrypt(plain, outer, nonce, content_key)
    return len(entries).to_bytes(2, "big") + b"".join(entries) + nonce + ciphertext


# --- opening


def split(sealed):
    """Return the entries, the nonce and the ciphertext of a sealed body."""
    end = 2 + 88 * int.from_bytes(sealed[:2], "big")
    return [sealed[at : at + 88] for at in range(2, end, 88)], sealed[end : end + 24], sealed[end + 24 :]


def unwrap(entry, seed):
    return sodium.crypto_box_seal_open(entry[8:], *x25519_keys(seed))


def decrypt(outer, sealed, content_key):
    """Return the inner header and body, without checking them."""
    _, nonce, ciphertext = split(sealed)
    plain = sodium.crypto_aead_xchacha20poly1305_ietf_decrypt(ciphertext, outer, nonce, content_key)
    middle = 6 + int.from_bytes(plain[:2], "big")
    return plain[6:middle], plain[middle : middle + int.from_bytes(plain[2:6], "big")]


def open_sealed(outer, sealed, seed):
    """Return the inner header and body of a valid message."""
    reader, _ = sodium.crypto_sign_seed_keypair(seed)
    (entry,) = (entry for entry in split(sealed)[0] if entry[:8] == reader[:8])
    inner, body = decrypt(outer, sealed, unwrap(entry, seed))
    visible, hidden = cbor2.loads(outer), cbor2.loads(inner)
    assert visible["sealed"] == leaf(inner, body)
    assert all(visible.get(name) == hidden.get(name) for name in COPIED)
    return inner, body
