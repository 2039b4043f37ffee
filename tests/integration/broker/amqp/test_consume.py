"""Consumers are exclusive, limited by their prefetch, and isolated from each other on separate channels."""

import pytest
import trio

from fleettrio.config.broker import BrokerSettings
from fleettrio.core.model.topology import MSG, Binding, InboxQueue, Queue, inbox_queue, roster_queue
from fleettrio.daemon.broker.amqp import open_session
from fleettrio.daemon.broker.port import (
    BrokerSession,
    ConsumerCancelled,
    ConsumerLocked,
    QueueMismatch,
    RawDelivery,
    SessionEvent,
)
from fleettrio.daemon.broker.session import BROKER_CANCELLED
from fleettrio.errors import ProtocolMisuse
from fleettrio.ids import Gid, HostId, Tag
from tests.integration.broker.amqp.inbox import (
    GID,
    INBOX,
    INBOX_BINDINGS,
    LIMIT_S,
    PREFETCH,
    consume,
    message,
    next_delivery,
    send,
    wait_for_count,
)
from tests.support.session_items import consume_items

OTHER, OTHER_BINDINGS = inbox_queue(HostId("here"), InboxQueue(Gid("other")))


async def event(session: BrokerSession) -> SessionEvent:
    with trio.fail_after(LIMIT_S):
        return await session.events.receive()


async def test_second_consumer_is_locked_out_without_affecting_the_first(
    session: BrokerSession, settings: BrokerSettings
) -> None:
    received = await consume(session)
    async with open_session(settings, 8) as second:
        with pytest.raises(ConsumerLocked, match=INBOX.name) as locked:
            await consume(second)
        assert (locked.value.queue, locked.value.in_use) == (INBOX.name, True)
        with pytest.raises(trio.WouldBlock):
            second.events.receive_nowait()
        await send(second, message())
        await next_delivery(received)


async def test_queue_can_be_consumed_once_the_exclusive_consumer_stops(
    session: BrokerSession, settings: BrokerSettings
) -> None:
    await consume(session)
    async with open_session(settings, 8) as second:
        with pytest.raises(ConsumerLocked):
            await consume(second)
        await session.stop_consuming(INBOX.name)
        await send(second, message())
        await next_delivery(await consume(second))


async def test_an_exclusive_queue_of_another_connection_is_locked(
    session: BrokerSession, settings: BrokerSettings
) -> None:
    roster, bindings = roster_queue(HostId("here"), "nonce")
    await session.declare((), (roster,), bindings)
    async with open_session(settings, 8) as second:
        with pytest.raises(ConsumerLocked, match="RESOURCE_LOCKED") as locked:
            await second.declare((), (roster,), ())
        assert (locked.value.queue, locked.value.in_use) == (roster.name, True)


@pytest.mark.needs_rabbitmq("only RabbitMQ's text names the argument that differs")
async def test_queue_mismatch_does_not_affect_consumers(session: BrokerSession) -> None:
    received = await consume(session)
    with pytest.raises(QueueMismatch, match="x-max-length"):
        await session.declare((), (Queue(INBOX.name, {**INBOX.arguments, "x-max-length": 5}),), ())
    await session.declare((), (OTHER,), OTHER_BINDINGS)
    await send(session, message())
    await next_delivery(received)


async def test_deleting_a_queue_cancels_only_its_consumer(session: BrokerSession, settings: BrokerSettings) -> None:
    await session.declare((), (OTHER,), OTHER_BINDINGS)
    await consume(session)
    received = await consume(session, OTHER.name)
    async with open_session(settings, 8) as second:
        assert await second.delete_queue(INBOX.name)
    assert await event(session) == ConsumerCancelled(INBOX.name, BROKER_CANCELLED)
    await session.declare((), (INBOX,), INBOX_BINDINGS)
    await consume(session)
    await send(session, message(to="other"))
    await next_delivery(received)


async def test_channel_closed_by_the_broker_cancels_only_its_consumer(session: BrokerSession) -> None:
    await session.declare((), (OTHER,), OTHER_BINDINGS)
    received, others = await consume(session), await consume(session, OTHER.name)
    await send(session, message())
    got = await next_delivery(received)
    session.ack(got.tag)
    session.ack(got.tag)  # the tag is now unknown, so the broker closes the channel
    ended = await event(session)
    assert isinstance(ended, ConsumerCancelled)
    assert (ended.queue, "unknown delivery tag" in ended.reason) == (INBOX.name, True)
    await send(session, message(to="other"))
    await next_delivery(others)
    again = await consume(session)
    await send(session, message(b"again"))
    assert (await next_delivery(again)).body == b"again"


async def test_rejected_message_is_dead_lettered(session: BrokerSession) -> None:
    received = await consume(session)
    await send(session, message())
    session.reject((await next_delivery(received)).tag)
    await wait_for_count(session, "fleet.dlq", 1)


