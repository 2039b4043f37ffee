"""The fast path: publish and consume with our own frame codec, between aiormq and its socket.

aiormq still connects, authenticates, declares, sends heartbeats and closes. On channels registered with `FastPath`, a
`Publisher` writes messages and handles confirms and returns, and a `Consumer` receives deliveries and settles (acks or
rejects) them. This module never blocks and depends on neither asyncio nor aiormq.

Invariants:

1. Every byte from the broker passes through `FastPath.receive_data`. Frames that the fast path does not handle are
   forwarded to aiormq, complete and in order. Both write only complete frames, so they can share the socket.
2. Each socket read produces at most one batch per channel. Messages published together are written together.
3. Nothing is written on a channel once we start closing it or receive Channel.Close or CloseOk. Such a write would
   close the connection, and the channel number may be reused.
"""

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Protocol

from fleettrio._accel import (
    Broken,
    Confirm,
    Delivered,
    FrameReader,
    Returned,
    encode_ack,
    encode_publishes,
    encode_reject,
)
from fleettrio.daemon.broker.connection import MAX_WRITTEN_FRAME, AmqpChannel, DeliveryCallback, ResultCallback
from fleettrio.daemon.broker.port import PublishResult, PublishStatus, RawDelivery, RawPublish
from fleettrio.ids import Tag
from fleettrio.wire.headers import MAX_TABLE

_CHUNK = 256 * 1024
"""Body bytes to encode per write. Messages beyond this stay unencoded while the broker is slow."""

_METHOD, _CLOSE, _CLOSE_OK = 1, b"\0\x14\0\x28", b"\0\x14\0\x29"

type _ChannelItem = Delivered | Returned | Confirm


class Consumer:
    """Batches the deliveries of one channel and settles them with as few frames as possible.

    It outlives the AMQP consumer, because deliveries can still be settled on the channel after a cancel.

    Unless a delivery came alone, its ack is deferred to the end of the event loop iteration. Acks below the lowest
    unacknowledged tag become one frame with `multiple` set. Rejects are written first, so that this frame cannot
    acknowledge them. Settling a delivery twice is not filtered out; the broker reports the error.
    """

    def __init__(self, channel: int, epoch: int, serial: int, settle_soon: Callable[[Consumer], None]) -> None:
        self.channel = channel
        self._epoch = epoch
        self._serial = serial
        self._settle_soon = settle_soon
        self._queue = ""
        self._deliver: DeliveryCallback = lambda _: None
        self._batch: list[RawDelivery] = []
        self._unacked: set[int] = set()
        self._acks: list[int] = []
        self._rejects: list[bytes] = []
        self._duplicate_acks: list[bytes] = []
        self._is_stopped = False

    def start(self, queue: str, deliver: DeliveryCallback) -> None:
        """Attribute further deliveries to `queue` and pass them to `deliver`."""
        self._queue, self._deliver = queue, deliver

    def collect(self, item: object) -> None:
        """Add a delivery to the batch for the current socket read."""
        if isinstance(item, Delivered):
            self._unacked.add(item.delivery_tag)
            self._batch.append(
                RawDelivery(
                    Tag(self._epoch, self._serial, item.delivery_tag),
                    self._queue,
                    item.exchange,
                    item.routing_key,
                    item.redelivered,
                    item.headers,
                    item.body,
                )
            )

    def dispatch(self) -> None:
        """Pass on the deliveries collected during the current socket read."""
        batch, self._batch = self._batch, []
        if batch:
            self._deliver(batch)

    def stop(self) -> None:
        """Stop writing on this channel and discard pending acks and rejects."""
        self._is_stopped = True
        self._acks, self._rejects, self._duplicate_acks = [], [], []

    def ack(self, delivery: int) -> None:
        if self._is_stopped:
            return
        if delivery in self._unacked:
            self._unacked.remove(delivery)
            self._acks.append(delivery)
        else:
            self._duplicate_acks.append(encode_ack(self.channel, delivery, False))
        self._settle_soon(self)

    def reject(self, delivery: int, *, requeue: bool) -> None:
        if self._is_stopped:
            return
        self._unacked.discard(delivery)
        self._rejects.append(encode_reject(self.channel, delivery, requeue))
        self._settle_soon(self)

    def settlements(self) -> list[bytes]:
        """Return the frames for all acks and rejects since the previous call."""
        acks, rejects, duplicates = self._acks, self._rejects, self._duplicate_acks
        self._acks, self._rejects, self._duplicate_acks = [], [], []
        lowest = min(self._unacked, default=None)
        below = [delivery for delivery in acks if lowest is None or delivery < lowest]
        above = acks if not below else [delivery for delivery in acks if lowest is not None and delivery > lowest]
        run = [encode_ack(self.channel, max(below), len(below) > 1)] if below else []
        return [*rejects, *run, *(encode_ack(self.channel, delivery, False) for delivery in above), *duplicates]


