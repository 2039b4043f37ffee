"""Encrypt messages for their recipients' hosts (see `docs/reference/wire.md`).

A sealed message wraps a finished (inner) one, and is then signed like any other.

1. A message is opened only after its signature has been verified.
2. The cipher authenticates the outer header, which names the sender. Another host therefore cannot sign a copy.
3. The outer header names the inner leaf. Poly1305 does not commit to a key, so without that a sender could give each
   recipient of one broadcast another text.
4. The inner header has a random `blind`, without which anyone could test a guessed text against that leaf.
5. A host sends only with content keys that it has generated.
"""

import math
import struct
from collections.abc import Iterable
from operator import attrgetter

import msgspec
from nacl import bindings as sodium
from nacl.exceptions import CryptoError

from fleettrio._accel import leaf_of
from fleettrio._util.entropy import random_bytes
from fleettrio.errors import Undecryptable, WireError
from fleettrio.wire.cipher import decrypt, encrypt
from fleettrio.wire.envelope import Envelope, decode_envelope, encode_envelope
from fleettrio.wire.kinds import MESSAGE_KINDS, NEVER_PLAIN, Kind

__all__ = (
    "KEY_LIFETIME_S",
    "MAX_OVERHEAD",
    "OPENS",
    "SEALED_KINDS",
    "UNOBTAINABLE_CLAIM",
    "Opener",
    "Sealer",
    "is_reader",
    "new_blind",
)

OPENS = 1
"""The value of `opens` in every header that this release signs."""
SEALED_KINDS = MESSAGE_KINDS | NEVER_PLAIN | {Kind.INJECTED, Kind.FAILED, Kind.OUTCOME, Kind.RPC, Kind.TRACED}
MAX_OVERHEAD = 256 * 1024
"""The number of bytes by which a sealed body may exceed the limit on bodies."""
KEY_LIFETIME_S = 600.0

UNOBTAINABLE_CLAIM = "upgrade-fleettrio-to-read-encrypted-messages:x"
"""The `claim` of every outer header. A host that cannot decrypt fails the message instead of delivering ciphertext."""
_VISIBLE = attrgetter(
    "kind", "msg_id", "trace_id", "sender", "sender_salt", "to", "host", "key_gen", "ts", "expires_at", "re", "turn_id"
)
"""The fields that both headers have, in the order of `Envelope`."""

_KEY_BYTES = sodium.crypto_aead_xchacha20poly1305_ietf_KEYBYTES
_NONCE_BYTES = sodium.crypto_aead_xchacha20poly1305_ietf_NPUBBYTES
_TAG_BYTES = sodium.crypto_aead_xchacha20poly1305_ietf_ABYTES
_ID_BYTES = 8
_ENTRY_BYTES = _ID_BYTES + sodium.crypto_box_SEALBYTES + _KEY_BYTES
_COUNT_BYTES = 2
_LENGTHS = struct.Struct(">HI")
_BLOCK_BYTES = 256
_KEY_CACHE_SIZE = 4096
_TOO_SHORT = "the encrypted body is too short"
_DAMAGED = "the encrypted body is damaged, or belongs to another message"


def new_blind() -> bytes:
    return random_bytes(16)


def is_reader(sealed: bytes, public_key: bytes) -> bool:
    """Return whether a sealed body lists a copy of its content key for this Ed25519 key."""
    return any(sealed[at : at + _ID_BYTES] == public_key[:_ID_BYTES] for at in _entries(sealed))


def _entries(sealed: bytes) -> range:
    """Return the offsets of the content key's copies. The nonce is at `stop`."""
    end = _COUNT_BYTES + int.from_bytes(sealed[:_COUNT_BYTES], "big") * _ENTRY_BYTES
    return range(_COUNT_BYTES, min(end, len(sealed)), _ENTRY_BYTES)


class Sealer:
    """Seals messages with one random content key for each set of readers."""

    def __init__(self) -> None:
        self._keys: dict[tuple[bytes, ...], tuple[bytes, bytes]] = {}
        self._replace_at = -math.inf

    def seal(
        self, envelope: Envelope, header: bytes, body: bytes, leaf: bytes, readers: tuple[bytes, ...], now_s: float
    ) -> tuple[bytes, bytes]:
        """Return the header and body of the sealed message. `readers` are Ed25519 public keys; `now_s` is monotonic."""
        if now_s >= self._replace_at:
            self._keys, self._replace_at = {}, now_s + KEY_LIFETIME_S
        key, entries = self._keys.get(readers) or self._keys.setdefault(readers, _new_content_key(readers))
        depth, claim = (0, UNOBTAINABLE_CLAIM) if envelope.kind in MESSAGE_KINDS else (None, None)
        outer = Envelope(*_VISIBLE(envelope), depth=depth, claim=claim, opens=OPENS, sealed=leaf)  # type: ignore[misc]
        # Not `random_bytes`: two copies of a suspended virtual machine would use the same nonces with the same key.
        outer_header, nonce = encode_envelope(outer), sodium.randombytes(_NONCE_BYTES)
        padding = bytes(-(_LENGTHS.size + len(header) + len(body)) % _BLOCK_BYTES)
        plain = b"".join((_LENGTHS.pack(len(header), len(body)), header, body, padding))
        return outer_header, b"".join((entries, nonce, encrypt(plain, outer_header, nonce, key)))


