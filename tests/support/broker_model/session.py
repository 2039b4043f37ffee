"""Run the production `AmqpSession` on the model broker, for tests under Trio.

`MemoryBroker().open` is an `OpenSession`. Only the session's two connections are replaced. Frames from the broker
arrive immediately unless `MemoryLink.is_held` is set, and each call advances the model to Trio's current time.
"""

import contextlib
import math
from collections.abc import AsyncIterator, Callable, Sequence
from types import SimpleNamespace
from typing import Any

import trio

from fleettrio.config.broker import BrokerSettings
from fleettrio.core.model.broker_software import BrokerSoftware
from fleettrio.daemon.broker.connection import AmqpChannel, DeliveryCallback, ResultCallback
from fleettrio.daemon.broker.port import (
    Lanes,
    LinkBlocked,
    LinkUnblocked,
    PublishResult,
    PublishStatus,
    RawDelivery,
    RawPublish,
    SessionEvent,
    Traffic,
)
from fleettrio.daemon.broker.session import AmqpSession
from fleettrio.errors import SessionLost
from fleettrio.ids import Seconds, Tag
from fleettrio.wire.headers import MAX_TABLE, table_size
from tests.support.broker_model.broker import ModelBroker, ModelChannel, Unanswered
from tests.support.broker_model.frames import (
    Blocked,
    Cancelled,
    ChannelClosed,
    Confirmed,
    ConnectionClosed,
    Delivered,
    Frame,
    Returned,
    Unblocked,
)
from tests.support.broker_model.message import Message

_SHORT_STRING = 255

SETTINGS = BrokerSettings(uris=("memory:",))


def _ignore(*_: object) -> None:
    """Do nothing. This is the default callback."""


class MemoryChannel:
    """A `fleettrio.daemon.broker.connection.AmqpChannel` backed by a `ModelChannel`."""

    def __init__(
        self,
        link: MemoryLink,
        channel: ModelChannel,
        on_results: ResultCallback,
        on_closed: Callable[[AmqpChannel, str], None],
        on_cancelled: Callable[[], None],
    ) -> None:
        self._link = link
        self._channel = channel
        self._on_results = on_results
        self._on_closed = on_closed
        self._on_cancelled = on_cancelled
        self._deliver: DeliveryCallback = _ignore
        self._unconfirmed: dict[int, int] = {}
        self._returned: set[int] = set()
        self.serial = channel.number

    @property
    def is_closed(self) -> bool:
        return self._channel.is_closed

    async def call(self, what: str, method: str, **arguments: Any) -> Any:
        return await self._link.call(what, lambda: getattr(self, f"_{method}")(**arguments))

    def _exchange_declare(
        self, *, exchange: str, exchange_type: str = "", durable: bool = True, passive: bool = False
    ) -> Any:
        self._channel.declare_exchange(exchange, exchange_type, durable=durable, passive=passive)
        return SimpleNamespace()  # None would mean that the exchange does not exist

    def _queue_declare(self, *, queue: str, **arguments: Any) -> Any:
        ready, consumers = self._channel.declare_queue(queue, **arguments)
        return SimpleNamespace(message_count=ready, consumer_count=consumers)

    def _queue_bind(self, **binding: str) -> None:
        self._channel.bind(**binding)

    def _queue_unbind(self, **binding: str) -> None:
        self._channel.unbind(**binding)

    def _queue_delete(self, *, queue: str, if_empty: bool) -> None:
        self._channel.delete_queue(queue, if_empty=if_empty)

    def _basic_cancel(self, *, consumer_tag: str) -> None:
        self._channel.cancel(consumer_tag)

    def _close(self) -> None:
        self._channel.close()
        self._link.forget(self.serial)

    async def consume(self, queue: str, *, prefetch: int, exclusive: bool, deliver: DeliveryCallback) -> str:
        self._link.broker.consume_calls.append(queue)
        self._deliver = deliver
        started = await self._link.call(
            f"consumer of {queue}",
            lambda: self._channel.consume(queue, prefetch=prefetch, exclusive=exclusive),
        )
        return str(started)

    async def get(self, queue: str) -> RawDelivery | None:
        found = await self._link.call(f"head of {queue}", lambda: self._channel.get(queue))
        return None if found is None else self._delivery(found)

    def ack(self, delivery: int) -> None:
        self._channel.ack(delivery)
        self._link.broker.pass_time()

    def reject(self, delivery: int, *, requeue: bool) -> None:
        self._channel.reject(delivery, requeue=requeue)
        self._link.broker.pass_time()

    def publish(self, messages: Sequence[RawPublish]) -> None:
        for message in messages:
            self._publish(message)

    def _publish(self, message: RawPublish) -> None:
        self._link.broker.published.append(message)
        if self.is_closed:
            self._report(message.id, PublishStatus.UNKNOWN, "not sent: its AMQP channel is closed")
            return
        size = table_size(message.headers)
        if size > MAX_TABLE or len(message.routing_key.encode()) > _SHORT_STRING:
            self._report(message.id, PublishStatus.NACKED, f"not sent: headers ({size} bytes) or routing key too long")
            return
        number = self._channel.publish(
            Message(
                exchange=message.exchange,
                routing_key=message.routing_key,
                body=message.body,
                headers=dict(message.headers),
                expiration_ms=message.expiration_ms if message.expiration_ms > 0 else None,
                content_type=message.content_type,
                persistent=message.persistent,
            ),
            mandatory=message.mandatory,
        )
        self._unconfirmed[number] = message.id
        self._link.broker.pass_time()

    # Frames from the broker

    def handle_frame(self, frame: Frame) -> None:
        match frame:
            case Delivered():
                self._deliver([self._delivery(frame)])
            case Returned(_, number, _):
                self._returned.add(number)
            case Confirmed(_, number, ok):
                self._handle_confirm(number, ok)
            case Cancelled():
                self._on_cancelled()

    def _delivery(self, frame: Delivered) -> RawDelivery:
        return RawDelivery(
            tag=Tag(self._link.epoch, self.serial, frame.delivery),
            queue=frame.queue,
            exchange=frame.message.exchange,
            routing_key=frame.message.routing_key,
            redelivered=frame.redelivered,
            headers=frame.message.read_headers(),
            body=frame.message.body,
        )

    def _handle_confirm(self, number: int, ok: bool) -> None:
        publish_id = self._unconfirmed.pop(number, None)
        if publish_id is None:
            return
        if not ok:
            self._report(publish_id, PublishStatus.NACKED, "the broker refused it: a queue is full")
        elif number in self._returned:
            self._report(publish_id, PublishStatus.UNROUTABLE, "no queue is bound to this routing key")
        else:
            self._report(publish_id, PublishStatus.CONFIRMED, "")

    def _report(self, publish_id: int, status: PublishStatus, detail: str) -> None:
        self._on_results([PublishResult(publish_id, status, detail)])

    def handle_closed(self, reason: str) -> None:
        for publish_id in self._unconfirmed.values():
            self._report(publish_id, PublishStatus.UNKNOWN, f"no confirm: {reason}")
        self._unconfirmed.clear()
        self._on_closed(self, reason)


