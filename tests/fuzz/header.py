"""Fuzz the signed header: both implementations decode any input alike, and accepted input re-encodes unchanged."""

from tests.fuzz.harness import compare, fast, fuzz, pure

# isort: split
from fleettrio.wire import envelope as wire
from fleettrio.wire.envelope import Envelope, Kind
from tests.support.envelopes import BETA, WORKER, envelope, presence, reply_id

PURE_LAYOUT, FAST_LAYOUT = (
    module.Layout(
        Envelope, wire.VERSION, wire._FIELDS, wire._REQUIRED, {kind: wire._rule(kind) for kind in Kind}, wire._rule("")
    )
    for module in (pure, fast)
)


VALID = pure.decode_header(PURE_LAYOUT.write(envelope()))
NAMES = ("v", "later", *(field.name for field in wire._FIELDS))


def with_field(data):
    """Build a header in which one field, chosen by the first byte, is the CBOR item that the other bytes describe.

    Changing the size of a value takes two matching edits, which random changes to a whole header rarely make.
    The second byte is the item's initial byte. A string's length is filled in, in the width that this byte selects.
    """
    name, initial, content = NAMES[data[0] % len(NAMES)], data[1], data[2:257]
    width = 1 << (initial & 3) if 24 <= initial & 31 <= 27 else 0
    if initial >> 5 not in (2, 3):
        item = bytes([initial]) + content[:width].rjust(width, b"\0")
    elif width:
        item = bytes([initial]) + len(content).to_bytes(width, "big") + content
    else:
        item = bytes([initial & 0xE0 | len(content[:23])]) + content[:23]
    return pure.encode_header(VALID | {name: b"item"}).replace(b"\x44item", item)


def check(data):
    check_header(with_field(data) if len(data) >= 2 and data[0] < 0x80 else data)  # a header starts at 0xA0


def check_header(data):
    fields = compare(pure.decode_header, fast.decode_header, data)
    if isinstance(fields, dict):
        assert fast.encode_header(fields) == data
    record = compare(PURE_LAYOUT.read, FAST_LAYOUT.read, data)
    if isinstance(record, Envelope):
        assert FAST_LAYOUT.write(record) == data


def seeds():
    for index, name in enumerate(NAMES):
        value = VALID.get(name, 24)
        item = b"\x78" + value.encode() if isinstance(value, str) else pure.encode_header({"": value})[2:]
        yield bytes([index]) + item
    yield pure.encode_header({})
    yield pure.encode_header({"a": -1, "b": 2**64 - 1, "c": -(2**64), "é": "ö" * 40, "x" * 23: True})
    yield pure.encode_header({"a": bytes(pure.MAX_HEADER - 6)})
    yield PURE_LAYOUT.write(presence("roster.alpha._gateway"))
    yield PURE_LAYOUT.write(envelope(extra={"later": 1}))
    yield PURE_LAYOUT.write(envelope(when="now", on_stale="drop", priority=9, intent="warning", wants_reply=True))
    yield PURE_LAYOUT.write(envelope(auto=False, causal=b"\xa0", claim="beta:build", supersedes=reply_id()))
    yield PURE_LAYOUT.write(envelope(opens=1, blind=bytes(16)))
    yield PURE_LAYOUT.write(envelope(opens=1, sealed=bytes(32)))
    for kind in (*Kind, "LATER"):
        for to in (WORKER, BETA, "broadcast.all", "lead.prod", f"roster.beta.{WORKER}"):
            fields = VALID | {"kind": str(kind), "to": to}  # invalid combinations too, which `write` would refuse
            yield pure.encode_header(fields)
            yield pure.encode_header(fields | {"re": reply_id(), "turnId": "t", "spawnId": WORKER})
            yield pure.encode_header(fields | {"re": reply_id(), "turnId": "t", "opens": 1, "sealed": bytes(32)})


if __name__ == "__main__":
    fuzz(check, seeds())
