"""An incremental AMQP 0-9-1 parser that splits bytes into frames and assembles messages on registered channels.

1. Input may be split at any byte. A frame is processed once it is complete.
2. Deliveries, returns and confirms on registered channels are parsed. Every other frame is returned as bytes.
3. Bad data from a publisher yields one message with a `problem`. A protocol violation by the broker yields `Broken`,
   after which nothing more is parsed.
"""

import msgspec

from fleettrio._pure.contents import ContentHeader, RawHeaders, read_content_header
from fleettrio._pure.tables import DecodeError, take, take_counted

_METHOD, _HEADER, _BODY = 1, 2, 3
_END = 0xCE
_OVERHEAD = 8
_CHANNEL_CLASS = b"\0\x14"
_RETURN, _DELIVER, _ACK, _NACK = b"\0\x3c\0\x32", b"\0\x3c\0\x3c", b"\0\x3c\0\x50", b"\0\x3c\0\x78"


class Delivered(msgspec.Struct, frozen=True):
    """A Basic.Deliver with its unvalidated content."""

    channel: int
    consumer_tag: str
    delivery_tag: int
    redelivered: bool
    exchange: str
    routing_key: str
    headers: RawHeaders
    body: bytes


class Returned(msgspec.Struct, frozen=True):
    """A Basic.Return: no queue is bound to the routing key. The returned body is discarded."""

    channel: int
    code: int
    text: str
    exchange: str
    routing_key: str
    message_id: str


class Confirm(msgspec.Struct, frozen=True):
    """A publisher confirm (Basic.Ack or Basic.Nack). With `multiple`, it covers every tag up to `delivery_tag`."""

    channel: int
    delivery_tag: int
    multiple: bool
    nacked: bool


class Broken(msgspec.Struct, frozen=True):
    """The broker violated AMQP 0-9-1. The reader ignores all further input."""

    reason: str


type Incoming = Delivered | Returned | Confirm | Broken | bytes
"""An item returned by `FrameReader.feed`. `bytes` is one complete frame that the reader does not handle."""

type _Method = tuple[bytes, str, int, int, str, str]
"""A message's method frame: method id, consumer tag or reply text, tag or reply code, redelivered, exchange, key."""


class FrameReader:
    """Parses the bytes received from the broker on one connection."""

    __slots__ = ("_broken", "_contents", "_rest", "frame_max")

    def __init__(self, frame_max: int) -> None:
        """Create a reader for frames of at most `frame_max` bytes, or of any size if it is 0."""
        self.frame_max = frame_max
        self._rest = b""
        self._contents: dict[int, _Content | None] = {}
        self._broken = False

    def set_frame_max(self, frame_max: int) -> None:
        """Set the negotiated maximum frame size in bytes, or 0 for no limit."""
        self.frame_max = frame_max

    def take(self, channel: int) -> None:
        """Register `channel`, so that its deliveries, returns and confirms are parsed."""
        self._contents.setdefault(channel, None)

    def leave(self, channel: int) -> None:
        """Unregister `channel` and discard any partially received message on it."""
        self._contents.pop(channel, None)

    def feed(self, data: bytes) -> list[Incoming]:
        """Return the items that `data` completes, in order. Invalid data never raises an exception."""
        items: list[Incoming] = []
        data, at = self._rest + data, 0
        while not self._broken and len(data) - at >= _OVERHEAD - 1:
            size = int.from_bytes(data[at + 3 : at + 7], "big")
            if self.frame_max and size + _OVERHEAD > self.frame_max:
                self._fail(items, f"a frame of {size + _OVERHEAD} bytes, the limit is {self.frame_max}")
                break
            end = at + size + _OVERHEAD
            if end > len(data):
                break
            if data[end - 1] != _END:
                self._fail(items, "the frame-end octet 0xCE is missing")
                break
            self._take_frame(data[at:end], items)
            at = end
        self._rest = b"" if self._broken else data[at:]
        return items

    def _fail(self, items: list[Incoming], reason: str) -> None:
        self._broken = True
        items.append(Broken(reason))

    def _take_frame(self, frame: bytes, items: list[Incoming]) -> None:
        kind, channel, payload = frame[0], int.from_bytes(frame[1:3], "big"), frame[7:-1]
        if channel not in self._contents:
            items.append(frame)
            return
        content = self._contents[channel]
        if content is not None:
            if kind == _METHOD and payload.startswith(_CHANNEL_CLASS):
                self._contents[channel] = None  # the channel closed in the middle of a message
                items.append(frame)
                return
            try:
                content.add_frame(kind, payload)
            except (DecodeError, ValueError) as error:
                self._fail(items, f"content: {error}")
                return
            if content.is_complete:
                self._contents[channel] = None
                items.append(content.build(channel))
            return
        if kind != _METHOD or payload[:4] not in (_RETURN, _DELIVER, _ACK, _NACK):
            items.append(frame)
            return
        try:
            if payload[:4] in (_RETURN, _DELIVER):
                self._contents[channel] = _Content(_read_method(payload))
            else:
                items.append(_read_confirm(channel, payload))
        except DecodeError as error:
            self._fail(items, f"method: {error}")


class _Content:
    """A partially received delivery or return."""

    def __init__(self, method: _Method) -> None:
        self._method = method
        self._header: ContentHeader | None = None
        self._parts: list[bytes] = []
        self._missing = 0

    def add_frame(self, kind: int, payload: bytes) -> None:
        """Add a header or body frame. Raises `DecodeError` or `ValueError` for an unexpected frame."""
        if self._header is None:
            if kind != _HEADER:
                raise DecodeError(f"expected a header frame, got type {kind}")
            self._header = read_content_header(payload)
            self._missing = self._header.body_size
            return
        if kind != _BODY:
            raise DecodeError(f"expected a body frame, got type {kind}")
        if len(payload) > self._missing:
            raise DecodeError(f"got {len(payload)} body bytes, expected at most {self._missing}")
        self._parts.append(payload)
        self._missing -= len(payload)

    @property
    def is_complete(self) -> bool:
        return self._header is not None and self._missing == 0

    def build(self, channel: int) -> Delivered | Returned:
        assert self._header is not None
        method_id, text, number, redelivered, exchange, key = self._method
        if method_id == _RETURN:
            return Returned(channel, number, text, exchange, key, self._header.message_id)
        body = b"".join(self._parts)
        return Delivered(channel, text, number, bool(redelivered), exchange, key, self._header.headers, body)


def _read_method(payload: bytes) -> _Method:
    """Parse a Basic.Deliver or Basic.Return, escaping invalid UTF-8. Raises `DecodeError`."""
    method_id, at = take(payload, 0, 4)
    if method_id == _RETURN:
        code, at = take(payload, at, 2)
        text, at = take_counted(payload, at, 1)
        redelivered = b"\0"
    else:
        text, at = take_counted(payload, at, 1)
        code, at = take(payload, at, 8)
        redelivered, at = take(payload, at, 1)
    exchange, at = take_counted(payload, at, 1)
    key, at = take_counted(payload, at, 1)
    return method_id, _text(text), int.from_bytes(code, "big"), redelivered[0] & 1, _text(exchange), _text(key)


def _read_confirm(channel: int, payload: bytes) -> Confirm:
    tag, at = take(payload, 4, 8)
    bits, _ = take(payload, at, 1)
    return Confirm(channel, int.from_bytes(tag, "big"), bool(bits[0] & 1), payload[:4] == _NACK)


def _text(data: bytes) -> str:
    return data.decode("utf-8", "backslashreplace")
