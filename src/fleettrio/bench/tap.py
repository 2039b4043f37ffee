"""Count the bytes, AMQP frames and published messages that pass through a proxy in front of the broker."""

import dataclasses
import threading
from collections.abc import Callable

from fleettrio._accel import unpack_bundle
from fleettrio.wire.headers import RawHeaders, read_content_header
from fleettrio.wire.parsed import Parsed, parse_many

_PROTOCOL_HEADER_SIZE = 8
_HEADER, _BODY = 2, 3
_MAX_BODY = 64 * 1024 * 1024


@dataclasses.dataclass
class FrameTap:
    """A `fleettrio.testing.proxy.Tap` that totals traffic over all connections, in both directions."""

    size: int = 0
    frames: int = 0
    published: list[Parsed] = dataclasses.field(default_factory=list)
    """The signed messages sent to the broker, in order. Unsigned messages are omitted."""
    _lock: threading.Lock = dataclasses.field(default_factory=threading.Lock)

    def reset(self) -> None:
        with self._lock:
            self.size = self.frames = 0
            self.published = []

    def __call__(self, to_broker: bool) -> Callable[[bytes], None]:
        stream = _Stream(self, to_broker)
        return stream.feed

    def add(self, size: int, frames: list[tuple[int, bytes]], messages: list[Parsed]) -> None:
        with self._lock:
            self.size += size
            self.frames += len(frames)
            self.published += messages


class _Stream:
    """Splits one direction of one connection into frames."""

    def __init__(self, tap: FrameTap, to_broker: bool) -> None:
        self._tap, self._to_broker = tap, to_broker
        self._buffer = b""
        self._skip = _PROTOCOL_HEADER_SIZE if to_broker else 0
        self._header, self._body, self._size = b"", bytearray(), 0

    def feed(self, data: bytes) -> None:
        frames = self._split_frames(data)
        messages = [found for kind, payload in frames for found in self._messages(kind, payload)]
        self._tap.add(len(data), frames, messages if self._to_broker else [])

    def _split_frames(self, data: bytes) -> list[tuple[int, bytes]]:
        self._buffer += data
        skipped = min(self._skip, len(self._buffer))
        self._skip -= skipped
        offset, frames = skipped, list[tuple[int, bytes]]()
        while len(self._buffer) - offset >= 8:
            after = offset + 8 + int.from_bytes(self._buffer[offset + 3 : offset + 7], "big")
            if after > len(self._buffer):
                break
            frames.append((self._buffer[offset], self._buffer[offset + 7 : after - 1]))
            offset = after
        self._buffer = self._buffer[offset:]
        return frames

    def _messages(self, kind: int, payload: bytes) -> list[Parsed]:
        """Return the signed messages that this frame completes."""
        if kind == _HEADER:
            self._header, self._size = payload, read_content_header(payload).body_size
            self._body.clear()
        elif kind == _BODY:
            self._body += payload
        if not self._header or len(self._body) < self._size:
            return []
        headers, self._header = read_content_header(self._header).headers, b""
        body = bytes(self._body)
        members = [(RawHeaders(header, sig, proof), text) for header, sig, proof, text in unpack_bundle(body)]
        found = parse_many(members or [(headers, body)], body_limit=_MAX_BODY)
        return [each for each in found if isinstance(each, Parsed)]
