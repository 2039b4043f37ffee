"""The session's behaviour on quorum queues, where it differs from classic ones inside the broker."""

import threading

import msgspec
import pamqp.frame
import pytest
import trio
from pamqp import commands

from fleettrio.core.model.topology import (
    DEAD_LETTERS,
    MSG,
    OPS,
    REPORTED_DEAD_LETTERS,
    REPORTED_KEY,
    Binding,
    InboxQueue,
    Queue,
)
from fleettrio.daemon.broker.amqp import open_session
from fleettrio.daemon.broker.declare import QueueCounts, TopologyChannel
from fleettrio.daemon.broker.port import ConsumerLocked, QueueMismatch
from fleettrio.daemon.fleet.inboxes import Inboxes, _ensure_consumed
from fleettrio.testing.proxy import Proxy
from tests.integration.broker.amqp.inbox import INBOX, PREFETCH, consume, message, next_delivery, send, wait_for_count

pytestmark = pytest.mark.needs_rabbitmq("uses quorum queues")


@pytest.fixture
def settings(settings):
    return msgspec.structs.replace(settings, queue_type="quorum")


async def fill(session, count):
    bodies = [b"%d" % number for number in range(count)]
    await send(session, *map(message, bodies))
    return bodies


async def test_second_consumer_is_locked_out_until_the_first_has_gone(session, settings):
    async with open_session(settings, 8) as first:
        await consume(first)
        with pytest.raises(ConsumerLocked) as locked:
            await consume(session)
        assert locked.value.in_use
    await fill(session, 1)
    assert (await next_delivery(await consume(session))).body == b"0"


@pytest.mark.parametrize("is_paused", [False, True])
async def test_cancelled_consumer_that_the_broker_keeps_gets_no_messages(session, settings, broker, vhost, is_paused):
    """RabbitMQ 4.3 sends `basic.cancel` after a consumer timeout, but keeps the consumer. A proxy adds that frame."""
    cancels, is_due = [], threading.Event()

    def from_broker(data):
        if data[7:11] == b"\0\x3c\0\x15":  # basic.consume-ok
            _, channel, reply = pamqp.frame.unmarshal(data)
            cancels.append(pamqp.frame.marshal(commands.Basic.Cancel(reply.consumer_tag, nowait=True), channel))
        elif data[7:11] == b"\0\x32\0\x0b" and is_due.is_set():  # queue.declare-ok
            is_due.clear()
            return cancels[0] + data
        return None

    with Proxy(broker.port, lambda to_broker: (lambda _: None) if to_broker else from_broker) as proxy:
        uri = broker.uri(vhost=vhost).replace(str(broker.port), str(proxy.port))
        async with open_session(msgspec.structs.replace(settings, uris=(uri,)), 8) as proxied:
            received = await consume(proxied)
            await send(session, message(b"unread"))
            await next_delivery(received)
            if is_paused:
                await proxied.stop_consuming(INBOX.name)
            is_due.set()
            await proxied.message_count(INBOX.name)
            await send(session, message(b"later"))
            received = await consume(proxied)
            assert [(await next_delivery(received)).body for _ in range(2)] == [b"unread", b"later"]


async def test_other_queue_type_is_a_mismatch_that_names_the_setting(session, settings):
    classic_queue = msgspec.structs.replace(INBOX, name="classic")
    async with open_session(msgspec.structs.replace(settings, queue_type="classic"), 8) as classic:
        await classic.declare((), (classic_queue,), ())
        for declarer, queue in ((classic, INBOX), (session, classic_queue)):
            with pytest.raises(QueueMismatch, match="queue_type"):
                await declarer.declare((), (queue,), ())


async def test_released_deliveries_return_in_order_beyond_the_default_delivery_limit(session):
    bodies = await fill(session, PREFETCH + 10)
    for _ in range(25):
        received = await consume(session)
        assert [(await next_delivery(received)).body for _ in range(PREFETCH)] == bodies[:PREFETCH]
        await session.release(INBOX.name)
    assert session.events.statistics().current_buffer_used == 0


