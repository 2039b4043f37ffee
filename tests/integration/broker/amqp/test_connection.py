"""How, and how quickly, a session reports a broker that is killed, frozen or out of memory."""

import contextlib
from collections.abc import Iterator

import msgspec
import pytest
import trio

from fleettrio.config.broker import BrokerSettings
from fleettrio.daemon.broker.amqp import open_session
from fleettrio.daemon.broker.library_compat import UNRESPONSIVE
from fleettrio.daemon.broker.port import (
    BrokerSession,
    LinkBlocked,
    LinkUnblocked,
    PublishResult,
    PublishStatus,
    RawDelivery,
    RawPublish,
)
from fleettrio.daemon.broker.session import CLOSED
from fleettrio.errors import SessionLost
from fleettrio.ids import Tag
from fleettrio.testing.broker_node import BrokerNode
from tests.integration.broker.amqp.inbox import INBOX, LIMIT_S, consume, message, next_result, next_results, send


@contextlib.contextmanager
def frozen(broker: BrokerNode) -> Iterator[None]:
    broker.freeze()
    try:
        yield
    finally:
        broker.thaw()


@pytest.mark.needs_rabbitmq("raises a memory alarm")
async def test_alarm_blocks_only_the_publishing_connection(session: BrokerSession, broker: BrokerNode) -> None:
    broker.raise_memory_alarm()
    try:
        sent = await _publish_until_blocked(session)
        await consume(session)
        with pytest.raises(trio.WouldBlock):
            session.results.receive_nowait()
    finally:
        broker.clear_alarm()
    with trio.fail_after(LIMIT_S):
        assert await session.events.receive() == LinkUnblocked()
    assert await next_result(session) == PublishResult(sent.id, PublishStatus.CONFIRMED)


async def _publish_until_blocked(session: BrokerSession) -> RawPublish:
    """Return the first message that is blocked. An alarm takes a moment to apply, so earlier ones may pass."""
    with trio.fail_after(2 * LIMIT_S):
        while True:
            sent = message()
            session.publish([sent])
            if await _wait_for_block_or_result(session):
                return sent


async def _wait_for_block_or_result(session: BrokerSession) -> bool:
    """Wait for the broker to block the connection (True) or to confirm the pending publish (False)."""
    while True:
        with contextlib.suppress(trio.WouldBlock):
            assert session.events.receive_nowait() == LinkBlocked("low on memory")
            return True
        with contextlib.suppress(trio.WouldBlock):
            session.results.receive_nowait()
            return False
        await trio.sleep(0.01)


@pytest.mark.needs_rabbitmq("freezes the node")
async def test_publish_to_a_frozen_broker_stays_pending_until_its_late_confirm(
    session: BrokerSession, broker: BrokerNode
) -> None:
    sent = message()
    with frozen(broker):
        session.publish([sent])
        with trio.move_on_after(1.0):
            pytest.fail(f"a frozen broker confirmed: {await session.results.receive()}")
        last_received = session.last_received  # everything sent before the freeze has been read by now
        with trio.move_on_after(0.5):
            pytest.fail(f"a frozen broker confirmed: {await session.results.receive()}")
        assert session.last_received == last_received
    late = await next_result(session)
    assert (late.id, late.status) == (sent.id, PublishStatus.CONFIRMED)
    assert session.last_received > last_received


@pytest.mark.needs_rabbitmq("freezes the node")
async def test_a_call_to_a_frozen_broker_ends_the_session_at_its_deadline(
    adapter: None, broker: BrokerNode, settings: BrokerSettings
) -> None:
    short_timeout = msgspec.structs.replace(settings, call_limit_s=5.0)
    async with open_session(short_timeout, 1) as session:
        with frozen(broker):
            with trio.fail_after(LIMIT_S), pytest.raises(SessionLost, match=r"\b5 s") as timed_out:
                await session.message_count(INBOX.name)
            with trio.fail_after(LIMIT_S), pytest.raises(SessionLost) as lost:
                await session.run_until_lost()
            assert lost.value is timed_out.value


@pytest.mark.needs_rabbitmq("freezes the node")
async def test_a_broker_silent_for_three_heartbeats_ends_the_session(
    adapter: None, broker: BrokerNode, settings: BrokerSettings
) -> None:
    sent = message(exchange="amq.topic", mandatory=False)
    async with contextlib.AsyncExitStack() as stack:
        session = await stack.enter_async_context(open_session(msgspec.structs.replace(settings, heartbeat_s=1), 1))
        with frozen(broker), trio.fail_after(LIMIT_S):
            session.publish([sent])
            with pytest.raises(SessionLost, match=UNRESPONSIVE):
                await session.run_until_lost()
            await stack.aclose()  # close while frozen, or the broker might still confirm the publish
    assert (await next_result(session)).status is PublishStatus.UNKNOWN


async def test_closed_session_raises_session_lost(adapter: None, settings: BrokerSettings) -> None:
    async with open_session(settings, 1) as session:
        deliveries, _received = trio.open_memory_channel[list[RawDelivery]](2)
    for call in (session.message_count("any"), session.consume("any", prefetch=1, deliveries=deliveries)):
        with pytest.raises(SessionLost):
            await call
    session.ack(Tag(1, 1, 1))
    with pytest.raises(SessionLost, match=CLOSED):
        await session.run_until_lost()


@pytest.mark.needs_rabbitmq("freezes the node")
async def test_closing_a_session_with_a_frozen_broker_does_not_hang(
    adapter: None, broker: BrokerNode, settings: BrokerSettings
) -> None:
    sent = message(b"x" * 256_000, exchange="amq.topic", mandatory=False)
    async with contextlib.AsyncExitStack() as stack:
        session = await stack.enter_async_context(open_session(settings, 1))
        with frozen(broker):
            session.publish([sent])
            started = trio.current_time()
            await stack.aclose()
            assert trio.current_time() - started < 15, "closing waited for the broker"
    assert (await next_result(session)).status is PublishStatus.UNKNOWN


async def test_cancelled_call_does_not_break_the_session(session: BrokerSession) -> None:
    with trio.CancelScope() as scope:
        scope.cancel()
        await session.message_count(INBOX.name)
    assert await session.message_count(INBOX.name) == 0
    sent = message()
    assert (await send(session, sent))[sent.id].status is PublishStatus.CONFIRMED


@pytest.mark.release
@pytest.mark.needs_rabbitmq("kills the node")
async def test_a_killed_broker_ends_the_session_and_reports_each_pending_publish_once(
    adapter: None, broker: BrokerNode, settings: BrokerSettings
) -> None:
    sent = [message(exchange="amq.topic", mandatory=False) for _ in range(100)]
    try:
        async with open_session(settings, 1) as session:
            broker.freeze()
            session.publish(sent)
            broker.kill()
            with trio.fail_after(LIMIT_S), pytest.raises(SessionLost, match=r"(publishing|consuming) connection"):
                await session.run_until_lost()
            with pytest.raises(SessionLost):
                await session.message_count(INBOX.name)
        results = await next_results(session, len(sent))
        assert results.keys() == {each.id for each in sent}
        assert {each.status for each in results.values()} == {PublishStatus.UNKNOWN}
        with pytest.raises(trio.WouldBlock):
            session.results.receive_nowait()
        with pytest.raises(SessionLost, match=rf"127\.0\.0\.1:{broker.port}: "):
            async with open_session(settings, 2):
                pass
    finally:
        await trio.to_thread.run_sync(broker.start)
    async with open_session(settings, 3) as session:
        assert await session.message_count("unknown") is None