class _Output(Protocol):
    """The part of `FastPath` that a `Publisher` uses."""

    write: Callable[[bytes], object]
    frame_max: int

    @property
    def is_paused(self) -> bool: ...


class Publisher:
    """Writes the messages of one channel and reports exactly one result for each.

    1. Messages are written in order and in batches, and not at all while publishing is paused.
    2. The broker numbers the messages it receives, and this class keeps the same count. Confirms are matched by
       delivery tag and returns by publish id. A message that cannot be encoded gets no tag.
    3. The first result is final, so the confirm that follows a return is ignored.
    4. Once the channel closes, all pending and later publishes get the result `UNKNOWN`.
    """

    def __init__(self, fast_path: _Output, channel: int, on_results: ResultCallback) -> None:
        self._fast_path = fast_path
        self._channel = channel
        self._on_results = on_results
        self._queued: deque[RawPublish] = deque()
        self._ids: dict[int, int] = {}
        """Publish id by delivery tag, for written messages that have no result yet."""
        self._tags: dict[int, int] = {}
        """The inverse of `_ids`."""
        self._next_tag = 1
        self._lowest_pending_tag = 1
        """Every tag below this one already has a result."""
        self._batch: list[PublishResult] = []
        self._is_stopped = False
        self._close_reason = ""

    def publish(self, messages: Sequence[RawPublish]) -> None:
        """Queue `messages` in order and write as many as possible."""
        self._queued.extend(messages)
        if self._close_reason:
            self.abandon_pending(self._close_reason)
        else:
            self.write_queued()

    def write_queued(self) -> None:
        """Write queued messages until none is left, publishing is paused or the channel is stopped."""
        while self._queued and not self._fast_path.is_paused and not self._is_stopped:
            chunk, size = [], 0
            while self._queued and size < _CHUNK:
                chunk.append(self._queued.popleft())
                size += len(chunk[-1].body)
            self._write(chunk)

    def _write(self, chunk: list[RawPublish]) -> None:
        frames, skipped = encode_publishes(self._channel, self._fast_path.frame_max, MAX_TABLE, chunk)
        ids = [message.id for index, message in enumerate(chunk) if index not in skipped]
        tags = range(self._next_tag, self._next_tag + len(ids))
        self._next_tag += len(ids)
        self._ids.update(zip(tags, ids, strict=True))
        self._tags.update(zip(ids, tags, strict=True))
        if frames:
            self._fast_path.write(frames)
        if skipped:
            # Report these as nacks, since the broker would not accept them either.
            refused = [(chunk[index].id, f"not sent: {reason}") for index, reason in skipped.items()]
            self._on_results(
                [PublishResult(publish_id, PublishStatus.NACKED, reason) for publish_id, reason in refused]
            )

    def collect(self, item: object) -> None:
        """Add the results of a confirm or return to the batch for the current socket read."""
        if isinstance(item, Confirm):
            self._on_confirm(item)
        elif isinstance(item, Returned) and item.message_id.isdecimal():
            # Forget the message now, so that the confirm that follows the return is ignored.
            publish_id = int(item.message_id)
            tag = self._tags.pop(publish_id, None)
            if tag is not None:
                del self._ids[tag]
                self._add_result(publish_id, PublishStatus.UNROUTABLE, "no queue is bound to this routing key")

    def _on_confirm(self, confirm: Confirm) -> None:
        """Record the results of a confirm, in amortised O(1) time per message whatever tags the broker sends.

        A tag is looked up once for its own confirm and at most once for all confirms with `multiple` set.
        """
        tag, newest = confirm.delivery_tag, self._next_tag - 1
        tags: Iterable[int] = (tag,)
        if confirm.multiple:
            last = min(tag, newest) if tag else newest
            tags = range(self._lowest_pending_tag, last + 1)
            self._lowest_pending_tag = max(self._lowest_pending_tag, last + 1)
        for each in tags:
            publish_id = self._ids.pop(each, None)
            if publish_id is not None:
                del self._tags[publish_id]
                if confirm.nacked:
                    self._add_result(publish_id, PublishStatus.NACKED, "the broker refused it: a queue is full")
                else:
                    self._add_result(publish_id, PublishStatus.CONFIRMED, "")

    def _add_result(self, publish_id: int, status: PublishStatus, detail: str) -> None:
        self._batch.append(PublishResult(publish_id, status, detail))

    def dispatch(self) -> None:
        """Report the results collected during the current socket read."""
        batch, self._batch = self._batch, []
        if batch:
            self._on_results(batch)

    def stop(self) -> None:
        """Stop writing on this channel."""
        self._is_stopped = True

    def abandon_pending(self, reason: str) -> None:
        """Report every pending publish as `UNKNOWN`, because the channel has closed."""
        self._is_stopped, self._close_reason = True, reason
        lost = [*self._ids.values(), *(message.id for message in self._queued)]
        self._ids.clear()
        self._tags.clear()
        self._queued.clear()
        if lost:
            self._on_results([PublishResult(each, PublishStatus.UNKNOWN, f"no confirm: {reason}") for each in lost])


