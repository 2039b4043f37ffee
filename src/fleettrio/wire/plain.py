"""Plain canonical CBOR, the nested encoding of gateway message bodies and the fleet file.

Only maps with text keys, lists, integers, text, bytes and booleans are allowed. cbor2's decoder is lenient and supports
tags, and shared references alone let 256 KiB expand without limit, so tags never reach it.

`fleettrio._accel.is_plain` recognises valid input in one pass. Other input goes through slower checks that identify the
error, the last of which is that the decoded value encodes to the same bytes.
"""

from typing import Any

import cbor2

from fleettrio._accel import is_plain
from fleettrio.errors import MalformedEnvelope

__all__ = ("dump_ordered", "dump_plain", "load_plain")

_BYTES, _TEXT, _TAG, _SIMPLE = 2, 3, 6, 7
_BOOLS = (0xF4, 0xF5)


def dump_plain(value: Any) -> bytes:
    """Encode `value` as canonical CBOR."""
    return cbor2.dumps(value, canonical=True)


def dump_ordered(value: dict[str, Any], *, what: str, limit: int) -> bytes:
    """Encode a value whose maps are already in canonical order, four times as fast as `dump_plain`.

    Raises `MalformedEnvelope` if the result exceeds `limit` bytes.
    """
    data = cbor2.dumps(value)
    if len(data) > limit:
        raise MalformedEnvelope(f"{what}: {len(data)} bytes, the limit is {limit}")
    return data


def load_plain(data: bytes, *, what: str, limit: int, depth: int) -> dict[str, Any]:
    """Decode a map of at most `limit` bytes, nested at most `depth` levels. The size is checked before decoding.

    Raises `MalformedEnvelope` with a message that starts with `what`.
    """
    if len(data) > limit:
        raise MalformedEnvelope(f"{what}: {len(data)} bytes, the limit is {limit}")
    is_valid = is_plain(data, depth)
    if not is_valid:
        _reject_unsupported_items(data, what)
    try:
        value = cbor2.loads(
            data,
            max_depth=depth,
            allow_indefinite=False,
            allow_duplicate_keys=False,
            strict_hashable_types=True,
        )
    except cbor2.CBORDecodeError as error:
        raise MalformedEnvelope(f"{what}: invalid CBOR: {error}") from None
    if type(value) is not dict:
        raise MalformedEnvelope(f"{what}: not a map")
    if not is_valid:
        _check_maps(value, what)
        if cbor2.dumps(value) != data:
            raise MalformedEnvelope(f"{what}: not canonical CBOR")
    return value


def _head_sizes() -> tuple[int, ...]:
    """Tabulate the distance from an item's head to the next, by first byte. 0 means the item needs inspection."""
    sizes = []
    for first in range(256):
        major, number = first >> 5, first & 0x1F
        if major == _TAG or number > 27 or (major == _SIMPLE and first not in _BOOLS):
            sizes.append(0)
        elif number < 24:
            sizes.append(1 + (number if major in (_BYTES, _TEXT) else 0))
        else:
            sizes.append(0 if major in (_BYTES, _TEXT) else 1 + (1 << number - 24))
    return tuple(sizes)


_SIZES = _head_sizes()


def _reject_unsupported_items(data: bytes, what: str) -> None:
    """Reject tags, floats, nulls and indefinite lengths, scanning item heads without recursion."""
    at, end, sizes = 0, len(data), _SIZES
    while at < end:
        first = data[at]
        if step := sizes[first]:
            at += step
            continue
        major, number = first >> 5, first & 0x1F
        if major == _TAG or (major == _SIMPLE and first not in _BOOLS):
            raise MalformedEnvelope(f"{what}: contains a type other than maps, lists, int, text, bytes and bool")
        if number > 27:
            raise MalformedEnvelope(f"{what}: contains an indefinite or reserved length")
        width = 1 << number - 24
        at += 1 + width + int.from_bytes(data[at + 1 : at + 1 + width], "big")


def _check_maps(value: object, what: str) -> None:
    """Check that all map keys are text and in canonical order. The decoder has already limited the depth."""
    if type(value) is dict:
        previous = (-1, b"")
        for key, item in value.items():
            if type(key) is not str:
                raise MalformedEnvelope(f"{what}: a key is not text")
            raw = key.encode()
            order = (len(raw), raw)
            if order < previous:
                raise MalformedEnvelope(f"{what}: not canonical CBOR")
            previous = order
            if type(item) in _CONTAINERS:
                _check_maps(item, what)
    elif type(value) is list:
        for item in value:
            if type(item) in _CONTAINERS:
                _check_maps(item, what)


_CONTAINERS = frozenset({dict, list})
