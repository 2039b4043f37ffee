"""Derive the idempotency keys of a batch from its texts, so that they can be added, removed and reordered."""

import collections
import hashlib

MAX_PREFIX = 200
_DIGEST_DIGITS = 39


class LineKeys:
    """Makes keys of the form `PREFIX-NUMBER`, by which the daemon recognises a batch. They must never change."""

    def __init__(self, prefix: str) -> None:
        self._prefix = prefix
        self._seen = collections.Counter[bytes]()

    def next(self, text: bytes) -> str:
        """Return the key for the next occurrence of `text`."""
        digest = hashlib.blake2b(text, digest_size=16).digest()
        self._seen[digest] += 1
        return f"{self._prefix}-{self._seen[digest]}{int.from_bytes(digest):0{_DIGEST_DIGITS}}"


def given_key(key: str) -> str:
    """Return the key that the sender chose: the prefix if `LineKeys` made this one, or else all of it."""
    prefix = key_prefix(key)
    return prefix if prefix and len(key) > len(prefix) + _DIGEST_DIGITS else key


def key_prefix(key: str) -> str:
    """Return the key of the batch that `key` belongs to, or "" if it has another form."""
    prefix, _, number = key.rpartition("-")
    return prefix if number.isdecimal() else ""