class _ChannelHandler(Protocol):
    """The interface shared by `Publisher` and `Consumer`."""

    def collect(self, item: _ChannelItem) -> None:
        """Buffer `item` until the end of the current socket read."""

    def dispatch(self) -> None:
        """Report everything collected during the current socket read."""

    def stop(self) -> None:
        """Stop writing on this channel."""


class FastPath:
    """The fast path of one connection.

    `write` sends complete frames. `schedule_flush` must arrange a call to `flush` at the end of the event loop
    iteration. `on_protocol_error` is called with the reason if the incoming stream can no longer be parsed.
    """

    def __init__(
        self,
        write: Callable[[bytes], object],
        schedule_flush: Callable[[], object],
        on_protocol_error: Callable[[str], object],
    ) -> None:
        self.write = write
        self._schedule_flush = schedule_flush
        self._on_protocol_error = on_protocol_error
        self._reader = FrameReader(0)
        self._is_amqp: bool | None = None
        self._handlers: dict[int, _ChannelHandler] = {}
        self._publishers: list[Publisher] = []
        self._settling: dict[int, Consumer] = {}
        self._arrivals = 0
        """Deliveries since the last ack or reject. After a single one, no other ack is likely to join its own."""
        self._pause_reasons: set[str] = set()
        self.frame_max = 0

    def set_frame_max(self, frame_max: int) -> None:
        """Set the negotiated maximum frame size in bytes, or 0 for no limit."""
        self.frame_max = min(frame_max or MAX_WRITTEN_FRAME, MAX_WRITTEN_FRAME)
        self._reader.set_frame_max(frame_max)

    def publisher(self, channel: int, on_results: ResultCallback) -> Publisher:
        """Register `channel` for publishing. It must be open, with publisher confirms enabled."""
        publisher = Publisher(self, channel, on_results)
        self._publishers.append(publisher)
        self._register(channel, publisher)
        return publisher

    def consumer(self, channel: int, epoch: int, serial: int) -> Consumer:
        """Register the open `channel` for consuming. It serves one AMQP consumer at a time."""
        consumer = Consumer(channel, epoch, serial, self._settle_soon)
        self._register(channel, consumer)
        return consumer

    def _register(self, channel: int, handler: _ChannelHandler) -> None:
        self._reader.take(channel)
        self._handlers[channel] = handler

    def stop(self, channel: int) -> None:
        """Stop writing on `channel` before Channel.Close is sent. Frames are still read until the broker replies."""
        if channel in self._handlers:
            self._handlers[channel].stop()

    def _unregister(self, channel: int) -> None:
        handler = self._handlers.pop(channel, None)
        if handler is not None:
            self._reader.leave(channel)
            self._publishers = [each for each in self._publishers if each is not handler]
            handler.stop()

    # Reading

    def receive_data(self, data: bytes) -> bytes:
        """Handle the fast path's frames in `data` and return the rest for aiormq."""
        if self._is_amqp is None:
            self._is_amqp = data[:1] != b"A"  # a protocol header means that the peer wants another version
        if not self._is_amqp:
            return data
        rest: list[bytes] = []
        active: dict[int, _ChannelHandler] = {}
        for item in self._reader.feed(data):
            if isinstance(item, bytes):
                rest.append(item)
                if item[0] == _METHOD and item[7:11] in (_CLOSE, _CLOSE_OK):
                    self._unregister(int.from_bytes(item[1:3], "big"))
            elif isinstance(item, Broken):
                self._on_protocol_error(item.reason)
            elif item.channel in self._handlers:
                handler = active[item.channel] = self._handlers[item.channel]
                handler.collect(item)
                self._arrivals += type(item) is Delivered
        for handler in active.values():
            handler.dispatch()
        return b"".join(rest)

    # Writing

    def pause_publishing(self, reason: str) -> None:
        """Pause publishing until `resume_publishing(reason)` is called. Acks and rejects are still written."""
        self._pause_reasons.add(reason)

    def resume_publishing(self, reason: str) -> None:
        self._pause_reasons.discard(reason)
        for publisher in self._publishers:
            publisher.write_queued()

    @property
    def is_paused(self) -> bool:
        return bool(self._pause_reasons)

    def _settle_soon(self, consumer: Consumer) -> None:
        is_first = not self._settling
        self._settling[consumer.channel] = consumer
        if self._arrivals == 1:
            self.flush()
        elif is_first:
            self._schedule_flush()
        self._arrivals = 0

    def flush(self) -> None:
        """Write all pending acks and rejects."""
        settling, self._settling = self._settling, {}
        frames = [frame for consumer in settling.values() for frame in consumer.settlements()]
        if frames:
            self.write(b"".join(frames))


