"""Lower-case base32 without padding, for lines that people copy. It has only letters and digits."""

import base64

__all__ = ("from_base32", "to_base32")


def to_base32(data: bytes) -> str:
    return base64.b32encode(data).decode().rstrip("=").lower()


def from_base32(text: str) -> bytes:
    """Decode `text` in either case. Raises `ValueError` if it is invalid."""
    return base64.b32decode(text + "=" * (-len(text) % 8), casefold=True)
