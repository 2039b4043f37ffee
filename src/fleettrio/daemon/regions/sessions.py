"""The broker sessions of a relay, which turn deliveries and confirms into events."""

import contextlib
import itertools
import secrets
from collections.abc import AsyncIterator, Callable, Sequence

import trio

from fleettrio._util.observe import COUNTERS, get_logger
from fleettrio.config.broker import BrokerSettings
from fleettrio.config.regions import RegionsSection
from fleettrio.core.model.actions import Ack, Reject
from fleettrio.core.model.topology import Binding, Queue
from fleettrio.daemon.broker.port import (
    BrokerSession,
    ConsumerCancelled,
    OpenSession,
    PublishResult,
    PublishStatus,
    RawDelivery,
)
from fleettrio.daemon.fleet.backoff import SESSION_ERRORS, Backoff
from fleettrio.daemon.fleet.upkeep import run_restores
from fleettrio.daemon.regions.routing import model, topology
from fleettrio.daemon.regions.routing.links import wanted_connections
from fleettrio.daemon.regions.routing.sender import PREFETCH
from fleettrio.errors import SessionLost, first_of

MAX_UNCONFIRMED_BYTES = 32 * 1024 * 1024
"""Above this, a session drops packets instead of buffering them, for example during a broker alarm."""

ToEvent = Callable[[Sequence[RawDelivery]], model.Event]

log = get_logger("relay")


def _as_refusal(result: PublishResult) -> PublishResult:
    """Count a nack from an unavailable queue as a refusal. Sending its batch again would block the whole lane."""
    is_unavailable = result.detail == PublishStatus.UNAVAILABLE
    return PublishResult(result.id, PublishStatus.UNAVAILABLE) if is_unavailable else result


class RelaySession:
    """One open session. Its tasks run in `nursery`, and pass their events to `post`."""

    def __init__(self, broker: BrokerSession, nursery: trio.Nursery, post: Callable[[model.Event], None]) -> None:
        self.broker = broker
        self._nursery = nursery
        self._post = post
        self._consumers: dict[str, trio.MemorySendChannel[list[RawDelivery]]] = {}
        self._unconfirmed: dict[int, int] = {}
        self._packets: dict[int, model.SentPacket] = {}
        self._unconfirmed_bytes = 0
        nursery.start_soon(broker.run_until_lost)
        nursery.start_soon(run_restores, broker)
        nursery.start_soon(self._run_results)
        nursery.start_soon(self._run_events)

    async def subscribe(self, queue: Queue, binding: Binding, to_event: ToEvent) -> None:
        """Declare, bind and consume a queue."""
        await self.broker.declare((topology.RELAY_EXCHANGE,), (queue,), (binding,))
        await self.consume(queue.name, to_event)

    async def consume(self, queue: str, to_event: ToEvent) -> None:
        send, receive = trio.open_memory_channel[list[RawDelivery]](2 * PREFETCH)
        self._consumers[queue] = send
        await self.broker.consume(queue, prefetch=PREFETCH, deliveries=send)
        self._nursery.start_soon(self._run_deliveries, receive, to_event)

    async def release(self, queue: str) -> None:
        self._consumers.pop(queue).close()
        await self.broker.release(queue)

    def publish(self, action: model.Publish) -> None:
        if action.may_drop:
            if self._unconfirmed_bytes > MAX_UNCONFIRMED_BYTES:
                COUNTERS.count("relay-dropped", "congested")
                return
            for message in action.messages:
                size = self._unconfirmed[message.id] = len(message.body) + 1024  # allows for the headers
                self._unconfirmed_bytes += size
                if action.sent:
                    self._packets[message.id] = action.sent
        self.broker.publish(action.messages)

    async def _run_deliveries(self, batches: trio.MemoryReceiveChannel[list[RawDelivery]], to_event: ToEvent) -> None:
        async for deliveries in batches:
            self._post(to_event(deliveries))

    async def _run_results(self) -> None:
        async for results in self.broker.results:
            if awaited := [_as_refusal(result) for result in results if result.id not in self._unconfirmed]:
                if lost := next((result for result in awaited if result.status is PublishStatus.UNKNOWN), None):
                    raise SessionLost(lost.detail)
                self._post(model.PublishesSettled(awaited))
            for result in results:
                self._unconfirmed_bytes -= self._unconfirmed.pop(result.id, 0)
                if (sent := self._packets.pop(result.id, None)) and result.status is PublishStatus.REJECTED:
                    self._post(model.PublishesSettled((), (sent,)))

    async def _run_events(self) -> None:
        async for event in self.broker.events:
            if isinstance(event, ConsumerCancelled):
                raise SessionLost(f"the consumer of {event.queue} ended: {event.reason}")