class FastChannel:
    """An `AmqpChannel` that publishes, receives and settles on the fast path.

    Synchronous calls go to `standard`, aiormq's view of the same channel. `number` is the AMQP channel number.
    """

    def __init__(
        self, fast_path: FastPath, standard: AmqpChannel, number: int, epoch: int, on_results: ResultCallback | None
    ) -> None:
        self.serial = standard.serial
        self._fast_path = fast_path
        self._standard = standard
        self._number = number
        self._epoch = epoch
        self._publisher = fast_path.publisher(number, on_results) if on_results is not None else None
        self._consumer: Consumer | None = None

    @property
    def is_closed(self) -> bool:
        return self._standard.is_closed

    def on_closed(self, reason: str) -> None:
        """Report pending publishes as `UNKNOWN` after the channel has closed."""
        if self._publisher is not None:
            self._publisher.abandon_pending(reason)

    async def call(self, what: str, method: str, **arguments: Any) -> Any:
        self._fast_path.flush()
        if method == "close":
            self._fast_path.stop(self._number)
        return await self._standard.call(what, method, **arguments)

    async def consume(self, queue: str, *, prefetch: int, exclusive: bool, deliver: DeliveryCallback) -> str:
        if self._consumer is None:
            self._consumer = self._fast_path.consumer(self._number, self._epoch, self.serial)
        self._consumer.start(queue, deliver)
        return await self._standard.consume(queue, prefetch=prefetch, exclusive=exclusive, deliver=deliver)

    async def get(self, queue: str) -> RawDelivery | None:
        return await self._standard.get(queue)

    def ack(self, delivery: int) -> None:
        (self._consumer or self._standard).ack(delivery)

    def reject(self, delivery: int, *, requeue: bool) -> None:
        (self._consumer or self._standard).reject(delivery, requeue=requeue)

    def publish(self, messages: Sequence[RawPublish]) -> None:
        if self._publisher is not None:
            self._publisher.publish(messages)
