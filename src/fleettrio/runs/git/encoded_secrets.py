"""Derive what a secret becomes in base64, as in a Kubernetes manifest or an `Authorization: Basic` header."""

import base64
import re

from fleettrio.git.likely_secrets import LONG

_LINE = 60
"""The shortest line at which common encoders wrap."""
_MAX_BREAK = 32
"""The longest line break, with the next line's indentation."""
# A pattern that starts with a literal is searched many times faster.
_BREAK = re.compile(rb"\n(?<=[\w+/-]{%d}[\w+/\r-]\n)[ \t]{0,%d}+(?=[\w+/-])" % (_LINE - 1, _MAX_BREAK - 2))


def encodings_of(value: bytes) -> set[bytes]:
    """Return the characters that base64 has for a long value wherever it starts in the data, in both alphabets."""
    if len(value) < LONG:
        return set()
    forms = set()
    for offset in range(3):
        data = bytes(offset) + value
        # A character has six bits, and those at the edges also depend on the neighbours.
        own = slice(-(-offset * 8 // 6), len(data) * 8 // 6)
        forms |= {base64.b64encode(data)[own], base64.urlsafe_b64encode(data)[own]}
    return forms


def unwrapped(data: bytes) -> bytes:
    """Return `data` with the lines of wrapped base64 joined, or nothing if it has none."""
    joined, count = _BREAK.subn(b"", data)
    return joined.replace(b"\r", b"") if count else b""


def wrapped_length(form: bytes) -> int:
    """Return how much data `unwrapped` may need to restore a form, including the line before it."""
    return len(form) + (len(form) // _LINE + 1) * _MAX_BREAK + _LINE


def wrapped_occurrences(form: bytes) -> re.Pattern[bytes]:
    """Return a pattern for an encoded secret, with or without line breaks."""
    return re.compile(rb"\s*+".join(re.escape(bytes([char])) for char in form))
