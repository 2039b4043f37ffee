"""Parse the `x-death` header, in which the broker records each time it dead-letters a message.

The header is only a hint, because any publisher can set it. Only the latest entry of a message consumed from
`fleet.dlq` is certain to come from the broker. Parsing is bounded, never raises and skips invalid entries.
"""

import msgspec

from fleettrio._pure.tables import DecodeError, take_counted, take_value
from fleettrio.ids import WallMs

__all__ = ("MAX_DEATHS", "Death", "read_deaths")

MAX_DEATHS = 16
"""Maximum number of entries to read. The latest entry comes first."""
_NAME_LIMIT, _NUMBER_LIMIT = 255, 2**53
_TABLE, _INTEGERS, _TIMESTAMP = ord("F"), frozenset(b"bBsuIilL"), ord("T")
_TEXTS = frozenset(b"Sx")


class Death(msgspec.Struct, frozen=True):
    """An `x-death` entry: how often a message was dead-lettered from one queue for one reason.

    `at` is the time of the first occurrence on the broker's clock, or 0 if absent.
    """

    reason: str
    """`rejected`, `expired`, `maxlen` or `delivery_limit`."""
    queue: str
    exchange: str
    """The exchange that the message was published to before it was dead-lettered."""
    count: int
    at: WallMs


def read_deaths(array: bytes) -> tuple[Death, ...]:
    """Parse the value of `x-death`, an AMQP array of tables. Never raises."""
    found: list[Death] = []
    at = 0
    try:
        while at < len(array) and len(found) < MAX_DEATHS:
            kind, value, at = take_value(array, at)
            if kind == _TABLE and (death := _read(value)) is not None:
                found.append(death)
    except DecodeError:
        pass
    return tuple(found)


def _read(table: bytes) -> Death | None:
    texts: dict[bytes, str] = {}
    count, timestamp, at = 0, 0, 0
    try:
        while at < len(table):
            key, at = take_counted(table, at, 1)
            kind, value, at = take_value(table, at)
            if kind in _TEXTS:
                texts.setdefault(key, value[:_NAME_LIMIT].decode("utf-8", "replace"))
            elif key == b"count" and kind in _INTEGERS:
                count = min(int.from_bytes(value, "big"), _NUMBER_LIMIT)
            elif key == b"time" and kind == _TIMESTAMP:
                timestamp = min(int.from_bytes(value, "big") * 1000, _NUMBER_LIMIT)
    except DecodeError:
        return None
    if b"reason" not in texts or b"queue" not in texts:
        return None
    reason = "maxlen" if texts[b"reason"] == "maxlenbytes" else texts[b"reason"]  # LavinMQ names the limit
    return Death(reason, texts[b"queue"], texts.get(b"exchange", ""), count, WallMs(timestamp))