class MemoryBroker:
    """Opens sessions on a model broker and records their activity for tests to inspect."""

    def __init__(self, model: ModelBroker | None = None) -> None:
        self.model = model or ModelBroker(vhost="memory")
        self.sessions: list[MemorySession] = []
        self.links: list[MemoryLink] = []
        """The open connections."""
        self.published: list[RawPublish] = []
        """Every attempted publish."""
        self.consume_calls: list[str] = []
        self.confirms = True
        """If false, confirms are withheld until `MemorySession.confirm_all`."""
        self._started = self.model.now
        self._activity = trio.Event()

    @property
    def dead(self) -> list[Message]:
        """The messages in `fleet.dlq`."""
        queue = self.model.queues.get("fleet.dlq")
        return [entry.message for entry in queue.ready] if queue else []

    def pass_time(self) -> None:
        """Advance the model to Trio's current time and deliver the resulting frames."""
        self.model.advance(self._started + round(trio.current_time() * 1000))
        self.flush()

    async def run_timers(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Handle the model's deadlines on time, even when no client makes a call. Run until cancelled."""
        task_status.started()
        while True:
            self._activity = trio.Event()
            due = self.model.next_deadline()
            with trio.move_on_at(math.inf if due is None else (due - self._started) / 1000):
                await self._activity.wait()
            self.pass_time()

    def flush(self) -> None:
        """Deliver pending frames to every link that is not held."""
        self._activity.set()
        for link in list(self.links):
            while link.connection.outgoing and not link.is_held:
                link.handle_frame(link.connection.outgoing.popleft())

    @contextlib.asynccontextmanager
    async def open(self, settings: BrokerSettings, epoch: int) -> AsyncIterator[MemorySession]:
        """Open a session, as `OpenSession` does. Connecting always succeeds and closing never blocks."""
        session = MemorySession(self, settings, epoch)
        self.sessions.append(session)
        try:
            await session.start()
            yield session
        finally:
            session.mark_closed()
            for link in (session.publishing, session.consuming):
                link.close()
            session.abandon_pending()

    @contextlib.asynccontextmanager
    async def open_lanes(self, settings: BrokerSettings, epoch: int) -> AsyncIterator[Lanes]:
        """Open a session for each lane, as `OpenLanes` does."""
        first, second = Lanes.epochs(epoch)
        async with self.open(settings, first) as control, self.open(settings, second) as data:
            data.declare_through(control.consuming)
            yield Lanes(control, data)


class MemorySession(AmqpSession):
    """A session over two model connections, with methods that inject faults."""

    def __init__(self, broker: MemoryBroker, settings: BrokerSettings, epoch: int) -> None:
        self.publishing = MemoryLink(broker, "publishing", settings, epoch)
        self.consuming = MemoryLink(broker, "consuming", settings, epoch)
        super().__init__(self.publishing, self.consuming, epoch)

    def lose(self, reason: str = "reset") -> None:
        """Drop both connections."""
        for link in (self.publishing, self.consuming):
            link.connection.lose(reason)
            link.broker.flush()

    def block(self, reason: str = "memory") -> None:
        self.publishing.connection.block(reason)
        self.publishing.broker.flush()

    def unblock(self) -> None:
        self.publishing.connection.unblock()
        self.publishing.broker.flush()

    def cancel_consumer(self, queue: str) -> None:
        self.consuming.broker.model.cancel_consumers(queue)
        self.consuming.broker.flush()

    def confirm_all(self) -> None:
        """Deliver the confirms withheld while `MemoryBroker.confirms` was false."""
        self.publishing.release_confirms()


class MemoryLink:
    """A `fleettrio.daemon.broker.connection.Link` backed by a `ModelConnection`."""

    io_path = ("model", "in-memory broker")
    cluster_name = ""

    def __init__(self, broker: MemoryBroker, role: str, settings: BrokerSettings, epoch: int) -> None:
        self.broker = broker
        self.connection = broker.model.connect(role)
        self.epoch = epoch
        self.is_held = False
        """If true, frames stay in `connection.outgoing`, as on a slow network."""
        self.last_received = Seconds(trio.current_time())
        self._role = role
        self._limit_s = settings.call_limit_s
        self._channels: dict[int, MemoryChannel] = {}
        self._withheld: list[Confirmed] = []
        self._on_lost: Callable[[SessionLost], None] = lambda _: None
        self._on_event: Callable[[SessionEvent], None] = lambda _: None
        broker.links.append(self)

    @property
    def is_closed(self) -> bool:
        return self.connection.is_lost

    @property
    def traffic(self) -> Traffic:
        """The model counts no bytes, and its heartbeats arrive unless the link is held."""
        return Traffic(0, 0, self.last_received if self.is_held else Seconds(trio.current_time()))

    @property
    def software(self) -> BrokerSoftware:
        return BrokerSoftware("LavinMQ", "2.8.2") if self.broker.model.is_lavinmq else BrokerSoftware("RabbitMQ")

    def watch(self, on_lost: Callable[[SessionLost], None], on_event: Callable[[SessionEvent], None]) -> None:
        self._on_lost, self._on_event = on_lost, on_event

    async def call(self, what: str, method: Callable[[], Any]) -> Any:
        """Make a synchronous AMQP call. Like the real adapter, raise `SessionLost` if there is no reply."""
        await trio.lowlevel.cancel_shielded_checkpoint()
        self.broker.pass_time()
        try:
            return method()
        except Unanswered as error:
            lost = SessionLost(f"{what}: {error}")
        finally:
            self.broker.flush()
        if not self.is_closed:
            with trio.CancelScope(shield=True):
                await trio.sleep(self._limit_s)
            lost = SessionLost(f"{what}: the broker did not answer within {self._limit_s:g} s")
        self._on_lost(lost)
        raise lost

    async def open_channel(
        self,
        *,
        on_results: ResultCallback | None = None,
        on_closed: Callable[[AmqpChannel, str], None] | None = None,
        on_cancelled: Callable[[], None] | None = None,
        min_timeout_s: float = 0.0,
    ) -> AmqpChannel:
        if self.is_closed:
            raise SessionLost(f"the {self._role} connection is closed")
        what = f"an AMQP channel of the {self._role} connection"
        opened = await self.call(what, lambda: self.connection.open_channel(confirms=on_results is not None))
        channel = MemoryChannel(self, opened, on_results or _ignore, on_closed or _ignore, on_cancelled or _ignore)
        self._channels[opened.number] = channel
        return channel

    def handle_frame(self, frame: Frame) -> None:
        self.last_received = Seconds(trio.current_time())
        match frame:
            case Blocked(reason):
                self._on_event(LinkBlocked(reason))
            case Unblocked():
                self._on_event(LinkUnblocked())
            case ConnectionClosed(text):
                self._on_lost(SessionLost(f"the {self._role} connection was closed: {text}"))
                self._close_channels(text)
            case Confirmed() if not self.broker.confirms:
                self._withheld.append(frame)
            case ChannelClosed(number, _, text):
                self._channels.pop(number).handle_closed(text)
            case _:
                if frame.channel in self._channels:
                    self._channels[frame.channel].handle_frame(frame)

    def release_confirms(self) -> None:
        withheld, self._withheld = self._withheld, []
        for frame in withheld:
            if frame.channel in self._channels:
                self._channels[frame.channel].handle_frame(frame)

    def forget(self, number: int) -> None:
        """Remove a channel that the client closed."""
        self._channels.pop(number).handle_closed("closed")

    def close(self) -> None:
        if not self.is_closed:
            self.connection.lose("closed")
            self.connection.outgoing.clear()
        self._close_channels("closed")
        self.broker.links.remove(self)
        self.broker.flush()

    def _close_channels(self, reason: str) -> None:
        channels, self._channels = list(self._channels.values()), {}
        for channel in channels:
            channel.handle_closed(reason)
