"""The fast path without a socket. pamqp encodes the frames that a broker would send."""

import itertools
import sys
from collections.abc import Sequence
from types import FrameType

import msgspec
import pamqp.frame
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from pamqp import commands
from pamqp.body import ContentBody
from pamqp.commands import Basic
from pamqp.header import ContentHeader
from pamqp.heartbeat import Heartbeat

from fleettrio.daemon.broker.fast_path import Consumer, FastPath, Publisher
from fleettrio.daemon.broker.port import PublishResult, PublishStatus, RawDelivery, RawPublish
from fleettrio.ids import Tag
from fleettrio.wire.headers import MAX_TABLE
from tests.integration.broker.amqp.inbox import message

PUBLISHING, CONSUMING, OTHER = 1, 2, 3
FRAME_MAX = 4096
CONFIRMED, UNROUTABLE, NACKED, UNKNOWN = (
    PublishStatus.CONFIRMED,
    PublishStatus.UNROUTABLE,
    PublishStatus.NACKED,
    PublishStatus.UNKNOWN,
)


class Rig:
    """A `FastPath` with one publishing and one consuming channel, and a record of all its output."""

    def __init__(self) -> None:
        self.written: list[bytes] = []
        self.flush_requests = self._seen = 0
        self.protocol_errors: list[str] = []
        self.results: list[list[PublishResult]] = []
        self.deliveries: list[list[RawDelivery]] = []
        self.fast_path = FastPath(self.written.append, self.schedule_flush, self.protocol_errors.append)
        self.fast_path.set_frame_max(FRAME_MAX)
        self.publisher: Publisher = self.fast_path.publisher(PUBLISHING, self.results.append)
        self.consumer: Consumer = self.fast_path.consumer(CONSUMING, 7, 40)
        self.consumer.start("inbox", self.deliveries.append)

    def schedule_flush(self) -> None:
        self.flush_requests += 1

    def receive(self, *frames: bytes) -> bytes:
        return self.fast_path.receive_data(b"".join(frames))

    def publish(self, count: int = 1) -> list[RawPublish]:
        messages = [message() for _ in range(count)]
        self.publisher.publish(messages)
        return messages

    def deliver(self, *tags: int) -> None:
        self.receive(*(delivered(tag) for tag in tags))

    def statuses(self) -> dict[int, PublishStatus]:
        """Return the status of each publish by id, asserting that none was reported twice."""
        results = [result for batch in self.results for result in batch]
        assert len({result.id for result in results}) == len(results)
        return {result.id: result.status for result in results}

    def settled(self) -> list[tuple[str, int, bool]]:
        """Flush, and return the acks and rejects written on the consuming channel since the last call."""
        before = len(self.written)
        self.fast_path.flush()
        assert len(self.written) - before <= 1, "a flush makes at most one write"
        new, self._seen = self.written[self._seen :], len(self.written)
        writes = [data for data in new if int.from_bytes(data[1:3]) == CONSUMING]
        return [settlement(frame) for frame in frames_of(b"".join(writes))]


def marshal(frame: object, channel: int) -> bytes:
    return pamqp.frame.marshal(frame, channel)  # type: ignore[arg-type]


def ack(tag: int, *, multiple: bool = False) -> bytes:
    return marshal(Basic.Ack(tag, multiple), PUBLISHING)


def nack(tag: int, *, multiple: bool = False) -> bytes:
    return marshal(Basic.Nack(tag, multiple), PUBLISHING)


def content(channel: int, body: bytes, message_id: str = "", step: int = FRAME_MAX) -> bytes:
    properties = Basic.Properties(headers={"fleet": bytearray(b"header")}, message_id=message_id or None)
    bodies = [marshal(ContentBody(body[at : at + step]), channel) for at in range(0, len(body), step)]
    return marshal(ContentHeader(0, len(body), properties), channel) + b"".join(bodies)


def returned(publish_id: int) -> bytes:
    return marshal(Basic.Return(312, "NO_ROUTE", "msg", "key"), PUBLISHING) + content(
        PUBLISHING, b"hello", f"{publish_id}"
    )


