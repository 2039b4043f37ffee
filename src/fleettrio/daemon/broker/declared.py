"""Remember what a session has declared, and declare it again.

A broker announces the deletion of a queue to its consumer. It tells nobody about a deleted exchange or binding, and the
connection then stays up but receives nothing. Declaring what exists changes nothing.

A shared resource that this login may not touch is forgotten at the first attempt, because the broker logs each refusal.
"""

from collections.abc import Callable, Sequence

import trio

from fleettrio.core.model.topology import Binding, Exchange, Queue
from fleettrio.daemon.broker.declare import TopologyChannel
from fleettrio.daemon.broker.port import ConsumerLocked, QueueMismatch, RestoreError
from fleettrio.errors import QueueUnavailable, TopologyMissing


class DeclaredTopology:
    """The exchanges and bindings that one session needs, and the queues of those bindings."""

    def __init__(self, is_consumed: Callable[[str], bool]) -> None:
        self._is_consumed = is_consumed
        self._exchanges: dict[str, Exchange] = {}
        self._queues: dict[str, Queue] = {}
        self._bindings: dict[str, dict[Binding, None]] = {}
        """By queue."""
        self._restoring = trio.Lock()
        """Held while a queue is restored, so that this cannot undo an unbinding or a deletion."""

    def add(self, exchanges: Sequence[Exchange], queues: Sequence[Queue], bindings: Sequence[Binding]) -> None:
        self._exchanges |= {exchange.name: exchange for exchange in exchanges}
        self._queues |= {queue.name: queue for queue in queues}
        for binding in bindings:
            self._bindings.setdefault(binding.queue, {})[binding] = None

    async def drop_bindings(self, bindings: Sequence[Binding]) -> None:
        """Forget bindings. Call this before removing them from the broker."""
        async with self._restoring:
            for binding in bindings:
                self._bindings.get(binding.queue, {}).pop(binding, None)

    async def drop_queue(self, name: str) -> None:
        """Forget a queue and its bindings. Call this before deleting it."""
        async with self._restoring:
            self._queues.pop(name, None)
            self._bindings.pop(name, None)

    async def restore(self, setup: TopologyChannel) -> RestoreError | None:
        """See `BrokerSession.restore_topology`."""
        errors: list[RestoreError] = []
        missing: set[str] = set()
        for exchange in list(self._exchanges.values()):
            try:
                is_hidden = await setup.declare([exchange], (), ())
                if is_hidden:
                    del self._exchanges[exchange.name]
            except (TopologyMissing, QueueMismatch) as error:
                errors.append(error)
                missing.add(exchange.name)
        for name in list(self._bindings):
            try:
                async with self._restoring:
                    await self._restore_queue(setup, name, missing)
            except (TopologyMissing, QueueMismatch, ConsumerLocked) as error:
                errors.append(error)
            except QueueUnavailable:
                continue  # it still exists, and its consumer reports the outage
        return errors[0] if errors else None

    async def _restore_queue(self, setup: TopologyChannel, name: str, missing_exchanges: set[str]) -> None:
        queue, bindings = self._queues.get(name), self._bindings.get(name, {})
        if queue is not None and not (bindings or queue.shared):  # an inbox is unbound before it is deleted
            return
        if queue is not None and not self._is_consumed(name):
            is_hidden = await setup.declare((), [queue], ())
            if is_hidden:
                del self._queues[name]
        for binding in list(bindings):
            if binding.exchange in missing_exchanges:
                continue
            try:
                is_permitted = await setup.bind(binding)
            except TopologyMissing:
                missing_exchanges.add(binding.exchange)
                raise
            if not is_permitted:
                del bindings[binding]
