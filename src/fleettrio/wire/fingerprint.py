"""Human-readable fingerprints of a public key: a six-word phrase, and hex digits of the same digest."""

import hashlib

from fleettrio.wire.wordlist import WORDS

__all__ = ("fingerprint", "words")


def words(key: bytes) -> str:
    """Return a six-word phrase to read aloud and compare. It encodes 48 bits of the key's BLAKE2b-256 digest."""
    return " ".join(WORDS[number] for number in _digest(key)[:6])


def fingerprint(key: bytes) -> str:
    """Return 128 bits of the key's digest as 32 hex digits, in groups of four."""
    digits = _digest(key)[:16].hex()
    return " ".join(digits[at : at + 4] for at in range(0, len(digits), 4))


def _digest(key: bytes) -> bytes:
    return hashlib.blake2b(b"fleettrio/1 words\0" + key, digest_size=32).digest()
