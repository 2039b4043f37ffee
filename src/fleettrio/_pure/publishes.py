"""Encode AMQP 0-9-1 frames for batches of publishes, and for acks and rejects.

A publish is a method frame, a content header and as many body frames as the frame size requires (sections 2.3.5 and 4.2
of the specification). Only the properties that fleettrio uses are written. Header tables contain text and bytes, sorted
by key.
"""

import struct
from collections.abc import Mapping, Sequence
from typing import Protocol

_METHOD, _HEADER, _BODY = 1, 2, 3
_END = b"\xce"
_OVERHEAD = 8
"""Size of a frame excluding its payload, in bytes."""
_BASIC, _PUBLISH, _ACK, _REJECT = 60, 40, 80, 90
_CONTENT_TYPE, _HEADERS, _DELIVERY_MODE, _EXPIRATION, _MESSAGE_ID = 1 << 15, 1 << 13, 1 << 12, 1 << 8, 1 << 7
_SHORT = 255


class Outgoing(Protocol):
    """A message to publish, such as `daemon.broker.port.RawPublish`. Its `id`, in decimal, is the `message_id`."""

    @property
    def id(self) -> int: ...
    @property
    def exchange(self) -> str: ...
    @property
    def routing_key(self) -> str: ...
    @property
    def mandatory(self) -> bool: ...
    @property
    def persistent(self) -> bool: ...
    @property
    def expiration_ms(self) -> int: ...
    @property
    def content_type(self) -> str: ...
    @property
    def headers(self) -> Mapping[str, bytes | str]: ...
    @property
    def body(self) -> bytes: ...


def encode_publishes(
    channel: int, frame_max: int, max_table: int, messages: Sequence[Outgoing]
) -> tuple[bytes, dict[int, str]]:
    """Encode `messages` for `channel`, in order. Return the frames and, by index, the reasons for skipped messages.

    `frame_max` is the negotiated frame size in bytes, or 0 for no limit. A message is skipped if AMQP cannot carry it
    or it would make the broker close the connection: a name exceeds 255 bytes, the header table exceeds `max_table`
    bytes or one frame, or a string cannot be encoded as UTF-8.
    """
    frames: list[bytes] = []
    skipped: dict[int, str] = {}
    for index, message in enumerate(messages):
        try:
            frames += _publish(channel, frame_max, max_table, message)
        except UnicodeEncodeError:
            skipped[index] = "a name or header cannot be encoded as UTF-8"
        except _TooLarge as error:
            skipped[index] = str(error)
    return b"".join(frames), skipped


class _TooLarge(Exception):
    pass


def _publish(channel: int, frame_max: int, max_table: int, message: Outgoing) -> list[bytes]:
    method = struct.pack(">HHH", _BASIC, _PUBLISH, 0) + _short(message.exchange) + _short(message.routing_key)
    method += b"\1" if message.mandatory else b"\0"
    header = _content_header(message, max_table)
    if frame_max and len(header) + _OVERHEAD > frame_max:
        raise _TooLarge(f"the content header has {len(header)} bytes and does not fit in one frame")
    body, step = message.body, frame_max - _OVERHEAD if frame_max else len(message.body) or 1
    return [
        _frame(_METHOD, channel, method),
        _frame(_HEADER, channel, header),
        *(_frame(_BODY, channel, body[at : at + step]) for at in range(0, len(body), step)),
    ]


def _content_header(message: Outgoing, max_table: int) -> bytes:
    size = table_size(message.headers)
    if size > max_table:
        raise _TooLarge(f"the header table has {size} bytes, the limit is {max_table}")
    flags = _HEADERS | _DELIVERY_MODE | _MESSAGE_ID
    content_type = expiration = b""
    if message.content_type:
        flags |= _CONTENT_TYPE
        content_type = _short(message.content_type)
    if message.expiration_ms > 0:
        flags |= _EXPIRATION
        expiration = _short(str(message.expiration_ms))
    return b"".join(
        (
            struct.pack(">HHQH", _BASIC, 0, len(message.body), flags),
            content_type,
            _table(message.headers),
            b"\2" if message.persistent else b"\1",
            expiration,
            _short(str(message.id)),
        )
    )


def _table(table: Mapping[str, bytes | str]) -> bytes:
    entries = []
    for key, value in sorted(table.items()):
        kind, data = (b"S", value.encode()) if isinstance(value, str) else (b"x", value)
        entries.append(_short(key) + kind + len(data).to_bytes(4, "big") + data)
    payload = b"".join(entries)
    return len(payload).to_bytes(4, "big") + payload


def table_size(table: Mapping[str, bytes | str]) -> int:
    """Return the encoded size of `table`: its length prefix, then each key, type, value length and value."""
    return 4 + sum(
        len(key.encode()) + 6 + len(value.encode() if isinstance(value, str) else value) for key, value in table.items()
    )


def _short(text: str) -> bytes:
    data = text.encode()
    if len(data) > _SHORT:
        raise _TooLarge(f"a name has {len(data)} bytes, the limit is {_SHORT}")
    return bytes((len(data),)) + data


def _frame(kind: int, channel: int, payload: bytes) -> bytes:
    return struct.pack(">BHI", kind, channel, len(payload)) + payload + _END


def encode_ack(channel: int, delivery_tag: int, multiple: bool) -> bytes:
    """Encode a Basic.Ack frame. With `multiple`, it covers every delivery on the channel up to `delivery_tag`."""
    return _frame(_METHOD, channel, struct.pack(">HHQ?", _BASIC, _ACK, delivery_tag, multiple))


def encode_reject(channel: int, delivery_tag: int, requeue: bool) -> bytes:
    """Encode a Basic.Reject frame."""
    return _frame(_METHOD, channel, struct.pack(">HHQ?", _BASIC, _REJECT, delivery_tag, requeue))
