"""The standard path: an AMQP channel driven through aiormq, with one task per publish, ack and delivery.

It is the fallback for the fast path, and also handles the calls that the fast path does not. Functions that run on the
asyncio loop are prefixed with `aio_`. Rule numbers refer to `fleettrio.daemon.broker.amqp`.
"""

import asyncio
import functools
from collections.abc import Coroutine, Sequence
from typing import Any, Protocol, cast

import aiormq
from aiormq.abc import DeliveredMessage
from aiormq.channel import Channel
from pamqp.commands import Basic

from fleettrio.daemon.broker.connection import MAX_WRITTEN_FRAME, DeliveryCallback, ResultCallback
from fleettrio.daemon.broker.library_compat import describe_error
from fleettrio.daemon.broker.port import PublishResult, PublishStatus, RawDelivery, RawPublish
from fleettrio.ids import Tag
from fleettrio.wire.headers import MAX_TABLE, RawHeaders, table_size

_SHORT_STRING = 255
"""Maximum length of a routing key, in bytes."""


class StandardLink(Protocol):
    """The part of a connection that a `StandardChannel` uses."""

    epoch: int
    settling: set[asyncio.Task[None]]
    publishing: set[asyncio.Task[None]]

    async def call[T](self, what: str, coroutine: Coroutine[Any, Any, T], min_timeout_s: float = 0.0) -> T: ...

    def spawn(self, coroutine: Coroutine[Any, Any, None], tasks: set[asyncio.Task[None]]) -> asyncio.Task[None]: ...


class StandardChannel:
    """An implementation of `fleettrio.daemon.broker.connection.AmqpChannel` on aiormq."""

    def __init__(
        self, link: StandardLink, channel: Channel, serial: int, on_results: ResultCallback | None, min_timeout_s: float
    ) -> None:
        self._min_timeout_s = min_timeout_s
        self._link = link
        self._channel = channel
        self.serial = serial
        self._on_results = on_results or (lambda _: None)
        channel.max_content_size = min(channel.max_content_size, MAX_WRITTEN_FRAME - channel.CONTENT_FRAME_SIZE)

    @property
    def is_closed(self) -> bool:
        return self._channel.is_closed

    async def call(self, what: str, method: str, **arguments: Any) -> Any:
        async def aio_call_after_acks() -> Any:
            # When the write queue is full, a later frame can overtake waiting ones. Let acks and rejects go first.
            if self._link.settling:
                await asyncio.wait(self._link.settling)
            return await getattr(self._channel, method)(**arguments)

        return await self._link.call(what, aio_call_after_acks(), self._min_timeout_s)

    async def consume(self, queue: str, *, prefetch: int, exclusive: bool, deliver: DeliveryCallback) -> str:
        async def aio_deliver(message: DeliveredMessage) -> None:
            deliver([self._delivery(queue, message)])

        what = f"consumer of {queue}"
        await self.call(what, "basic_qos", prefetch_count=prefetch)
        started = await self.call(
            what, "basic_consume", queue=queue, consumer_callback=aio_deliver, exclusive=exclusive
        )
        return str(started.consumer_tag)

    def _delivery(self, queue: str, message: DeliveredMessage) -> RawDelivery:
        frame = cast("Basic.Deliver | Basic.GetOk", message.delivery)
        return RawDelivery(
            tag=Tag(self._link.epoch, self.serial, frame.delivery_tag or 0),
            queue=queue,
            exchange=frame.exchange or "",
            routing_key=frame.routing_key or "",
            redelivered=bool(frame.redelivered),
            headers=cast(RawHeaders, message.header.properties.headers),  # rule 6
            body=message.body,
        )

    async def get(self, queue: str) -> RawDelivery | None:
        message = await self.call(f"head of {queue}", "basic_get", queue=queue)
        return None if isinstance(message.delivery, Basic.GetEmpty) else self._delivery(queue, message)

    def ack(self, delivery: int) -> None:
        if not self.is_closed:
            self._link.spawn(self._channel.basic_ack(delivery, wait=False), self._link.settling)

    def reject(self, delivery: int, *, requeue: bool) -> None:
        if not self.is_closed:
            self._link.spawn(self._channel.basic_reject(delivery, requeue=requeue, wait=False), self._link.settling)

    def publish(self, messages: Sequence[RawPublish]) -> None:
        for message in messages:
            size = table_size(message.headers)
            if size > MAX_TABLE or len(message.routing_key.encode()) > _SHORT_STRING:
                # Rule 7. Report a nack, since the broker would not accept this message either.
                limits = f"header table ({size} bytes, limit {MAX_TABLE}) or key (limit {_SHORT_STRING}) too large"
                self._on_results([PublishResult(message.id, PublishStatus.NACKED, f"not sent: {limits}")])
                continue
            # Order is preserved because tasks start in order and the channel's lock is fair.
            task = self._link.spawn(self._aio_publish(message), self._link.publishing)
            task.add_done_callback(functools.partial(self._published, message.id))

    def _published(self, publish_id: int, task: asyncio.Task[None]) -> None:
        self._on_results([PublishResult(publish_id, *_status_of(task))])

    async def _aio_publish(self, message: RawPublish) -> None:
        await self._channel.basic_publish(
            message.body,
            exchange=message.exchange,
            routing_key=message.routing_key,
            properties=Basic.Properties(
                content_type=message.content_type or None,
                headers=dict(message.headers),
                delivery_mode=2 if message.persistent else 1,
                expiration=str(message.expiration_ms) if message.expiration_ms > 0 else None,
            ),
            mandatory=message.mandatory,
            wait=False,
        )


def _status_of(task: asyncio.Task[None]) -> tuple[PublishStatus, str]:
    """Convert a finished `basic_publish()` task to a publish status and a detail message."""
    error = None if task.cancelled() else task.exception()
    if isinstance(error, aiormq.PublishError):
        return PublishStatus.UNROUTABLE, "no queue is bound to this routing key"
    if isinstance(error, aiormq.DeliveryError):
        return PublishStatus.NACKED, "the broker refused it: a queue is full"
    if task.cancelled() or error is not None:
        return PublishStatus.UNKNOWN, f"no confirm: {describe_error(error)}"
    return PublishStatus.CONFIRMED, ""


def discard_result(task: asyncio.Future[Any]) -> None:
    """Retrieve the exception of `task`, if any, so that asyncio does not log it as never retrieved."""
    if not task.cancelled():
        task.exception()
