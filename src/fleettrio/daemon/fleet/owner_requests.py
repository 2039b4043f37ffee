"""Receive the requests that hosts send to the fleet's owner, which are not envelopes.

The queue exists only while the owner's session is open. A mandatory request is therefore returned at once if the owner
is offline. Its name and binding need no permission beyond those of an ordinary host.
"""

import secrets
from collections.abc import Awaitable, Callable

import trio

from fleettrio.core.model.topology import CONTROL, Binding, Queue, roster_name
from fleettrio.daemon.broker.port import BrokerSession, Lanes, RawDelivery
from fleettrio.ids import HostId

_PREFETCH = 16
_ARGUMENTS: dict[str, str | int] = {
    "x-max-length": 256,
    "x-max-length-bytes": 4 * 1024 * 1024,
    "x-overflow": "drop-head",
}


async def listen(broker: BrokerSession, prefix: str, key: str) -> trio.MemoryReceiveChannel[list[RawDelivery]]:
    """Consume what is published to the control exchange with `key`, through a temporary queue named after `prefix`."""
    queue = Queue(f"{prefix}-{secrets.token_hex(4)}", _ARGUMENTS, durable=False, exclusive=True, auto_delete=True)
    await broker.declare((), (queue,), (Binding(queue.name, CONTROL, key),))
    send, receive = trio.open_memory_channel[list[RawDelivery]](2 * _PREFETCH)
    await broker.consume(queue.name, prefetch=_PREFETCH, deliveries=send)
    return receive


async def serve_requests(lanes: Lanes, host: HostId, key: str, handle: Callable[[bytes], Awaitable[None]]) -> None:
    """Pass the body of each request with the routing key `key` to `handle`, one at a time, until cancelled.

    Any broker login can publish a request, so `handle` must authenticate it.
    """
    async for batch in await listen(lanes.control, roster_name(host, key.rpartition(".")[2]), key):
        for request in batch:
            await handle(request.body)
            lanes.control.ack(request.tag)
