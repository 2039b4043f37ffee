"""Both AMQP codecs agree with pamqp and with each other, on valid, fragmented and corrupted input."""

import dataclasses
import re
from collections.abc import Mapping
from types import ModuleType
from typing import Any

import pamqp.body
import pamqp.commands
import pamqp.frame
import pamqp.header
import pytest
from hypothesis import given
from hypothesis import strategies as st

from fleettrio import _accel, _pure
from tests.unit.accel.implementations import IMPLEMENTATIONS

each_implementation = pytest.mark.parametrize(
    "impl", IMPLEMENTATIONS, ids=lambda module: module.__name__.rpartition("_")[2]
)
Basic = pamqp.commands.Basic
OURS, OTHER = 7, 8


@dataclasses.dataclass(frozen=True, slots=True)
class Message:
    id: int = 12
    exchange: str = "fleet.direct"
    routing_key: str = "4a6f"
    mandatory: bool = True
    persistent: bool = True
    expiration_ms: int = 60_000
    content_type: str = "application/octet-stream"
    headers: Mapping[str, bytes | str] = dataclasses.field(default_factory=dict)
    body: bytes = b"body"


def marshal(channel: int, *frames: Any) -> bytes:
    return b"".join(pamqp.frame.marshal(frame, channel) for frame in frames)


def as_pamqp(channel: int, message: Message, step: int) -> bytes:
    table = {key: value if isinstance(value, str) else bytearray(value) for key, value in message.headers.items()}
    properties = Basic.Properties(
        content_type=message.content_type or None,
        headers=table,  # type: ignore[arg-type]
        delivery_mode=2 if message.persistent else 1,
        expiration=str(message.expiration_ms) if message.expiration_ms > 0 else None,
        message_id=str(message.id),
    )
    body = message.body
    return marshal(
        channel,
        Basic.Publish(0, message.exchange, message.routing_key, message.mandatory),
        pamqp.header.ContentHeader(body_size=len(body), properties=properties),
        *(pamqp.body.ContentBody(body[at : at + step]) for at in range(0, len(body), step)),
    )


def delivery(tag: int, body: bytes = b"body", *, channel: int = OURS, step: int = 4096) -> bytes:
    properties = Basic.Properties(headers={"fleet": bytearray(b"header")}, message_id="m")
    return marshal(
        channel,
        Basic.Deliver("consumer", tag, True, "fleet.direct", "key"),
        pamqp.header.ContentHeader(body_size=len(body), properties=properties),
        *(pamqp.body.ContentBody(body[at : at + step]) for at in range(0, len(body), step)),
    )


def reader(impl: ModuleType, frame_max: int = 0) -> _pure.FrameReader:
    frames: _pure.FrameReader = impl.FrameReader(frame_max)
    frames.take(OURS)
    return frames


# --- writing ------------------------------------------------------------------------------------

messages = st.builds(
    Message,
    id=st.integers(0, 2**63 - 1),
    exchange=st.text("abcXYZ019-_.:", max_size=20),
    routing_key=st.text(max_size=60),
    mandatory=st.booleans(),
    persistent=st.booleans(),
    expiration_ms=st.integers(-1, 2**40),
    content_type=st.sampled_from(["", "application/octet-stream"]),
    headers=st.dictionaries(st.text(max_size=12), st.binary(max_size=300) | st.text(max_size=30), max_size=6),
    body=st.binary(max_size=40),
)


@given(st.integers(1, 2**16 - 1), st.lists(messages, max_size=4), st.sampled_from([0, 4096, 20 + 8]))
def test_encoded_publishes_match_pamqp(channel: int, batch: list[Message], frame_max: int) -> None:
    if frame_max == 28:  # small enough to split bodies; a content header barely fits
        batch = [dataclasses.replace(message, headers={}, content_type="") for message in batch]
    for impl in IMPLEMENTATIONS:
        data, skipped = impl.encode_publishes(channel, frame_max, 8192, batch)
        sent = [message for index, message in enumerate(batch) if index not in skipped]
        assert data == b"".join(as_pamqp(channel, message, (frame_max or 4096) - 8) for message in sent)
        assert (data, skipped) == _pure.encode_publishes(channel, frame_max, 8192, batch)


