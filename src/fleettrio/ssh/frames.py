"""The frames of a tunnel (see `docs/reference/wire.md`), and an incremental parser for them."""

import enum
import struct
from typing import NamedTuple

MAX_PAYLOAD = 64 * 1024
_HEADER = struct.Struct("!BII")


class Malformed(Exception):
    """The other end broke the protocol. The text is safe to print."""


class FrameKind(enum.IntEnum):
    HELLO = 1
    OPEN = 2
    DATA = 3
    CREDIT = 4
    CLOSE = 5
    ACK = 6


_KINDS = {kind.value: kind for kind in FrameKind}


class Frame(NamedTuple):
    kind: FrameKind
    subject: int = 0
    """The number of a stream. In an ACK, a time instead."""
    value: int = 0
    payload: bytes = b""
    """Only DATA has one, of `value` bytes."""

    def to_bytes(self) -> bytes:
        return _HEADER.pack(self.kind, self.subject, self.value) + self.payload


class FrameParser:
    """Splits a byte stream into frames. Between calls it holds less than one frame."""

    def __init__(self) -> None:
        self._rest = bytearray()

    def feed(self, data: bytes) -> list[Frame]:
        """Return the frames that `data` completes. Raise `Malformed` as soon as an invalid header is complete."""
        buffer, start, frames = self._rest, 0, []
        buffer += data
        while (payload_at := start + _HEADER.size) <= len(buffer):
            code, subject, value = _HEADER.unpack_from(buffer, start)
            kind = _KINDS.get(code)
            if kind is None:
                raise Malformed(f"{bytes(buffer[start:payload_at])!r} does not start a frame")
            if kind is FrameKind.DATA and not 0 < value <= MAX_PAYLOAD:
                raise Malformed(f"a frame has {value} bytes of data")
            end = payload_at + (value if kind is FrameKind.DATA else 0)
            if end > len(buffer):
                break
            frames.append(Frame(kind, subject, value, bytes(buffer[payload_at:end])))
            start = end
        del buffer[:start]
        return frames
