"""A broker session over two connections: one for consuming and acks, and one for publishing.

During a resource alarm the broker stops reading from publishing connections, so acks need a separate connection.

- Every publish gets exactly one result, however the session ends.
- A delivery tag is valid only on its own channel in its own session.
- The failure of one consumer is reported as an event. Losing either connection ends the session, and so does
  losing the publishing channel, unless one message caused that (`publisher`).
"""

import contextlib
import functools
import itertools
from collections.abc import Iterator, Sequence

import trio

from fleettrio._util.observe import failpoint
from fleettrio.config.broker import QueueType
from fleettrio.core.model.broker_software import BrokerSoftware
from fleettrio.core.model.topology import Binding, Exchange, Queue
from fleettrio.daemon.broker import quorum
from fleettrio.daemon.broker.bundles import Unsettled, dead_letter, split
from fleettrio.daemon.broker.connection import AmqpChannel, Link, Refused
from fleettrio.daemon.broker.declare import MISMATCH, TopologyChannel, close_channel, translate_refusal
from fleettrio.daemon.broker.declared import DeclaredTopology
from fleettrio.daemon.broker.port import (
    ConsumerCancelled,
    ConsumerLocked,
    LinkBlocked,
    PublishResult,
    PublishStatus,
    RawDelivery,
    RawPublish,
    RestoreError,
    SessionEvent,
    Traffic,
)
from fleettrio.daemon.broker.publisher import QueueProbe, SessionPublisher
from fleettrio.errors import CallTimedOut, ProtocolMisuse, QueueUnavailable, SessionLost
from fleettrio.ids import Seconds, Tag

_RESULT_CAPACITY = 65_536
"""Capacity of the result channel, in batches. It exceeds any publishing window, so filling it is a bug."""
_EVENT_CAPACITY = 4_096
_FIRST_OWN_ID = 2**62
_UPKEEP_TIMEOUT_S = 90.0
"""A call that times out ends the session. One that nobody waits for must not do so before the heartbeats would."""

CLOSED = "the session is closed"
BROKER_CANCELLED = "the broker cancelled the consumer: its queue is gone, or an acknowledgement timed out"


class _Consumer:
    """A consumed queue and its AMQP channel. The channel stays open for acks after the consumer is cancelled."""

    def __init__(self, queue: str) -> None:
        self.queue = queue
        self.channel: AmqpChannel | None = None
        self.tag = ""
        """The consumer tag, or empty while the queue is not being consumed."""
        self.ended_early = ""
        """The reason, if the broker ended the consumer before the call that started it returned."""
        self.was_cancelled = False
        """Whether the broker has cancelled a consumer on this channel."""
        self.deliveries: trio.MemorySendChannel[list[RawDelivery]] | None = None
        self.paused_tag = ""
        """The tag of a quorum queue's consumer that has been stopped without telling the broker."""
        self.is_stopping = False
        self.prefetch = 0
        self.unsettled = Unsettled()