@each_implementation
@pytest.mark.parametrize(
    ("message", "pattern"),
    [
        (Message(routing_key="k" * 256), "256 .* 255"),
        (Message(exchange="e" * 300), "300 .* 255"),
        (Message(headers={"h" * 300: b""}), "300 .* 255"),
        (Message(headers={"fleet": bytes(8182)}), "8197 .* 8192"),
        (Message(headers={"fleet": bytes(4070)}), "4134"),
        (Message(routing_key="\ud800"), "UTF-8"),
        (Message(headers={"kind": "\ud800"}), "UTF-8"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_unencodable_message_is_skipped_without_affecting_others(
    impl: ModuleType, message: Message, pattern: str
) -> None:
    data, skipped = impl.encode_publishes(3, 4096, 8192, [Message(), message, Message()])
    assert skipped.keys() == {1}
    assert re.search(pattern, skipped[1])
    assert skipped[1] == _pure.encode_publishes(3, 4096, 8192, [message])[1][0]
    assert data == as_pamqp(3, Message(), 4088) * 2


@each_implementation
def test_table_of_maximum_size_is_encoded(impl: ModuleType) -> None:
    message = Message(headers={"fleet": bytes(8177)})
    data, skipped = impl.encode_publishes(3, 0, 8192, [message])
    assert (data, skipped) == (as_pamqp(3, message, 4088), {})
    assert impl.table_size(message.headers) == 8192


def test_encoded_acks_and_rejects_match_pamqp() -> None:
    for tag in (1, 2**32, 2**63 - 1):
        for flag in (True, False):
            assert _accel.encode_ack(OURS, tag, flag) == marshal(OURS, Basic.Ack(tag, flag))
            assert _accel.encode_reject(OURS, tag, flag) == marshal(OURS, Basic.Reject(tag, flag))


# --- reading ------------------------------------------------------------------------------------

RETURN = marshal(
    OURS,
    Basic.Return(312, "NO_ROUTE", "fleet.direct", "key"),
    pamqp.header.ContentHeader(body_size=4, properties=Basic.Properties(message_id="12")),
    pamqp.body.ContentBody(b"body"),
)
HEARTBEAT = b"\x08\0\0\0\0\0\0\xce"
STREAM = b"".join(
    (
        delivery(1),
        HEARTBEAT,
        delivery(2, b""),
        marshal(OURS, Basic.Ack(5, True), Basic.Nack(6, False)),
        RETURN,
        delivery(9, channel=OTHER),
        delivery(3, bytes(range(200)), step=60),
        marshal(OURS, Basic.Cancel("consumer")),
    )
)
HEADERS = _pure.RawHeaders(fleet=b"header")
EXPECTED: list[object] = [
    _pure.Delivered(OURS, "consumer", 1, True, "fleet.direct", "key", HEADERS, b"body"),
    HEARTBEAT,
    _pure.Delivered(OURS, "consumer", 2, True, "fleet.direct", "key", HEADERS, b""),
    _pure.Confirm(OURS, 5, True, False),
    _pure.Confirm(OURS, 6, False, True),
    _pure.Returned(OURS, 312, "NO_ROUTE", "fleet.direct", "key", "12"),
    marshal(OTHER, Basic.Deliver("consumer", 9, True, "fleet.direct", "key")),
    None,
    marshal(OTHER, pamqp.body.ContentBody(b"body")),
    _pure.Delivered(OURS, "consumer", 3, True, "fleet.direct", "key", HEADERS, bytes(range(200))),
    marshal(OURS, Basic.Cancel("consumer")),
]


def assert_expected(found: list[_accel.Incoming]) -> None:
    assert len(found) == len(EXPECTED)
    assert all(expected is None or expected == item for expected, item in zip(EXPECTED, found, strict=True))


@each_implementation
def test_input_may_be_split_at_any_byte(impl: ModuleType) -> None:
    assert_expected(reader(impl, 4096).feed(STREAM))
    for cut in range(len(STREAM)):
        frames = reader(impl, 4096)
        assert_expected([*frames.feed(STREAM[:cut]), *frames.feed(STREAM[cut:])])


@each_implementation
def test_one_byte_at_a_time(impl: ModuleType) -> None:
    frames = reader(impl)
    assert_expected([item for byte in STREAM for item in frames.feed(bytes([byte]))])


@each_implementation
def test_contents_of_two_channels_may_be_interleaved(impl: ModuleType) -> None:
    def parts(channel: int) -> list[bytes]:
        frames, data = [], delivery(channel, bytes(100), channel=channel, step=40)
        while data:
            end = int.from_bytes(data[3:7], "big") + 8
            frames.append(data[:end])
            data = data[end:]
        return frames

    frames = reader(impl)
    frames.take(OTHER)
    mixed = [part for pair in zip(parts(OURS), parts(OTHER), strict=True) for part in pair]
    mixed.insert(3, HEARTBEAT)
    heartbeat, *found = frames.feed(b"".join(mixed))
    assert heartbeat == HEARTBEAT
    assert [(item.delivery_tag, item.body) for item in found if isinstance(item, _pure.Delivered)] == [
        (OURS, bytes(100)),
        (OTHER, bytes(100)),
    ]


@each_implementation
def test_channel_close_discards_a_partial_message(impl: ModuleType) -> None:
    frames = reader(impl)
    close = marshal(OURS, pamqp.commands.Channel.Close(404, "gone", 0, 0))
    assert frames.feed(delivery(1)[:-12] + close + delivery(2)) == [close, EXPECTED[0].__class__(*_fields(2))]


def _fields(tag: int) -> tuple[object, ...]:
    return OURS, "consumer", tag, True, "fleet.direct", "key", HEADERS, b"body"


@each_implementation
def test_unregistered_channel_yields_raw_frames(impl: ModuleType) -> None:
    frames = reader(impl)
    data = delivery(1)
    assert frames.feed(data[:-12]) == []
    frames.leave(OURS)
    frames.leave(OURS)
    assert frames.feed(data[-12:]) == [data[-12:]]


@each_implementation
@pytest.mark.parametrize(
    ("data", "pattern"),
    [
        (b"\x01\0\7\0\0\0\0\0", "0xCE"),
        (b"\x01\0\7\xff\xff\xff\xff", "4294967303 .* 4096"),
        (marshal(OURS, Basic.Deliver("c", 1, False, "e", "k"), Basic.Ack(1)), "^content: .*type 1"),
        (delivery(1)[: -12 - 8] + b"\0\0\0\0" + delivery(1)[-12:], None),
        (b"\x01\0\7\0\0\0\4\0\x3c\0\x3c\xce", "^method:.* 1 .* 0"),
        (b"\x01\0\7\0\0\0\5\0\x3c\0\x50\0\xce", "^method:.* 8 .* 1"),
        (delivery(1).replace(b"\0\0\0\0\0\0\0\4", b"\0\0\0\0\0\0\0\3"), "^content:.* 4 .* 3"),
    ],
)
def test_protocol_violation_stops_the_reader_permanently(impl: ModuleType, data: bytes, pattern: str | None) -> None:
    frames = reader(impl, 4096)
    found = frames.feed(HEARTBEAT + data)
    if pattern is not None:
        assert found[0] == HEARTBEAT
        assert isinstance(found[-1], _pure.Broken)
        assert re.search(pattern, found[-1].reason)
        assert found == reader(_pure, 4096).feed(HEARTBEAT + data)
        assert frames.feed(STREAM) == []


@each_implementation
def test_invalid_publisher_data_still_yields_a_delivery(impl: ModuleType) -> None:
    data = delivery(1).replace(b"\3key", b"\3k\xffy")
    [item] = reader(impl).feed(data)
    assert isinstance(item, _pure.Delivered)
    assert item.routing_key == "k\\xffy"
    [item] = reader(impl).feed(delivery(1).replace(b"\5fleet", b"\x7ffleet"))
    assert isinstance(item, _pure.Delivered)
    assert item.headers.problem.startswith("header table: ")


pieces = st.lists(
    st.sampled_from([delivery(1), RETURN, HEARTBEAT, delivery(9, channel=OTHER), marshal(OURS, Basic.Ack(5, True))])
    | st.binary(max_size=30),
    max_size=8,
)


@given(pieces, st.lists(st.tuples(st.integers(0, 2000), st.integers(0, 255)), max_size=4), st.integers(1, 400))
def test_readers_agree_on_arbitrary_input_and_never_raise(
    parts: list[bytes], corruptions: list[tuple[int, int]], cut: int
) -> None:
    data = bytearray(b"".join(parts))
    for at, byte in corruptions:
        if at < len(data):
            data[at] = byte
    expected = [reader(_pure, 4096).feed(bytes(data))]
    for impl in IMPLEMENTATIONS:
        assert reader(impl, 4096).feed(bytes(data)) == expected[0]
        frames = reader(impl, 4096)
        assert [
            item for at in range(0, len(data), cut) for item in frames.feed(bytes(data[at : at + cut]))
        ] == expected[0]


@given(st.binary(max_size=200), st.integers(0, 2**64 - 1), st.integers(0, 2**16 - 1))
def test_parsers_agree_on_arbitrary_content_headers(data: bytes, size: int, flags: int) -> None:
    payload = b"\0\x3c\0\0" + size.to_bytes(8, "big") + flags.to_bytes(2, "big") + data
    expected = _pure.read_content_header(payload)
    for impl in IMPLEMENTATIONS:
        got = impl.read_content_header(payload)
        assert (got, got.headers.x_death) == (expected, expected.headers.x_death)
        table = impl.read_header_table(data)
        assert (table, table.x_death) == (_pure.read_header_table(data), _pure.read_header_table(data).x_death)


@each_implementation
def test_set_frame_max_applies_to_later_frames(impl: ModuleType) -> None:
    frames, large = reader(impl), delivery(1, bytes(5000), step=5000)
    assert isinstance(frames.feed(large)[-1], _pure.Delivered)
    frames.set_frame_max(4096)
    assert isinstance(frames.feed(large)[-1], _pure.Broken)