async def test_acked_message_is_not_redelivered_after_a_clean_close(
    session: BrokerSession, settings: BrokerSettings
) -> None:
    async with open_session(settings, 8) as first:
        received = await consume(first)
        await send(session, *[message(b"%d" % number) for number in range(50)])
        for _ in range(49):
            first.ack((await next_delivery(received)).tag)
    left = await next_delivery(await consume(session))
    assert (left.body, left.redelivered) == (b"49", True)
    assert await session.message_count(INBOX.name) == 0


async def test_a_tag_of_another_session_is_dropped(session: BrokerSession, settings: BrokerSettings) -> None:
    async with open_session(settings, 8) as first:
        received = await consume(first)
        await send(session, message())
        stale = (await next_delivery(received)).tag
    again = await consume(session)
    got = await next_delivery(again)
    assert (got.tag.delivery, got.tag.epoch) == (stale.delivery, session.epoch)
    session.ack(stale)
    session.reject(Tag(stale.epoch, got.tag.channel, got.tag.delivery))
    await session.stop_consuming(INBOX.name, requeue=[got.tag])
    await wait_for_count(session, INBOX.name, 1)
    assert await session.message_count("fleet.dlq") == 0


async def test_stop_consuming_requeues_in_order_and_other_deliveries_can_still_be_acked(session: BrokerSession) -> None:
    received = await consume(session)
    await send(session, *[message(b"%d" % number) for number in range(5)])
    got = [await next_delivery(received) for _ in range(5)]
    await session.stop_consuming(INBOX.name, requeue=[each.tag for each in got[1:]])
    session.ack(got[0].tag)
    await wait_for_count(session, INBOX.name, 4)
    again = await consume(session)
    assert [(await next_delivery(again)).body for _ in range(4)] == [b"1", b"2", b"3", b"4"]
    with pytest.raises(trio.WouldBlock):
        again.receive_nowait()


async def test_stop_consuming_without_a_consumer_does_nothing(session: BrokerSession) -> None:
    await session.stop_consuming("unknown")
    await consume(session)
    await session.stop_consuming(INBOX.name)
    await session.stop_consuming(INBOX.name)


async def test_the_broker_sends_no_more_than_the_prefetch(session: BrokerSession) -> None:
    received = await consume_items(session, INBOX.name, prefetch=10, capacity=20)
    await send(session, *[message() for _ in range(15)])
    got = [await next_delivery(received) for _ in range(10)]
    await wait_for_count(session, INBOX.name, 5)
    session.ack(got[0].tag)
    await next_delivery(received)
    await wait_for_count(session, INBOX.name, 4)


async def test_a_memory_channel_smaller_than_twice_the_prefetch_is_a_bug(session: BrokerSession) -> None:
    deliveries, _received = trio.open_memory_channel[list[RawDelivery]](PREFETCH)
    with pytest.raises(ProtocolMisuse, match=f"prefetch.* {PREFETCH}"):
        await session.consume(INBOX.name, prefetch=PREFETCH, deliveries=deliveries)


async def test_deliveries_stay_unacked_if_the_receiver_is_closed(session: BrokerSession) -> None:
    received = await consume(session)
    received.close()
    await send(session, message())
    await session.stop_consuming(INBOX.name)
    assert await session.message_count(INBOX.name) == 0  # unacked, on the consumer's channel


async def test_counts_and_deletions(session: BrokerSession) -> None:
    assert await session.message_count("unknown") is None
    await send(session, message(), message())
    assert await session.message_count(INBOX.name) == 2
    assert not await session.delete_queue(INBOX.name)
    assert await session.delete_queue(INBOX.name, if_empty=False)
    assert await session.delete_queue(INBOX.name)
    assert await session.message_count(INBOX.name) is None


async def test_unbound_key_is_unroutable(session: BrokerSession) -> None:
    gone = Binding(INBOX.name, MSG, GID)
    await session.unbind([gone, gone, Binding("unknown", MSG, GID)])
    sent = message()
    assert (await send(session, sent))[sent.id].status == "unroutable"


async def test_rejected_messages_are_dead_lettered_before_their_queue_is_deleted(session: BrokerSession) -> None:
    """The broker would drop these deliveries if the delete overtook their rejects."""
    received = await consume(session)
    await send(session, *[message(b"%d" % number) for number in range(20)])
    got = [await next_delivery(received) for _ in range(20)]
    assert session.unacked_count(INBOX.name) == 20
    await session.stop_consuming(INBOX.name)
    for each in got:
        session.reject(each.tag)
    assert session.unacked_count(INBOX.name) == 0
    assert await session.delete_queue(INBOX.name)
    assert await session.message_count(INBOX.name) is None
    await wait_for_count(session, "fleet.dlq", 20)


async def test_queue_with_requeued_messages_is_not_deleted(session: BrokerSession) -> None:
    received = await consume(session)
    await send(session, message())
    got = await next_delivery(received)
    await session.stop_consuming(INBOX.name, requeue=[got.tag])
    assert session.unacked_count(INBOX.name) == 0
    assert not await session.delete_queue(INBOX.name)
    assert await session.message_count(INBOX.name) == 1
    assert await session.delete_queue(INBOX.name, if_empty=False)