def delivered(tag: int, body: bytes = b"hello", step: int = FRAME_MAX) -> bytes:
    return marshal(Basic.Deliver("tag", tag, False, "msg", "key"), CONSUMING) + content(CONSUMING, body, step=step)


def frames_of(data: bytes) -> list[bytes]:
    frames = []
    while data:
        size = 8 + int.from_bytes(data[3:7], "big")
        frames.append(data[:size])
        data = data[size:]
    return frames


def settlement(frame: bytes) -> tuple[str, int, bool]:
    _, channel, method = pamqp.frame.unmarshal(frame)
    assert channel == CONSUMING
    if isinstance(method, Basic.Ack):
        return "ack", method.delivery_tag or 0, bool(method.multiple)
    assert isinstance(method, Basic.Reject)
    return "reject", method.delivery_tag or 0, bool(method.requeue)


# Publishing -------------------------------------------------------------------------------------


def test_batch_is_published_in_one_write() -> None:
    rig = Rig()
    rig.publish(20)
    (write,) = rig.written
    frames = frames_of(write)
    assert [frame[0] for frame in frames] == [1, 2, 3] * 20
    assert {int.from_bytes(frame[1:3], "big") for frame in frames} == {PUBLISHING}


def test_one_read_yields_one_batch_of_results_in_broker_order() -> None:
    rig = Rig()
    first, second, third, fourth = (each.id for each in rig.publish(4))
    assert rig.receive(ack(2), nack(1), returned(fourth), ack(4), ack(3)) == b""
    assert [[(each.id, each.status) for each in batch] for batch in rig.results] == [
        [(second, CONFIRMED), (first, NACKED), (fourth, UNROUTABLE), (third, CONFIRMED)]
    ]


@pytest.mark.parametrize("tag", [3, 0, 2**63 - 1])
def test_multiple_confirm_covers_all_pending_publishes_even_with_zero_or_excessive_tag(tag: int) -> None:
    rig = Rig()
    sent = rig.publish(3)
    rig.receive(ack(tag, multiple=True))
    assert rig.statuses() == dict.fromkeys((each.id for each in sent), CONFIRMED)
    later = rig.publish(2)
    rig.receive(nack(5, multiple=True))
    assert [rig.statuses()[each.id] for each in later] == [NACKED, NACKED]


def test_confirms_look_up_each_tag_at_most_twice() -> None:
    rig = Rig()
    sent = rig.publish(300)
    odd, many = [ack(tag) for tag in range(1, 300, 2)], [ack(tag, multiple=True) for tag in range(1, 301)]
    lookups = 0

    def count(_frame: FrameType, event: str, called: object) -> None:
        nonlocal lookups
        lookups += event == "c_call" and getattr(called, "__name__", "") == "pop"

    sys.setprofile(count)
    try:
        rig.receive(*odd, *many)
    finally:
        sys.setprofile(None)
    assert len(rig.statuses()) == len(sent)
    assert 300 <= lookups <= 2 * 300


def test_late_or_unknown_return_is_ignored() -> None:
    rig = Rig()
    (sent,) = rig.publish()
    rig.receive(ack(1), returned(sent.id), returned(sent.id + 1), ack(1), nack(1), ack(17))
    rig.receive(marshal(Basic.Return(312, "NO_ROUTE", "msg", "key"), PUBLISHING) + content(PUBLISHING, b"", "\u00b2"))
    assert rig.statuses() == {sent.id: CONFIRMED}


def test_pending_and_later_publishes_are_unknown_after_the_channel_closes() -> None:
    rig = Rig()
    first, second = rig.publish(2)
    rest = rig.receive(ack(1), marshal(commands.Channel.Close(404, "no exchange", 60, 40), PUBLISHING))
    assert len(frames_of(rest)) == 1, "Channel.Close is forwarded to aiormq"
    unwritten = rig.publish(2)
    assert len(rig.written) == 1
    rig.publisher.abandon_pending("no exchange")
    late = rig.publish()
    rig.publisher.abandon_pending("no exchange")
    assert rig.statuses() == {first.id: CONFIRMED} | dict.fromkeys(
        (each.id for each in (second, *unwritten, *late)), UNKNOWN
    )