@pytest.mark.parametrize("then", ["consume", "delete"])
async def test_own_consumer_that_a_slow_broker_still_counts_is_no_rival(session, monkeypatch, then):
    stale = [QueueCounts(0, 1)] * 4
    real = TopologyChannel.counts

    async def counts(self, queue):
        return stale.pop() if stale else await real(self, queue)

    await consume(session)
    await session.release(INBOX.name)
    monkeypatch.setattr(TopologyChannel, "counts", counts)
    assert await (consume(session) if then == "consume" else session.delete_queue(INBOX.name))
    assert not stale


async def test_dead_letter_can_be_browsed_beyond_the_default_delivery_limit(session):
    await send(session, message(exchange=OPS, to=REPORTED_KEY))
    for _ in range(25):
        assert (await session.get(REPORTED_DEAD_LETTERS)).body == b"hello"
        await session.release(REPORTED_DEAD_LETTERS)


async def test_pausing_a_busy_consumer_keeps_every_message_in_order(session):
    bodies = await fill(session, 1000)
    deliveries, received = trio.open_memory_channel(10_000)
    seen = {}
    with trio.fail_after(60):
        while len(seen) < len(bodies):
            await session.consume(INBOX.name, prefetch=PREFETCH, deliveries=deliveries)
            batch = await received.receive()
            while received.statistics().current_buffer_used:
                batch += received.receive_nowait()
            for delivery in batch:
                seen.setdefault(delivery.body)
                session.ack(delivery.tag)
            await session.stop_consuming(INBOX.name)
    assert list(seen) == bodies


async def test_interrupted_redelivery_keeps_the_order_when_a_host_has_many_agents(session, settings):
    bodies = await fill(session, 300)
    for agents in (1, 17, 1000):  # how many inboxes a session has opened before this one
        inboxes = Inboxes("here")
        for number in range(agents):
            inboxes.put(InboxQueue(f"gid-{number}"))
        deliveries, received = trio.open_memory_channel(1000)
        async with open_session(settings, 8) as interrupted:
            await _ensure_consumed(INBOX.name, inboxes, interrupted, deliveries)
            with trio.fail_after(60):
                await received.receive()
        await wait_for_count(session, INBOX.name, len(bodies))
    received = await consume(session)
    for body in bodies:
        delivery = await next_delivery(received)
        assert delivery.body == body
        session.ack(delivery.tag)


async def test_queue_is_deleted_only_after_every_message_is_settled(session):
    await fill(session, PREFETCH)
    assert not await session.delete_queue(INBOX.name)
    received = await consume(session)
    held = [await next_delivery(received) for _ in range(PREFETCH)]
    await session.stop_consuming(INBOX.name)
    assert not await session.delete_queue(INBOX.name)
    for delivery in held:
        session.reject(delivery.tag)
    await wait_for_count(session, DEAD_LETTERS, PREFETCH)
    assert await session.delete_queue(INBOX.name)
    assert await session.message_count(INBOX.name) is None


async def test_full_queue_holds_exactly_the_confirmed_messages(session):
    small = Queue("small", {"x-max-length": 2, "x-overflow": "reject-publish"})
    await session.declare((), (small,), (Binding("small", MSG, "small"),))
    statuses = []
    async with trio.open_nursery() as nursery:
        nursery.start_soon(session.run_until_lost)
        while "nacked" not in statuses and len(statuses) < 100:  # the limit is approximate
            statuses += [result.status for result in (await send(session, message(to="small"))).values()]
        nursery.cancel_scope.cancel()
    assert statuses[-1] == "nacked"
    assert await session.message_count("small") == statuses.count("confirmed")


async def test_zero_counts_of_an_election_do_not_allow_deletion(session, monkeypatch):
    async def without_leader(self, queue):
        return QueueCounts(0, 0)

    monkeypatch.setattr(TopologyChannel, "counts", without_leader)
    assert not await session.delete_queue(INBOX.name)


async def test_forced_deletion_cancels_the_consumer(session, settings):
    await consume(session)
    async with open_session(settings, 8) as other:
        await other.delete_queue(INBOX.name, if_empty=False)
    with trio.fail_after(60):
        assert (await session.events.receive()).queue == INBOX.name
