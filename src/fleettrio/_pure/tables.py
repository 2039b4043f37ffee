"""Read AMQP field tables without recursion, by skipping nested values according to their length."""

_FIXED_SIZES = {
    ord(kind): size
    for kinds, size in (("V", 0), ("tbB", 1), ("su", 2), ("Iif", 4), ("D", 5), ("lLdT", 8))
    for kind in kinds
}
_LENGTH_PREFIXED = frozenset(b"SxAF")
"""Types with a 4-byte length prefix: long string, byte array, array and table."""


class DecodeError(Exception):
    """The data is truncated or inconsistent. The parsers catch this exception and never propagate it."""


def take(data: bytes, at: int, size: int) -> tuple[bytes, int]:
    """Read `size` bytes at offset `at`. Return them and the next offset."""
    end = at + size
    if end > len(data):
        raise DecodeError(f"expected {size} bytes, only {len(data) - at} left")
    return data[at:end], end


def take_counted(data: bytes, at: int, width: int) -> tuple[bytes, int]:
    """Read a value that has a length prefix of `width` bytes. Return it and the next offset."""
    size, at = take(data, at, width)
    return take(data, at, int.from_bytes(size, "big"))


def take_value(data: bytes, at: int) -> tuple[int, bytes, int]:
    """Read one field value. Return its type, its bytes without the length prefix, and the next offset."""
    kind, at = take(data, at, 1)
    if kind[0] in _LENGTH_PREFIXED:
        value, at = take_counted(data, at, 4)
    elif kind[0] in _FIXED_SIZES:
        value, at = take(data, at, _FIXED_SIZES[kind[0]])
    else:
        raise DecodeError(f"unknown field type 0x{kind[0]:02x}")
    return kind[0], value, at