class RelaySessions:
    """Opens sessions, and keeps those with the neighbours' brokers open."""

    def __init__(self, open_session: OpenSession, post: Callable[[model.Event], None]) -> None:
        self._open_session = open_session
        self._post = post
        self._epochs = itertools.count(1)
        self._dialling: dict[tuple[model.Connection, BrokerSettings], trio.CancelScope] = {}
        self._by_connection: dict[model.Connection, RelaySession] = {}
        self._by_epoch: dict[int, BrokerSession] = {}
        self.errors: dict[model.Connection, str] = {}
        """Why each connection that is being retried last failed."""

    @contextlib.asynccontextmanager
    async def open(
        self, connection: model.Connection, settings: BrokerSettings, key: str
    ) -> AsyncIterator[RelaySession]:
        """Open a session that receives the packets for `key`. Its loss cancels the block and raises `SessionLost`."""
        async with self._open_session(settings, next(self._epochs)) as broker, trio.open_nursery() as nursery:
            session = RelaySession(broker, nursery, self._post)
            self._by_epoch[broker.epoch] = broker
            try:
                await session.subscribe(*topology.link_queue(key, secrets.token_hex(4)), model.PacketsArrived)
                self._by_connection[connection] = session
                self.errors.pop(connection, None)
                self._post(model.ConnectionsChanged(frozenset(self._by_connection)))
                yield session
            finally:
                del self._by_epoch[broker.epoch]
                if self._by_connection.get(connection) is session:
                    del self._by_connection[connection]
                    self._post(model.ConnectionsChanged(frozenset(self._by_connection)))
            nursery.cancel_scope.cancel()

    def publish(self, action: model.Publish) -> None:
        if session := self._by_connection.get(action.connection):
            session.publish(action)

    def settle(self, action: Ack | Reject) -> None:
        if broker := self._by_epoch.get(action.tag.epoch):
            (broker.ack if isinstance(action, Ack) else broker.reject)(action.tag)

    def dial(self, section: RegionsSection, nursery: trio.Nursery) -> None:
        """Start and stop connections to match the configuration. Those that it leaves unchanged stay open."""
        wanted = wanted_connections(section).items()
        for connection, settings in [entry for entry in self._dialling if entry not in wanted]:
            self._dialling.pop((connection, settings)).cancel()
            self.errors.pop(connection, None)
        for entry in wanted:
            if entry not in self._dialling:
                scope = self._dialling[entry] = trio.CancelScope()
                nursery.start_soon(self._keep_open, *entry, section.name, scope)

    async def _keep_open(
        self, connection: model.Connection, settings: BrokerSettings, region: str, scope: trio.CancelScope
    ) -> None:
        backoff, key = Backoff(), topology.link_key(region, connection.lane, connection.index)
        with scope:
            while True:
                try:
                    async with self.open(connection, settings, key):
                        await trio.sleep_forever()
                except* SESSION_ERRORS as group:
                    error = str(first_of(group))
                    if self.errors.get(connection) != error:
                        log.warning(
                            "link connection lost", region=connection.region, lane=connection.lane, reason=error
                        )
                    self.errors[connection] = error
                    delay_s = backoff.next_delay(first_of(group))
                await trio.sleep(delay_s)
