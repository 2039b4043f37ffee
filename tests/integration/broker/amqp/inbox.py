"""The inbox queue and the helpers shared by the AMQP adapter tests."""

import itertools
from collections.abc import Mapping

import trio

from fleettrio.core.model.topology import MSG, InboxQueue, inbox_queue
from fleettrio.daemon.broker.port import BrokerSession, PublishResult, RawDelivery, RawPublish
from fleettrio.ids import Gid, HostId
from tests.support.session_items import ItemReceiver, consume_items, receive_results

GID = "00000000-0000-8000-8000-000000000001"
INBOX, INBOX_BINDINGS = inbox_queue(HostId("here"), InboxQueue(Gid(GID)))
PREFETCH = 64
LIMIT_S = 60.0
_IDS = itertools.count(1)


def message(
    body: bytes = b"hello",
    *,
    to: str = GID,
    exchange: str = MSG,
    mandatory: bool = True,
    headers: Mapping[str, bytes | str] | None = None,
) -> RawPublish:
    """Build a message, addressed to the inbox by default."""
    return RawPublish(
        id=next(_IDS),
        exchange=exchange,
        routing_key=to,
        mandatory=mandatory,
        persistent=True,
        expiration_ms=60_000,
        content_type="text/plain",
        headers={"fleet": b"header", "sig": b"s" * 64} if headers is None else headers,
        body=body,
    )


async def next_result(session: BrokerSession) -> PublishResult:
    (only,) = (await next_results(session, 1)).values()
    return only


async def next_results(session: BrokerSession, count: int) -> dict[int, PublishResult]:
    """Wait for exactly `count` publish results and return them by publish id."""
    with trio.fail_after(LIMIT_S):
        return await receive_results(session, count)


async def send(session: BrokerSession, *messages: RawPublish) -> dict[int, PublishResult]:
    """Publish `messages` and return their results by publish id."""
    session.publish(messages)
    return await next_results(session, len(messages))


async def consume(session: BrokerSession, queue: str = INBOX.name) -> ItemReceiver[RawDelivery]:
    return await consume_items(session, queue, prefetch=PREFETCH, capacity=2 * PREFETCH)


async def next_delivery(received: ItemReceiver[RawDelivery], limit_s: float = LIMIT_S) -> RawDelivery:
    with trio.fail_after(limit_s):
        return await received.receive()


async def wait_for_count(session: BrokerSession, queue: str, count: int) -> None:
    """Wait until `count` messages are ready in `queue`."""
    with trio.fail_after(LIMIT_S):
        while await session.message_count(queue) != count:
            await trio.lowlevel.checkpoint()
