"""Each of the model's fault-injection controls has its documented effect and no other."""

import msgspec
import pytest
import trio
import trio.testing

from fleettrio.core.model.topology import Queue
from fleettrio.daemon.broker.port import PublishStatus, RawDelivery, RawPublish
from fleettrio.errors import SessionLost
from tests.support.broker_model.broker import ModelBroker, ModelChannel, ModelConnection, Unanswered
from tests.support.broker_model.frames import (
    Blocked,
    Cancelled,
    Confirmed,
    ConnectionClosed,
    Delivered,
    Frame,
    Returned,
    Unblocked,
)
from tests.support.broker_model.message import Message
from tests.support.broker_model.session import SETTINGS, MemoryBroker


def inbox(broker: ModelBroker) -> tuple[ModelConnection, ModelChannel]:
    link = broker.connect("alpha")
    channel = link.open_channel(confirms=True)
    channel.declare_queue("inbox")
    return link, channel


def message(body: bytes = b"hello", to: str = "inbox") -> Message:
    return Message(exchange="", routing_key=to, body=body)


def kinds(frames: list[Frame]) -> list[type[Frame]]:
    return [type(frame) for frame in frames]


def bodies(frames: list[Frame]) -> list[bytes]:
    return [frame.message.body for frame in frames if isinstance(frame, Delivered)]


def test_connection_loss_discards_frames_and_requeues_deliveries() -> None:
    broker = ModelBroker()
    link, channel = inbox(broker)
    channel.consume("inbox", prefetch=2)
    for body in (b"1", b"2", b"3"):
        channel.publish(message(body))
    link.lose("power cut")
    assert link.take() == [ConnectionClosed("power cut")]
    other = broker.connect("beta")
    other.open_channel().consume("inbox")
    frames = other.take()
    assert bodies(frames) == [b"1", b"2", b"3"]
    assert [frame.redelivered for frame in frames if isinstance(frame, Delivered)] == [True, True, False]


def test_lost_connection_neither_sends_nor_receives() -> None:
    broker = ModelBroker()
    link, channel = inbox(broker)
    link.lose()
    link.take()
    channel.publish(message())
    channel.ack(1)
    assert (link.take(), broker.queues["inbox"].bodies) == ([], [])
    assert (link.is_lost, link.is_blocked) == (True, False)
    with pytest.raises(Unanswered, match=link.name):
        channel.get("inbox")


def test_pending_frames_can_be_inspected_and_discarded() -> None:
    broker = ModelBroker()
    link, channel = inbox(broker)
    channel.publish(message(to="nobody"), mandatory=True)
    channel.publish(message())
    assert kinds(list(link.outgoing)) == [Returned, Confirmed, Confirmed]
    link.outgoing.pop()
    assert kinds(link.take()) == [Returned, Confirmed]
    assert broker.queues["inbox"].bodies == [b"hello"], "only its confirm is lost"


def test_inject_publishes_without_a_connection() -> None:
    broker = ModelBroker()
    inbox(broker)
    assert broker.inject(message(b"forged"))
    assert not broker.inject(message(to="nobody"))
    assert broker.queues["inbox"].bodies == [b"forged"]


def test_force_full_nacks_publishes_and_keeps_queued_messages() -> None:
    broker = ModelBroker()
    link, channel = inbox(broker)
    channel.publish(message(b"before"))
    broker.queues["inbox"].force_full = True
    channel.publish(message(b"refused"))
    broker.queues["inbox"].force_full = False
    channel.publish(message(b"after"))
    assert [frame.ok for frame in link.take() if isinstance(frame, Confirmed)] == [True, False, True]
    assert broker.queues["inbox"].bodies == [b"before", b"after"]


def test_nacking_broker_enqueues_nothing() -> None:
    broker = ModelBroker()
    link, channel = inbox(broker)
    broker.nacks = True
    channel.publish(message())
    assert (link.take(), broker.queues["inbox"].bodies) == ([Confirmed(1, 1, False)], [])


