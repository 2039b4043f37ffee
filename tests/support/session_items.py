"""Helpers for reading a session's batches of deliveries and publish results."""

import trio

from fleettrio.daemon.broker.port import BrokerSession, PublishResult, RawDelivery


class ItemReceiver[T]:
    """Receives one item at a time from a memory channel of lists."""

    def __init__(self, lists: trio.MemoryReceiveChannel[list[T]]) -> None:
        self._lists = lists
        self._buffer: list[T] = []

    async def receive(self) -> T:
        """Wait for the next item. Cancellation never loses an item."""
        if not self._buffer:
            self._buffer = await self._lists.receive()
        return self._buffer.pop(0)

    def receive_nowait(self) -> T:
        """Return the next item, or raise `trio.WouldBlock`."""
        if not self._buffer:
            self._buffer = self._lists.receive_nowait()
        return self._buffer.pop(0)

    def close(self) -> None:
        self._lists.close()


async def consume_items(
    session: BrokerSession, queue: str, *, prefetch: int, capacity: int, exclusive: bool = True
) -> ItemReceiver[RawDelivery]:
    deliveries, received = trio.open_memory_channel[list[RawDelivery]](capacity)
    await session.consume(queue, prefetch=prefetch, deliveries=deliveries, exclusive=exclusive)
    return ItemReceiver(received)


async def receive_results(session: BrokerSession, count: int) -> dict[int, PublishResult]:
    """Wait for `count` publish results and return them by publish id. Fail if the last batch holds more."""
    results: list[PublishResult] = []
    while len(results) < count:
        results += await session.results.receive()
    assert len(results) == count
    return {result.id: result for result in results}