def test_pause_holds_back_publishes_but_not_acks() -> None:
    rig = Rig()
    rig.deliver(1)
    rig.fast_path.pause_publishing("alarm")
    rig.fast_path.pause_publishing("socket")
    sent = rig.publish(2)
    rig.fast_path.resume_publishing("alarm")
    assert rig.written == []
    rig.consumer.ack(1)
    assert rig.settled() == [("ack", 1, False)]
    rig.fast_path.resume_publishing("socket")
    assert len(rig.written) == 2
    rig.receive(ack(2, multiple=True))
    assert rig.statuses() == dict.fromkeys((each.id for each in sent), CONFIRMED)


def test_messages_stay_unencoded_while_the_socket_is_full() -> None:
    rig = Rig()
    writes: list[bytes] = []

    def write(data: bytes) -> None:
        writes.append(data)
        rig.fast_path.pause_publishing("socket")

    rig.fast_path.write = write
    rig.publisher.publish([message(b"x" * 100_000) for _ in range(7)])
    assert len(writes) == 1
    assert len(writes[0]) < 400_000
    rig.fast_path.resume_publishing("socket")
    rig.fast_path.resume_publishing("socket")
    assert len(writes) == 3
    assert sum(frame[0] == 1 for frame in frames_of(b"".join(writes))) == 7


def test_unencodable_message_is_nacked_without_affecting_others() -> None:
    rig = Rig()
    large, good = message(headers={"fleet": b"x" * 9000}), message()
    rig.publisher.publish([large, good])
    assert rig.statuses() == {large.id: NACKED}
    assert str(MAX_TABLE) in rig.results[0][0].detail
    rig.receive(ack(1))
    assert rig.statuses()[good.id] is CONFIRMED


@given(st.data())
@settings(max_examples=150, deadline=None)
def test_each_publish_gets_exactly_the_result_that_the_broker_sent(data: st.DataObject) -> None:
    """Interleave publishes, returns, and single and multiple confirms in any order."""
    rig = Rig()
    ids: dict[int, int] = {}
    open_tags: list[int] = []
    expected: dict[int, PublishStatus] = {}
    for _ in range(data.draw(st.integers(1, 12))):
        for sent in rig.publish(data.draw(st.integers(0, 4))):
            ids[len(ids) + 1] = sent.id
            open_tags.append(len(ids))
        if not open_tags:
            continue
        tag, is_good = data.draw(st.sampled_from(open_tags)), data.draw(st.booleans())
        multiple = data.draw(st.booleans())
        decided = [each for each in open_tags if each <= tag] if multiple else [tag]
        lost = data.draw(st.lists(st.sampled_from(decided), unique=True))
        for each in decided:
            expected[ids[each]] = UNROUTABLE if each in lost else CONFIRMED if is_good else NACKED
        rig.receive(
            *(returned(ids[each]) for each in lost),
            ack(tag, multiple=multiple) if is_good else nack(tag, multiple=multiple),
        )
        open_tags = [each for each in open_tags if each not in decided]
    assert rig.statuses() == expected
    rig.publisher.abandon_pending("over")
    assert rig.statuses() == expected | {ids[each]: UNKNOWN for each in open_tags}


# Consuming --------------------------------------------------------------------------------------


def test_one_read_yields_one_batch_of_deliveries() -> None:
    rig = Rig()
    body = bytes(range(256)) * 40
    rig.receive(delivered(1, body, step=FRAME_MAX - 8), delivered(2, b""))
    ((first, second),) = rig.deliveries
    assert (first.tag, first.queue, first.exchange, first.routing_key) == (Tag(7, 40, 1), "inbox", "msg", "key")
    assert (first.redelivered, first.headers.fleet, first.body) == (False, b"header", body)
    assert (second.tag.delivery, second.body) == (2, b"")


def test_acks_below_the_lowest_unacked_tag_become_one_frame() -> None:
    rig = Rig()
    rig.deliver(1, 2, 3, 4, 5)
    for tag in (2, 1, 3, 5):
        rig.consumer.ack(tag)
    assert rig.flush_requests == 1, "only the first ack schedules a flush"
    assert rig.settled() == [("ack", 3, True), ("ack", 5, False)]
    rig.consumer.ack(4)
    assert rig.settled() == [("ack", 4, False)]
    assert rig.settled() == []
    assert rig.flush_requests == 2


