"""Fuzz the AMQP frame reader: both implementations return the same items, wherever the stream is split.

An input is a 12-byte `PLAN` followed by the stream. The plan has the frame size limit, the number of the chunk before
which channel 1 is registered again (0 for never), and chunk sizes that repeat (0 for all the rest).
"""

import itertools
import struct

import pamqp.frame
from pamqp import commands, encode
from pamqp.commands import Basic
from pamqp.header import ContentHeader

from tests.fuzz.harness import compare, fast, fuzz, pure

# isort: split
from fleettrio.daemon.broker.port import RawPublish
from fleettrio.wire.envelope import encode_envelope
from tests.support.envelopes import envelope

PLAN = struct.Struct(">HB9s")


def reader(module, frame_max):
    frames = module.FrameReader(frame_max)
    frames.take(1)
    frames.take(2)
    return frames


def chunks(stream, sizes):
    at = 0
    for size in itertools.cycle(sizes):
        if at >= len(stream):
            return
        yield stream[at : (at := at + (size or len(stream)))]


def check(data):
    frame_max, reset_at, sizes = PLAN.unpack_from(data.ljust(PLAN.size, b"\0"))
    stream = data[PLAN.size :]
    whole = compare(reader(pure, frame_max).feed, reader(fast, frame_max).feed, stream, ())

    readers, items = (reader(pure, frame_max), reader(fast, frame_max)), []
    for number, chunk in enumerate(chunks(stream, sizes), 1):
        if number == reset_at:
            for each in readers:
                each.leave(1)
                each.take(1)
        items += compare(readers[0].feed, readers[1].feed, chunk, ())
    assert reset_at or items == whole, "the result depends on where the stream is split"

    # AddressSanitizer cannot see a read past a content header or table that is followed by another frame.
    for table in (stream, len(stream).to_bytes(4, "big") + stream):
        compare(pure.read_header_table, fast.read_header_table, table, ())
    for frame in fast.FrameReader(0).feed(stream):
        if isinstance(frame, bytes) and frame[0] == 2:
            compare(pure.read_content_header, fast.read_content_header, frame[7:-1], ValueError)


def content(channel, frame_max, headers, body):
    """Encode a publish and drop its method frame. The broker delivers the other frames unchanged."""
    message = RawPublish(
        id=7,
        exchange="fleet.direct",
        routing_key="key",
        mandatory=True,
        persistent=True,
        expiration_ms=1000,
        content_type="text/plain",
        headers=headers,
        body=body,
    )
    encoded, skipped = pure.encode_publishes(channel, frame_max, 4096, [message])
    assert not skipped
    return b"".join(pure.FrameReader(0).feed(encoded)[1:])


def streams():
    marshal = pamqp.frame.marshal  # for the frames that only a broker sends
    ours = {"fleet": encode_envelope(envelope()), "sig": bytes(64), "proof": b"p", "hop": b"h", "fleet-id": "prod"}
    foreign = {"dead": "expired", "CC": ["a"], "x-death": [{"count": 1}], "t": True, "f": 0.5, "l": 2**40, "v": None}
    deliver = marshal(Basic.Deliver("consumer", 1, True, "fleet.direct", "key"), 1)
    properties = Basic.Properties(headers=foreign, priority=1, correlation_id="c", reply_to="r", app_id="a")
    yield deliver + content(1, 0, ours, b"body")
    yield (deliver + content(1, 64, {}, bytes(130))) * 2
    yield deliver + marshal(ContentHeader(body_size=0, properties=properties), 1)
    yield deliver + pure.encode_ack(2, 1, False) + content(1, 0, {"sig": b"s"}, b"interleaved")
    yield deliver + marshal(commands.Channel.Close(404, "gone", 60, 40), 1)
    yield marshal(Basic.Return(312, "NO_ROUTE", "fleet.direct", "key"), 2) + content(2, 0, {}, b"returned")
    yield (
        pure.encode_ack(1, 5, True) + marshal(Basic.Nack(6), 2) + pure.encode_ack(3, 1, False) + b"\x08\0\0\0\0\0\0\xce"
    )
    yield encode.field_table(foreign | {"fleet": bytearray(b"header"), "fleet-id": "prod"})[4:]


def seeds():
    for stream in streams():
        yield PLAN.pack(0, 0, b"") + stream
        yield PLAN.pack(4096, 0, bytes((1, 6, 40, 200, 3, 90, 8, 255, 17))) + stream


if __name__ == "__main__":
    fuzz(check, seeds())