def _new_content_key(readers: Iterable[bytes]) -> tuple[bytes, bytes]:
    """Return a new key, and the list of its copies that starts a sealed body."""
    key, entries = sodium.randombytes(_KEY_BYTES), []
    for reader in readers:
        try:
            box = sodium.crypto_box_seal(key, sodium.crypto_sign_ed25519_pk_to_curve25519(reader))
        except CryptoError:  # no seed has this public key, and one host must not stop the others' broadcasts
            continue
        entries.append(reader[:_ID_BYTES] + box)
    return key, b"".join((len(entries).to_bytes(_COUNT_BYTES, "big"), *entries))


class Opener:
    """Opens the messages that are sealed for any of this host's keys."""

    def __init__(self, seeds: Iterable[bytes] = ()) -> None:
        self.set_seeds(seeds)

    def set_seeds(self, seeds: Iterable[bytes]) -> None:
        """Open with the Ed25519 keys that have these seeds, and forget what any other key has unwrapped."""
        self._key_pairs = {
            public[:_ID_BYTES]: (
                sodium.crypto_sign_ed25519_pk_to_curve25519(public),
                sodium.crypto_sign_ed25519_sk_to_curve25519(secret),
            )
            for public, secret in map(sodium.crypto_sign_seed_keypair, seeds)
        }
        self._content_keys: dict[bytes, bytes] = {}
        self._latest: tuple[bytes, bytes] | None = None
        """The bytes before the nonce of the latest body, and their content key. A batch usually shares them."""

    def open(self, outer: Envelope, outer_header: bytes, sealed: bytes) -> tuple[Envelope, bytes, bytes]:
        """Return the envelope, header and body inside a verified message, or raise `Undecryptable`.

        The error goes to the sender unencrypted, so it never quotes the inner message.
        """
        if self._latest is None or not sealed.startswith(self._latest[0]):
            entries = _entries(sealed)
            if entries.stop == len(sealed):
                raise Undecryptable(_TOO_SHORT)
            self._latest = sealed[: entries.stop], self._content_key(sealed, entries)
        prefix, key = self._latest
        text_at = len(prefix) + _NONCE_BYTES
        nonce, ciphertext = sealed[len(prefix) : text_at], sealed[text_at:]
        if len(ciphertext) < _TAG_BYTES + _LENGTHS.size:
            raise Undecryptable(_TOO_SHORT)
        try:
            plain = decrypt(ciphertext, outer_header, nonce, key)
        except CryptoError:
            raise Undecryptable(_DAMAGED) from None
        header_size, body_size = _LENGTHS.unpack_from(plain)
        body_at = _LENGTHS.size + header_size
        header, body = plain[_LENGTHS.size : body_at], plain[body_at : body_at + body_size]
        if body_at + body_size > len(plain) or leaf_of(header, body) != outer.sealed:
            raise Undecryptable("the decrypted message does not have the hash that its sender signed")
        try:
            inner = decode_envelope(header)
        except WireError:
            raise Undecryptable("the decrypted header is invalid") from None
        if _VISIBLE(inner) != _VISIBLE(outer) or inner.sealed is not None:
            raise Undecryptable("the decrypted header does not match the signed one")
        # A message that an earlier release stored has no `opens`, which must not make its sender look outdated.
        return inner if inner.opens else msgspec.structs.replace(inner, opens=OPENS), header, body

    def _content_key(self, sealed: bytes, entries: range) -> bytes:
        for at in entries:
            if key_pair := self._key_pairs.get(sealed[at : at + _ID_BYTES]):
                entry = sealed[at : at + _ENTRY_BYTES]
                if entry not in self._content_keys:
                    if len(self._content_keys) == _KEY_CACHE_SIZE:
                        self._content_keys.clear()
                    try:
                        self._content_keys[entry] = sodium.crypto_box_seal_open(entry[_ID_BYTES:], *key_pair)
                    except CryptoError:
                        raise Undecryptable(_DAMAGED) from None
                return self._content_keys[entry]
        raise Undecryptable("it was not encrypted for a current key of this host")