def test_delivery_that_came_alone_is_acknowledged_at_once():
    rig = Rig()
    for tag in (1, 2):
        rig.deliver(tag)
        rig.consumer.ack(tag)
        assert (len(rig.written), rig.flush_requests) == (tag, 0)
    assert rig.settled() == [("ack", 1, False), ("ack", 2, False)]


def test_rejects_are_written_before_a_multiple_ack() -> None:
    rig = Rig()
    rig.deliver(1, 2, 3)
    rig.consumer.ack(1)
    rig.consumer.ack(3)
    rig.consumer.reject(2, requeue=True)
    assert rig.settled() == [("reject", 2, True), ("ack", 3, True)]


def test_duplicate_ack_is_passed_to_the_broker() -> None:
    rig = Rig()
    rig.deliver(1, 2)
    rig.consumer.ack(1)
    rig.consumer.ack(2)
    rig.consumer.ack(1)
    assert rig.settled() == [("ack", 2, True), ("ack", 1, False)]


@pytest.mark.parametrize(
    "end", [commands.Channel.Close(406, "PRECONDITION_FAILED", 60, 80), commands.Channel.CloseOk()]
)
def test_closed_channel_gets_no_writes_and_its_number_can_be_reused(
    end: commands.Channel.Close,
) -> None:
    rig = Rig()
    rig.deliver(1, 2)
    rig.consumer.ack(1)
    assert rig.receive(marshal(end, CONSUMING)) == marshal(end, CONSUMING)
    rig.consumer.ack(2)
    rig.consumer.reject(2, requeue=False)
    assert rig.settled() == []
    assert rig.receive(delivered(1)) == delivered(1), "frames of an unregistered channel are forwarded"
    successor = rig.fast_path.consumer(CONSUMING, 7, 41)
    successor.start("other", rig.deliveries.append)
    rig.deliver(1)
    assert (rig.deliveries[-1][0].tag, rig.deliveries[-1][0].queue) == (Tag(7, 41, 1), "other")
    successor.ack(1)
    assert rig.settled() == [("ack", 1, False)]


def test_stopped_channel_still_receives_but_writes_no_acks() -> None:
    rig = Rig()
    rig.deliver(1, 2)
    rig.consumer.ack(1)
    assert rig.settled() == [("ack", 1, False)]
    rig.fast_path.stop(CONSUMING)
    rig.deliver(3)
    rig.consumer.ack(2)
    assert rig.settled() == []
    assert [each.tag.delivery for batch in rig.deliveries for each in batch] == [1, 2, 3]


@given(st.data())
@settings(max_examples=150, deadline=None)
def test_coalesced_frames_settle_exactly_the_requested_deliveries(data: st.DataObject) -> None:
    rig = Rig()
    fresh = itertools.count(1)
    unsettled: list[int] = []
    unacked: list[int] = []
    wanted: dict[int, str] = {}
    done: dict[int, str] = {}
    for _ in range(data.draw(st.integers(1, 8))):
        new = list(itertools.islice(fresh, data.draw(st.integers(0, 6))))
        rig.deliver(*new)
        unsettled += new
        unacked += new
        for _ in range(data.draw(st.integers(0, 6))):
            if unsettled:
                tag = unsettled.pop(data.draw(st.integers(0, len(unsettled) - 1)))
                wanted[tag] = data.draw(st.sampled_from(["ack", "reject"]))
                if wanted[tag] == "ack":
                    rig.consumer.ack(tag)
                else:
                    rig.consumer.reject(tag, requeue=False)
        for method, tag, multiple in rig.settled():
            assert tag in unacked, "an unknown tag makes the broker close the channel"
            covered = [each for each in unacked if each <= tag] if method == "ack" and multiple else [tag]
            done |= dict.fromkeys(covered, method)
            unacked = [each for each in unacked if each not in covered]
    assert done == wanted
    assert unacked == unsettled


# Frames forwarded to aiormq ---------------------------------------------------------------------

