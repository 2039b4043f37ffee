"""The model broker behind the port, for tests under Trio: the shipped session over connections that are objects.

`MemoryBroker().open` is an `OpenSession`. `AmqpSession` and `Setup` are the real ones; only the two connections beneath
are the model's. What the broker says is heard at once, unless a link is told to hold it back. Time passes at each call.

A channel of the model broker behind the port (`memory`): calls, deliveries, publishes and what came of them.
"""

from __future__ import annotations

import contextlib
import math
from collections.abc import AsyncIterator, Callable, Sequence
from types import SimpleNamespace
from typing import Any

import trio

from fleettrio.broker.connection import AmqpChannel, DeliveryCallback, ResultCallback
from fleettrio.broker.port import (
    LinkBlocked,
    LinkUnblocked,
    PublishResult,
    PublishStatus,
    RawDelivery,
    RawPublish,
    SessionEvent,
)
from fleettrio.broker.session import AmqpSession
from fleettrio.config.broker import BrokerSettings
from fleettrio.errors import SessionLost
from fleettrio.ids import Seconds, Tag
from fleettrio.testing.broker_model.broker import ModelBroker, ModelChannel, Unanswered
from fleettrio.testing.broker_model.frames import (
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
from fleettrio.testing.broker_model.message import Message
from fleettrio.wire.headers import MAX_TABLE, table_size

__all__ = ("SETTINGS", "MemoryBroker", "MemoryChannel", "MemoryLink", "MemorySession", "nobody")

_SHORT_STRING = 255

SETTINGS = BrokerSettings(uris=("memory:",))


def nobody(*_: object) -> None:
    """For whoever does not want to hear."""


class MemoryChannel:
    """See `links.AmqpChannel`."""

    def __init__(
        self,
        link: MemoryLink,
        channel: ModelChannel,
        decided: ResultCallback,
        closed: Callable[[AmqpChannel, str], None],
        cancelled: Callable[[], None],
    ) -> None:
        self._link = link
        self._channel = channel
        self._decided = decided
        self._closed = closed
        self._cancelled = cancelled
        self._deliver: DeliveryCallback = nobody
        self._open: dict[int, int] = {}
        self._returned: set[int] = set()
        self.serial = channel.number

    @property
    def is_closed(self) -> bool:
        return self._channel.is_closed

    async def call(self, what: str, method: str, **arguments: Any) -> Any:
        return await self._link.ask(what, lambda: getattr(self, f"_{method}")(**arguments))

    def _exchange_declare(
        self, *, exchange: str, exchange_type: str = "", durable: bool = True, passive: bool = False
    ) -> Any:
        self._channel.declare_exchange(exchange, exchange_type, durable=durable, passive=passive)
        return SimpleNamespace()  # an answer: None would say that there is no such exchange

    def _queue_declare(self, *, queue: str, **arguments: Any) -> Any:
        ready, consumers = self._channel.declare_queue(queue, **arguments)
        return SimpleNamespace(message_count=ready, consumer_count=consumers)

    def _queue_bind(self, **ends: str) -> None:
        self._channel.bind(**ends)

    def _queue_unbind(self, **ends: str) -> None:
        self._channel.unbind(**ends)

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
        started = await self._link.ask(
            f"consumer of {queue}",
            lambda: self._channel.consume(queue, prefetch=prefetch, exclusive=exclusive),
        )
        return str(started)

    async def get(self, queue: str) -> RawDelivery | None:
        found = await self._link.ask(f"head of {queue}", lambda: self._channel.get(queue))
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
            self._tell(message.id, PublishStatus.UNKNOWN, "not sent: its AMQP channel is closed")
            return
        size = table_size(message.headers)
        if size > MAX_TABLE or len(message.routing_key.encode()) > _SHORT_STRING:
            self._tell(message.id, PublishStatus.NACKED, f"not sent: {size} bytes of headers, or too long a key")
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
        self._open[number] = message.id
        self._link.broker.pass_time()

    # What the broker says

    def hear(self, frame: Frame) -> None:
        match frame:
            case Delivered():
                self._deliver([self._delivery(frame)])
            case Returned(_, number, _):
                self._returned.add(number)
            case Confirmed(_, number, ok):
                self._decide(number, ok)
            case Cancelled():
                self._cancelled()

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

    def _decide(self, number: int, ok: bool) -> None:
        publish_id = self._open.pop(number, None)
        if publish_id is None:
            return
        if not ok:
            self._tell(publish_id, PublishStatus.NACKED, "the broker refused it: a queue is full")
        elif number in self._returned:
            self._tell(publish_id, PublishStatus.UNROUTABLE, "no queue is bound to this routing key")
        else:
            self._tell(publish_id, PublishStatus.CONFIRMED, "")

    def _tell(self, publish_id: int, verdict: PublishStatus, detail: str) -> None:
        self._decided([PublishResult(publish_id, verdict, detail)])

    def hear_closed(self, why: str) -> None:
        for publish_id in self._open.values():
            self._tell(publish_id, PublishStatus.UNKNOWN, f"no confirm: {why}")
        self._open.clear()
        self._closed(self, why)


class MemoryBroker:
    """A model broker, its sessions, and switches to be unkind with."""

    def __init__(self, model: ModelBroker | None = None) -> None:
        self.model = model or ModelBroker(vhost="memory")
        self.sessions: list[MemorySession] = []
        self.links: list[MemoryLink] = []
        """The connections that are open."""
        self.published: list[RawPublish] = []
        """Everything that was handed over."""
        self.consume_calls: list[str] = []
        self.confirms = True
        """False: confirms wait until `MemorySession.confirm_all`."""
        self._started = self.model.now
        self._stirred = trio.Event()

    @property
    def dead(self) -> list[Message]:
        """The dead letters that wait in `fleet.dlq`."""
        queue = self.model.queues.get("fleet.dlq")
        return [held.message for held in queue.ready] if queue else []

    def pass_time(self) -> None:
        """Let the model's clock follow Trio's, and everybody hear what came of it."""
        self.model.advance(self._started + round(trio.current_time() * 1000))
        self.flow()

    async def run_time(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Let everything happen at its moment, although nobody calls just then. Runs until cancelled."""
        task_status.started()
        while True:
            self._stirred = trio.Event()
            due = self.model.next_deadline()
            with trio.move_on_at(math.inf if due is None else (due - self._started) / 1000):
                await self._stirred.wait()
            self.pass_time()

    def flow(self) -> None:
        """Let every link that is not held back hear what the broker has said to it."""
        self._stirred.set()
        for link in list(self.links):
            while link.connection.outgoing and not link.is_held:
                link.hear(link.connection.outgoing.popleft())

    @contextlib.asynccontextmanager
    async def open(self, settings: BrokerSettings, epoch: int) -> AsyncIterator[MemorySession]:
        """As `OpenSession`: never refused, closed at once."""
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


class MemorySession(AmqpSession):
    """A session over two connections to the model, and how to be unkind to it."""

    def __init__(self, broker: MemoryBroker, settings: BrokerSettings, epoch: int) -> None:
        self.publishing = MemoryLink(broker, "publishing", settings, epoch)
        self.consuming = MemoryLink(broker, "consuming", settings, epoch)
        super().__init__(self.publishing, self.consuming, epoch)

    def lose(self, why: str = "reset") -> None:
        """Both connections are gone."""
        for link in (self.publishing, self.consuming):
            link.connection.lose(why)
            link.broker.flow()

    def block(self, reason: str = "memory") -> None:
        self.publishing.connection.block(reason)
        self.publishing.broker.flow()

    def unblock(self) -> None:
        self.publishing.connection.unblock()
        self.publishing.broker.flow()

    def cancel_consumer(self, queue: str) -> None:
        self.consuming.broker.model.cancel_consumers(queue)
        self.consuming.broker.flow()

    def confirm_all(self) -> None:
        """Give the confirms that `MemoryBroker.confirms` kept."""
        self.publishing.give_confirms()


class MemoryLink:
    """See `links.Link`."""

    io_path = ("model", "there is no broker")

    def __init__(self, broker: MemoryBroker, role: str, settings: BrokerSettings, epoch: int) -> None:
        self.broker = broker
        self.connection = broker.model.connect(role)
        self.epoch = epoch
        self.is_held = False
        """True: what the broker says waits in `connection.outgoing`, as on a slow link."""
        self.last_received = Seconds(trio.current_time())
        self._role = role
        self._limit_s = settings.call_limit_s
        self._channels: dict[int, MemoryChannel] = {}
        self._kept: list[Confirmed] = []
        self._lost: Callable[[SessionLost], None] = lambda _: None
        self._tell: Callable[[SessionEvent], None] = lambda _: None
        broker.links.append(self)

    @property
    def is_closed(self) -> bool:
        return self.connection.is_lost

    def watch(self, on_lost: Callable[[SessionLost], None], on_event: Callable[[SessionEvent], None]) -> None:
        self._lost, self._tell = on_lost, on_event

    async def ask(self, what: str, method: Callable[[], Any]) -> Any:
        """One call and its answer, in the words of the border."""
        await trio.lowlevel.cancel_shielded_checkpoint()
        self.broker.pass_time()
        try:
            return method()
        except Unanswered as error:
            why = SessionLost(f"{what}: {error}")
        finally:
            self.broker.flow()
        if not self.is_closed:
            with trio.CancelScope(shield=True):
                await trio.sleep(self._limit_s)
            why = SessionLost(f"{what}: the broker did not answer within {self._limit_s:g} s")
        self._lost(why)
        raise why

    async def open_channel(
        self,
        *,
        on_results: ResultCallback | None = None,
        on_closed: Callable[[AmqpChannel, str], None] | None = None,
        on_cancelled: Callable[[], None] | None = None,
    ) -> AmqpChannel:
        if self.is_closed:
            raise SessionLost(f"the {self._role} connection is closed")
        what = f"an AMQP channel of the {self._role} connection"
        opened = await self.ask(what, lambda: self.connection.open_channel(confirms=on_results is not None))
        channel = MemoryChannel(self, opened, on_results or nobody, on_closed or nobody, on_cancelled or nobody)
        self._channels[opened.number] = channel
        return channel

    def hear(self, frame: Frame) -> None:
        self.last_received = Seconds(trio.current_time())
        match frame:
            case Blocked(reason):
                self._tell(LinkBlocked(reason))
            case Unblocked():
                self._tell(LinkUnblocked())
            case ConnectionClosed(text):
                self._lost(SessionLost(f"the {self._role} connection was closed: {text}"))
                self._close_channels(text)
            case Confirmed() if not self.broker.confirms:
                self._kept.append(frame)
            case ChannelClosed(number, _, text):
                self._channels.pop(number).hear_closed(text)
            case _:
                if frame.channel in self._channels:
                    self._channels[frame.channel].hear(frame)

    def give_confirms(self) -> None:
        kept, self._kept = self._kept, []
        for frame in kept:
            if frame.channel in self._channels:
                self._channels[frame.channel].hear(frame)

    def forget(self, number: int) -> None:
        """A channel was closed by us."""
        self._channels.pop(number).hear_closed("closed")

    def close(self) -> None:
        if not self.is_closed:
            self.connection.lose("closed")
            self.connection.outgoing.clear()
        self._close_channels("closed")
        self.broker.links.remove(self)
        self.broker.flow()

    def _close_channels(self, why: str) -> None:
        channels, self._channels = list(self._channels.values()), {}
        for channel in channels:
            channel.hear_closed(why)