def test_unblocking_runs_deferred_publishes_in_order() -> None:
    broker = ModelBroker()
    link, channel = inbox(broker)
    link.block("low on disk")
    for body in (b"1", b"2"):
        channel.publish(message(body))
    assert (link.take(), broker.queues["inbox"].bodies) == ([Blocked("low on disk")], [])
    link.unblock()
    assert kinds(link.take()) == [Unblocked, Confirmed, Confirmed]
    assert broker.queues["inbox"].bodies == [b"1", b"2"]


def test_consumer_can_be_cancelled_without_deleting_its_queue() -> None:
    broker = ModelBroker()
    link, channel = inbox(broker)
    tag = channel.consume("inbox")
    broker.cancel_consumers("inbox")
    channel.publish(message())
    assert link.take() == [Cancelled(1, tag), Confirmed(1, 1, True)]
    assert broker.queues["inbox"].bodies == [b"hello"]


def test_advance_handles_each_deadline_at_its_own_time() -> None:
    broker = ModelBroker()
    _, channel = inbox(broker)
    channel.declare_exchange("dlx", "fanout")
    channel.declare_queue("dead", {"x-message-ttl": 500})
    channel.bind("dead", "dlx", "")
    channel.declare_queue("short", {"x-message-ttl": 1_000, "x-dead-letter-exchange": "dlx"})
    channel.publish(message(to="short"))
    assert broker.next_deadline() == 1_000
    broker.advance(999)
    assert broker.queues["short"].bodies == [b"hello"]
    broker.advance(1_499)
    assert (broker.queues["short"].bodies, broker.queues["dead"].bodies) == ([], [b"hello"])
    assert broker.next_deadline() == 1_500
    broker.advance(100_000)
    assert (broker.queues["dead"].bodies, broker.next_deadline(), broker.now) == ([], None, 100_000)


def test_message_expires_on_time_after_being_hidden_and_requeued() -> None:
    broker = ModelBroker()
    _, channel = inbox(broker)
    channel.declare_queue("tick", {"x-message-ttl": 100})
    channel.publish(message(b"in front"))
    channel.publish(msgspec.structs.replace(message(b"hidden"), expiration_ms=5_000))
    channel.publish(message(to="tick"))
    broker.advance(1_000)
    in_front = channel.get("inbox")
    hidden = channel.get("inbox")
    assert in_front is not None
    assert hidden is not None
    channel.publish(message(to="tick"))
    broker.advance(2_000)
    channel.reject(hidden.delivery, requeue=True)
    broker.advance(4_999)
    assert broker.queues["inbox"].bodies == [b"hidden"]
    broker.advance(5_000)
    assert broker.queues["inbox"].bodies == []


async def test_held_link_receives_frames_after_release(autojump_clock: trio.testing.MockClock) -> None:
    memory = MemoryBroker()
    async with memory.open(SETTINGS, 1) as session:
        await session.declare((), (Queue("inbox", {}),), ())
        deliveries, received = trio.open_memory_channel[list[RawDelivery]](10)
        await session.consume("inbox", prefetch=5, deliveries=deliveries)
        session.consuming.is_held = True
        session.publish([_publish(1)])
        assert [each.status for each in session.results.receive_nowait()] == [PublishStatus.CONFIRMED]
        assert received.statistics().current_buffer_used == 0
        session.consuming.is_held = False
        memory.flush()
        assert [each.body for each in received.receive_nowait()] == [b"hello"]


async def test_call_timeout_on_a_blocked_link_ends_the_session(autojump_clock: trio.testing.MockClock) -> None:
    memory = MemoryBroker()
    async with memory.open(SETTINGS, 1) as session:
        session.consuming.connection.block()
        with pytest.raises(SessionLost, match=f"{SETTINGS.call_limit_s:g} s") as timeout:
            await session.message_count("inbox")
        assert trio.current_time() >= SETTINGS.call_limit_s
        with pytest.raises(SessionLost) as lost:
            await session.run_until_lost()
        assert str(lost.value) == str(timeout.value)


def _publish(number: int) -> RawPublish:
    return RawPublish(
        id=number, exchange="", routing_key="inbox", mandatory=True, persistent=True, expiration_ms=0,
        content_type="", headers={"fleet": b"header"}, body=b"hello",
    )  # fmt: skip