STREAM = b"".join(
    [
        marshal(Heartbeat(), 0),
        ack(1),
        delivered(1, b"x" * 300, step=100),
        marshal(commands.Connection.Blocked("low on memory"), 0),
        marshal(Basic.Deliver("theirs", 1, True, "msg", "key"), OTHER) + content(OTHER, b"not ours"),
        returned(1),
        nack(3, multiple=True),
        marshal(Basic.ConsumeOk("tag"), CONSUMING),
        delivered(2),
        marshal(Basic.Cancel("tag"), CONSUMING),
        marshal(commands.Queue.DeclareOk("inbox", 1, 1), OTHER),
        delivered(3, b""),
        marshal(commands.Channel.Close(406, "PRECONDITION_FAILED", 60, 80), CONSUMING),
        ack(4),
    ]
)
FORWARDED_CHANNELS = [0, 0, OTHER, OTHER, OTHER, CONSUMING, CONSUMING, OTHER, CONSUMING]
"""The channel of each frame in `STREAM` that must be forwarded to aiormq."""


def receive_in_pieces(pieces: Sequence[bytes]) -> tuple[list[PublishResult], list[RawDelivery], bytes]:
    rig = Rig()
    first = rig.publish(5)[0].id
    rest = b"".join(rig.receive(piece) for piece in pieces)
    assert not rig.protocol_errors
    results = [msgspec.structs.replace(each, id=each.id - first + 1) for batch in rig.results for each in batch]
    return results, [each for batch in rig.deliveries for each in batch], rest


def test_only_unhandled_frames_are_forwarded_complete_and_in_order() -> None:
    results, deliveries, rest = receive_in_pieces([STREAM])
    assert [int.from_bytes(frame[1:3], "big") for frame in frames_of(rest)] == FORWARDED_CHANNELS
    assert [(each.id, each.status) for each in results] == [(1, CONFIRMED), (2, NACKED), (3, NACKED), (4, CONFIRMED)]
    assert [(each.tag.delivery, each.body) for each in deliveries] == [(1, b"x" * 300), (2, b"hello"), (3, b"")]


def test_input_may_be_split_at_any_byte() -> None:
    whole = receive_in_pieces([STREAM])
    for at in range(len(STREAM)):
        assert receive_in_pieces([STREAM[:at], STREAM[at:]]) == whole
    assert receive_in_pieces([STREAM[at : at + 1] for at in range(len(STREAM))]) == whole


def test_protocol_header_and_following_data_are_forwarded_unchanged() -> None:
    fast_path = FastPath(lambda _: None, lambda: None, pytest.fail)
    assert fast_path.receive_data(b"AMQP\0\0\x09\1") == b"AMQP\0\0\x09\1"
    assert fast_path.receive_data(b"more") == b"more"


def test_invalid_frame_is_reported_as_a_protocol_error() -> None:
    rig = Rig()
    rig.receive(ack(1)[:-1] + b"x", ack(2))
    [reason] = rig.protocol_errors
    assert "0xCE" in reason
    rig = Rig()
    rig.receive(b"\1\0\1\xff\xff\xff\xff")
    assert len(rig.protocol_errors) == 1


@given(st.lists(st.binary(max_size=200), max_size=5))
@settings(max_examples=300, deadline=None)
def test_arbitrary_input_never_raises(pieces: list[bytes]) -> None:
    rig = Rig()
    rig.publish(3)
    for piece in pieces:
        rig.receive(piece)
    rig.fast_path.flush()
    assert len(rig.protocol_errors) <= 1


@given(st.integers(0, len(STREAM) - 1), st.binary(min_size=1, max_size=6))
@settings(max_examples=400, deadline=None)
def test_corrupted_stream_never_raises_or_repeats_a_result(at: int, damage: bytes) -> None:
    rig = Rig()
    rig.publish(5)
    rig.receive(STREAM[:at] + damage + STREAM[at + len(damage) :])
    for batch in rig.deliveries:
        for each in batch:
            rig.consumer.ack(each.tag.delivery)
    rig.fast_path.flush()
    rig.statuses()
    assert len(rig.protocol_errors) <= 1
