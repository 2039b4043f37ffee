"""The model broker's messages, their dead-letter headers and the AMQP encoding of header tables."""

import functools
import struct
from collections.abc import Mapping, Sequence

import msgspec

from fleettrio.wire.headers import RawHeaders, read_header_table

type Value = bytes | str | int | Seconds64 | Sequence[Value] | Mapping[str, Value]
"""A header value. An `int` is encoded in 64 bits, a sequence as an array and a mapping as a table."""


class Seconds64(msgspec.Struct, frozen=True):
    """An AMQP timestamp, in seconds since the epoch."""

    at: int


class Message(msgspec.Struct, frozen=True, kw_only=True):
    """A published message.

    `expiration_ms` is None if the message has no TTL. With 0, it expires unless a consumer can take it immediately.
    """

    exchange: str
    routing_key: str
    body: bytes = b""
    headers: Mapping[str, Value] = msgspec.field(default_factory=dict)
    expiration_ms: int | None = None
    content_type: str = ""
    persistent: bool = True
    copies: tuple[str, ...] = ()
    """Additional routing keys from the CC and BCC headers. See `received`."""

    @property
    def keys(self) -> tuple[str, ...]:
        return self.routing_key, *self.copies

    def read_headers(self) -> RawHeaders:
        """Encode the headers and parse them with the production parser."""
        return read_header_table(encode_table(self.headers))

    def received(self) -> Message:
        """Return the message as the broker stores it, with `copies` filled in and the BCC header removed."""
        copies = tuple(
            key
            for name in ("CC", "BCC")
            if isinstance(keys := self.headers.get(name), list | tuple)
            for key in keys
            if isinstance(key, str)
        )
        if not copies and "BCC" not in self.headers:
            return self
        headers = {name: value for name, value in self.headers.items() if name != "BCC"}
        return msgspec.structs.replace(self, headers=headers, copies=copies)


def with_death(message: Message, *, queue: str, reason: str, at_ms: int, exchange: str, key: str | None) -> Message:
    """Return the message as republished to the dead-letter `exchange`, with `x-death` updated.

    `key` is the queue's dead-letter routing key, if it has one.
    """
    visible = message.headers.get("CC", ())
    keys = [message.routing_key, *(visible if isinstance(visible, list | tuple) else ())]
    death: dict[str, Value] = {
        "count": 1,
        "reason": reason,
        "queue": queue,
        "time": Seconds64(at_ms // 1000),
        "exchange": message.exchange,
        "routing-keys": keys,
    }
    if message.expiration_ms is not None:
        death["original-expiration"] = str(message.expiration_ms)
    headers = dict(message.headers)
    deaths = _deaths(message)
    same = [each for each in deaths if (each["queue"], each["reason"]) == (queue, reason)]
    if same:
        death = {**same[0], "count": _count(same[0]) + 1}
    if deaths:
        death = dict(sorted(death.items()))
    else:
        headers |= {
            "x-first-death-reason": reason,
            "x-first-death-queue": queue,
            "x-first-death-exchange": message.exchange,
        }
    headers["x-death"] = [death, *(each for each in deaths if each not in same)]
    copies = message.copies
    if key is not None:
        headers.pop("CC", None)
        copies = ()
    return msgspec.structs.replace(
        message,
        exchange=exchange,
        routing_key=message.routing_key if key is None else key,
        headers=headers,
        expiration_ms=None,
        copies=copies,
    )


def is_cycle(message: Message, queue: str) -> bool:
    """Return whether routing a dead letter to `queue` would complete a cycle that contains no rejection."""
    for death in _deaths(message):
        if death["reason"] == "rejected":
            return False
        if death["queue"] == queue:
            return True
    return False


def _deaths(message: Message) -> list[Mapping[str, Value]]:
    found = message.headers.get("x-death")
    if not isinstance(found, list | tuple):
        return []
    return [each for each in found if isinstance(each, Mapping) and {"queue", "reason"} <= each.keys()]


def _count(death: Mapping[str, Value]) -> int:
    count = death.get("count")
    return count if isinstance(count, int) else 0


def encode_table(table: Mapping[str, Value]) -> bytes:
    """Encode an AMQP field table, including its four-byte length prefix."""
    return _length_prefixed(b"".join([_encode_key(key) + _encode(value) for key, value in table.items()]))


@functools.lru_cache
def _encode_key(key: str) -> bytes:
    return _length_prefixed(key.encode(), ">B")


def _encode(value: Value) -> bytes:
    if isinstance(value, bytes):
        return b"x" + _length_prefixed(value)
    if isinstance(value, str):
        return b"S" + _length_prefixed(value.encode())
    if isinstance(value, Seconds64):
        return b"T" + struct.pack(">Q", value.at)
    if isinstance(value, int):
        return b"l" + struct.pack(">q", value)
    if isinstance(value, Mapping):
        return b"F" + encode_table(value)
    return b"A" + _length_prefixed(b"".join(_encode(each) for each in value))


def _length_prefixed(data: bytes, width: str = ">I") -> bytes:
    return struct.pack(width, len(data)) + data