class AmqpSession:
    """An implementation of `fleettrio.daemon.broker.port.BrokerSession` on two `Link` connections."""

    def __init__(
        self,
        publishing: Link,
        consuming: Link,
        epoch: int,
        *,
        queue_type: QueueType = "classic",
        probe: QueueProbe | None = None,
    ) -> None:
        self.epoch = epoch
        self._publishing = publishing
        self._consuming = self._declaring = consuming
        self._send_results, self.results = trio.open_memory_channel[list[PublishResult]](_RESULT_CAPACITY)
        self._send_event, self.events = trio.open_memory_channel[SessionEvent](_EVENT_CAPACITY)
        self._lost = trio.Event()
        self._error: Exception = SessionLost("the session has not started")
        self._idle_setups: list[TopologyChannel] = []
        self.queue_type = queue_type
        self._is_quorum = queue_type == "quorum"
        self._declared = DeclaredTopology(self._is_consumed)
        self._publisher = SessionPublisher(
            publishing, self._on_results, self._fail, is_quorum=self._is_quorum, probe=probe, split=self._split
        )
        self._running = trio.Lock()
        self._run_scope = trio.CancelScope()
        self._consumers: dict[str, _Consumer] = {}
        self._released: set[str] = set()
        """The quorum queues that may still count a consumer of this session."""
        self._browsed: dict[str, AmqpChannel] = {}
        self._browsing = trio.Lock()
        self._channels: dict[int, AmqpChannel] = {}
        self._by_channel: dict[int, _Consumer] = {}
        self._members: dict[int, tuple[int, ...]] = {}
        """The publish ids in each bundle that has no result yet."""
        self._rejected: dict[int, Tag] = {}
        """The members of bundles that are on their way to the dead-letter exchange, by publish id."""
        self._own_ids = itertools.count(_FIRST_OWN_ID)

    async def start(self) -> None:
        """Watch both connections and open the publishing channel. Raises `SessionLost`."""
        for link in (self._publishing, self._consuming):
            link.watch(self._fail, self._emit)
        await self._publisher.start()

    def mark_closed(self) -> None:
        """Mark the session as closed, so that closing its connections is not reported as a failure."""
        self._fail(SessionLost(CLOSED))

    def abandon_pending(self) -> None:
        """Report every pending publish as `UNKNOWN`. Call this once the connections are closed."""
        self._publisher.abandon_pending()

    @property
    def timed_out(self) -> bool:
        """Whether the session ended because the broker left a request unanswered."""
        return isinstance(self._error, CallTimedOut)

    @property
    def io_path(self) -> tuple[str, str]:
        return self._publishing.io_path

    @property
    def cluster_name(self) -> str:
        return self._publishing.cluster_name

    @property
    def software(self) -> BrokerSoftware:
        return self._publishing.software

    @property
    def last_received(self) -> Seconds:
        return self._publishing.last_received

    @property
    def traffic(self) -> Traffic:
        out, back = self._publishing.traffic, self._consuming.traffic
        return Traffic(out.sent, out.unsent, min(out.silent_since, back.silent_since))

    async def run_until_lost(self) -> None:
        async with self._running:
            if not self._lost.is_set():
                with trio.CancelScope() as self._run_scope:
                    await self._publisher.run()
        raise self._error

    def _fail(self, error: Exception) -> None:
        if not self._lost.is_set():
            self._error = error
            self._lost.set()
            self._publisher.stop(str(error))
            self._run_scope.cancel()

    def _emit(self, event: SessionEvent) -> None:
        if not isinstance(event, ConsumerCancelled):
            self._publisher.set_blocked(isinstance(event, LinkBlocked))
        try:
            self._send_event.send_nowait(event)
        except trio.WouldBlock:
            self._fail(ProtocolMisuse(f"session events are not being read: {_EVENT_CAPACITY} are queued"))

    # Topology

    def declare_through(self, link: Link) -> None:
        """Declare, bind and count through a connection of another session, which must stay open as long as this one."""
        self._declaring = link

    @contextlib.contextmanager
    def _setup(self) -> Iterator[TopologyChannel]:
        """Borrow an idle `TopologyChannel` or create one, so that concurrent declarations do not block each other."""
        setup = self._idle_setups.pop() if self._idle_setups else TopologyChannel(self._declaring, self.queue_type)
        try:
            yield setup
        finally:
            self._idle_setups.append(setup)

    async def declare(
        self, exchanges: Sequence[Exchange], queues: Sequence[Queue], bindings: Sequence[Binding]
    ) -> None:
        with self._setup() as setup:
            await setup.declare(exchanges, queues, bindings)
        self._declared.add(exchanges, queues, bindings)

    @functools.cached_property
    def _upkeep(self) -> TopologyChannel:
        return TopologyChannel(self._declaring, self.queue_type, min_timeout_s=_UPKEEP_TIMEOUT_S)

    def _is_consumed(self, queue: str) -> bool:
        return queue in self._consumers and bool(self._consumers[queue].tag)

    async def restore_topology(self) -> RestoreError | None:
        return await self._declared.restore(self._upkeep)

    async def ready_counts(self, queues: Sequence[str]) -> dict[str, int]:
        ready = {}
        for queue in queues:
            with contextlib.suppress(ConsumerLocked, QueueUnavailable):
                if counts := await self._upkeep.counts(queue):
                    ready[queue] = counts.ready
        return ready

    async def unbind(self, bindings: Sequence[Binding]) -> None:
        if not bindings:
            return
        await self._declared.drop_bindings(bindings)
        with self._setup() as setup:
            await setup.unbind(bindings)

    async def message_count(self, queue: str) -> int | None:
        with self._setup() as setup:
            counts = await setup.counts(queue)
        return None if counts is None else counts.ready

    async def delete_queue(self, queue: str, *, if_empty: bool = True) -> bool:
        if self._is_consumed(queue):
            raise ProtocolMisuse(f"cannot delete queue {queue} while consuming it; call stop_consuming() first")
        await self._declared.drop_queue(queue)
        consumer = self._consumers.get(queue)
        if if_empty and self._is_quorum:
            if self.unacked_count(queue):
                return False
            await self.release(queue)
            with self._setup() as setup:
                is_empty = await quorum.is_empty(self._consuming, setup, queue, was_released=self._take_released(queue))
                return is_empty and await setup.delete_queue(queue, if_empty=False)
        channel = consumer.channel if consumer is not None else None
        if channel is None or channel.is_closed:
            with self._setup() as setup:
                return await setup.delete_queue(queue, if_empty=if_empty)
        # Delete on the consumer's channel, after its rejects: the broker drops unacked deliveries with the queue.
        with translate_refusal(f"queue {queue}", queue):
            try:
                await channel.call(f"queue {queue}", "queue_delete", queue=queue, if_empty=if_empty)
            except Refused as refused:
                if if_empty and refused.code == MISMATCH:
                    return False
                raise
        await channel.call(f"channel of {queue}", "close")
        return True

    # Consuming

    async def consume(
        self,
        queue: str,
        *,
        prefetch: int,
        deliveries: trio.MemorySendChannel[list[RawDelivery]],
        exclusive: bool = True,
        credit: int = 0,
    ) -> None:
        if deliveries.statistics().max_buffer_size < 2 * prefetch:
            raise ProtocolMisuse(f"queue {queue}: its memory channel must hold twice the prefetch of {prefetch}")
        if queue in self._consumers and self._consumers[queue].was_cancelled:
            # After a consumer timeout, RabbitMQ 4.3 keeps the consumer, which could again become the single active one.
            await self.release(queue)
        consumer = self._consumers.setdefault(queue, _Consumer(queue))
        if consumer.tag:
            raise ProtocolMisuse(f"queue {queue} is already being consumed")
        consumer.deliveries = deliveries
        if consumer.paused_tag:
            consumer.tag, consumer.paused_tag = consumer.paused_tag, ""
            self._pass_on(consumer)
            return
        if consumer.channel is None or consumer.channel.is_closed:
            if exclusive and self._is_quorum:
                with self._setup() as setup:
                    await quorum.require_unused(setup, queue, was_released=self._take_released(queue))
            consumer.channel = await self._consuming.open_channel(
                on_closed=functools.partial(self._channel_closed, consumer),
                on_cancelled=functools.partial(self._on_cancelled, consumer),
            )
            self._channels[consumer.channel.serial] = consumer.channel
            self._by_channel[consumer.channel.serial] = consumer
            consumer.unsettled = Unsettled()
        consumer.prefetch = prefetch
        consumer.ended_early = ""
        with translate_refusal(f"consumer of {queue}", queue):
            consumer.tag = await consumer.channel.consume(
                queue,
                prefetch=credit or prefetch,
                exclusive=exclusive,
                deliver=functools.partial(self._deliver, consumer),
            )
        if consumer.ended_early:
            self._on_consumer_ended(consumer, consumer.ended_early)

    def _deliver(self, consumer: _Consumer, batch: list[RawDelivery]) -> None:
        if consumer.deliveries is None or batch[0].tag.channel not in self._by_channel:
            return  # the channel is closing, so the broker requeues these deliveries
        consumer.unsettled.add(batch)
        self._pass_on(consumer)

    def _pass_on(self, consumer: _Consumer) -> None:
        if consumer.deliveries is None or consumer.paused_tag:
            return
        if consumer.is_stopping and consumer.unsettled.has_had_bundle:  # more than the prefetch may be under way
            return
        if not (batch := consumer.unsettled.take(consumer.prefetch)):
            return
        try:
            consumer.deliveries.send_nowait(batch)
        except trio.BrokenResourceError, trio.ClosedResourceError:
            return  # the receiver is gone; the broker requeues these deliveries when the channel closes
        except trio.WouldBlock:
            self._fail(ProtocolMisuse(f"queue {batch[0].queue}: unacknowledged deliveries exceed the prefetch limit"))

    def _channel_closed(self, consumer: _Consumer, channel: AmqpChannel, reason: str) -> None:
        self._channels.pop(channel.serial, None)
        self._by_channel.pop(channel.serial, None)
        if consumer.channel is channel:
            self._on_consumer_ended(consumer, f"its AMQP channel was closed: {reason}")

    def _on_cancelled(self, consumer: _Consumer) -> None:
        consumer.was_cancelled = True
        self._on_consumer_ended(consumer, BROKER_CANCELLED)

    def _on_consumer_ended(self, consumer: _Consumer, reason: str) -> None:
        """Report that the broker ended a consumer, unless the whole connection was lost."""
        consumer.paused_tag = ""
        consumer.unsettled.withheld.clear()
        if self._lost.is_set() or self._consuming.is_closed:
            consumer.tag = ""
        elif consumer.tag:
            consumer.tag = ""
            self._emit(ConsumerCancelled(consumer.queue, reason))
        else:
            consumer.ended_early = reason

    async def stop_consuming(self, queue: str, *, requeue: Sequence[Tag] = ()) -> None:
        consumer = self._consumers.get(queue)
        if consumer is None or consumer.channel is None:
            return
        channel, tag = consumer.channel, consumer.tag
        consumer.tag = ""
        if self._is_quorum:
            # Basic.Cancel would reorder the deliveries that are under way. Closing the channel does not, but must
            # wait while the caller has deliveries to settle.
            consumer.paused_tag = consumer.paused_tag or tag
            if requeue or not self.unacked_count(queue):
                await self.release(queue)
            return
        unsettled = consumer.unsettled
        if tag:
            consumer.is_stopping = True
            try:
                # A refusal means that the channel has closed, which ends the consumer and requeues its deliveries.
                with contextlib.suppress(Refused):
                    await channel.call(f"consumer of {queue}", "basic_cancel", consumer_tag=tag)
            finally:
                consumer.is_stopping = False
        for each in requeue:
            if self._channel_of(each) is channel and unsettled.settle(each, is_whole=True):
                channel.reject(each.delivery, requeue=True)
        while unsettled.withheld:
            channel.reject(unsettled.withheld.popleft()[0].tag.delivery, requeue=True)

    def unacked_count(self, queue: str) -> int:
        consumer = self._consumers.get(queue)
        if consumer is None or consumer.channel is None or consumer.channel.serial not in self._by_channel:
            return 0
        return consumer.unsettled.count

    # Browsing

    async def get(self, queue: str) -> RawDelivery | None:
        async with self._browsing:
            channel = self._browsed.get(queue)
            if channel is None or channel.is_closed:
                channel = await self._consuming.open_channel(on_closed=self._browsing_ended)
                self._browsed[queue] = self._channels[channel.serial] = channel
        with translate_refusal(f"queue {queue}", queue):
            return await channel.get(queue)

    async def release(self, queue: str) -> None:
        await close_channel(self._browsed.pop(queue, None), f"channel of {queue}")
        if (consumer := self._consumers.pop(queue, None)) is not None:
            consumer.deliveries, consumer.tag = None, ""
            if self._is_quorum and consumer.channel is not None:
                self._released.add(queue)
            await close_channel(consumer.channel, f"channel of {queue}")

    def _take_released(self, queue: str) -> bool:
        was_released = queue in self._released
        self._released.discard(queue)
        return was_released

    def _browsing_ended(self, channel: AmqpChannel, _error: str) -> None:
        self._channels.pop(channel.serial, None)

    # Acks and rejects

    def ack(self, tag: Tag) -> None:
        channel = self._channel_of(tag)
        if channel is not None and self._settle(tag):
            channel.ack(tag.delivery)

    def reject(self, tag: Tag) -> None:
        channel = self._channel_of(tag)
        if channel is None:
            return
        if not tag.member:
            self._settle(tag)
            channel.reject(tag.delivery, requeue=False)
        elif member := self._by_channel[tag.channel].unsettled.member(tag):
            letter = dead_letter(member, next(self._own_ids))
            self._rejected[letter.id] = tag
            self._publisher.publish([letter])

    def _settle(self, tag: Tag) -> bool:
        """Return whether the broker can be told now, and pass on the deliveries for which that makes room."""
        consumer = self._by_channel.get(tag.channel)
        if consumer is None:
            return True
        is_complete = consumer.unsettled.settle(tag)
        if is_complete and consumer.unsettled.withheld:
            self._pass_on(consumer)
        return is_complete

    def _channel_of(self, tag: Tag) -> AmqpChannel | None:
        return self._channels.get(tag.channel) if tag.epoch == self.epoch else None

    # Publishing

    def publish(self, messages: Sequence[RawPublish]) -> None:
        for message in messages:
            if message.members:
                self._members[message.id] = message.members
        self._publisher.publish(messages)

    def _split(self, bundle: RawPublish) -> list[RawPublish]:
        del self._members[bundle.id]
        return split(bundle)

    def _for_caller(self, results: list[PublishResult]) -> list[PublishResult]:
        """Give each member of a bundle its result, and take out those of this session's own dead letters."""
        separate = []
        for result in results:
            if (tag := self._rejected.pop(result.id, None)) is None:
                if result.id in self._members:
                    failpoint("B1-bundle-confirmed")
                ids = self._members.pop(result.id, [result.id])
                separate += [PublishResult(each, result.status, result.detail) for each in ids]
            elif result.status is not PublishStatus.UNKNOWN:
                self.ack(tag)
        return separate

    def _on_results(self, results: list[PublishResult]) -> None:
        if (self._members or self._rejected) and not (results := self._for_caller(results)):
            return
        try:
            self._send_results.send_nowait(results)
        except trio.WouldBlock:
            self._fail(ProtocolMisuse(f"publish results are not being read: {_RESULT_CAPACITY} batches are queued"))
