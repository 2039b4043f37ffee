"""The fast lane of one AMQP connection, between the library and its socket: bytes in, lists out, bytes to write.

The library connects, logs in, declares, beats and closes; on a channel that is the lane's the lane publishes, hears
confirms and returns (`fastpublisher`), takes deliveries and settles them (`fastconsumer`). Nothing here waits, and
nothing knows asyncio or the library.

Rules:

1. Every byte from the broker passes `FastPath.hear`. What is the lane's is taken out, all else goes on to the library in
   its order, whole frames only. What is written here is whole frames, too: so both may write.
2. What one read brings is told in one list for each channel; what is handed over together is written in one go.
3. A channel is over with its Channel.Close or CloseOk, and when we ask for that: nothing is written on it afterwards,
   for that would end the connection, and its number may be another's next.
4. The library takes a connection for dead on which it hears nothing: where the lane took all, it is given a heartbeat.

An AMQP channel on the fast lane: calls go the library's way, publishing, deliveries and settling the lane's.

What the fast lane does on a channel that consumes: deliveries in lists, and the fewest frames that settle them.

Rules:

1. Acks wait for the end of the turn. Those below the lowest delivery in hand are one frame (`multiple`); rejects go
   before them, so that none of them is acknowledged by it.
2. What is settled twice goes as it is: the broker judges it.

What the fast lane does on a channel that publishes: bytes to write, and one verdict of each message.

Rules:

1. Messages are written in the order in which they were handed over, many in one go, and none while the lane is held.
2. The broker counts what it gets, and so is it counted here: a confirm is found by its delivery tag, a return by the
   publish id. A message that cannot be encoded is never counted.
3. The first verdict of a message is its only one: behind a return comes a confirm, which then finds nothing.
4. With the channel all that is open ends `UNKNOWN`, and so does what is handed over later.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Protocol, TypeAlias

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
from fleettrio.broker.connection import AmqpChannel, Decided, Deliver
from fleettrio.broker.port import PublishVerdict, RawDelivery, RawPublish, Verdict
from fleettrio.ids import Tag
from fleettrio.wire.headers import MAX_TABLE

__all__ = ("HEARTBEAT", "Consumer", "FastChannel", "FastPath", "Publisher", "Way")

_CHUNK = 256 * 1024
"""Bytes of bodies that are encoded together: what waits for a slow broker waits as it was handed over."""

HEARTBEAT = b"\x08\0\0\0\0\0\0\xce"
_HEARTBEAT_EVERY_S = 1.0
_METHOD, _CLOSE, _CLOSE_OK = 1, b"\0\x14\0\x28", b"\0\x14\0\x29"

_Heard: TypeAlias = Delivered | Returned | Confirm


class Consumer:
    """A channel on which a queue is consumed; it outlives the consuming, since its deliveries are settled on it."""

    def __init__(self, channel: int, epoch: int, serial: int, settle_soon: Callable[[Consumer], None]) -> None:
        self.channel = channel
        self._epoch = epoch
        self._serial = serial
        self._settle_soon = settle_soon
        self._queue = ""
        self._deliver: Deliver = lambda _: None
        self._news: list[RawDelivery] = []
        self._in_hand: set[int] = set()
        self._acks: list[int] = []
        self._rejects: list[bytes] = []
        self._strays: list[bytes] = []
        self._is_stopped = False

    def begin(self, queue: str, deliver: Deliver) -> None:
        """Its deliveries are of `queue` from now on."""
        self._queue, self._deliver = queue, deliver

    def hear(self, found: object) -> None:
        """A delivery; handed on with all that the same read brings."""
        if isinstance(found, Delivered):
            self._in_hand.add(found.delivery_tag)
            self._news.append(
                RawDelivery(
                    Tag(self._epoch, self._serial, found.delivery_tag),
                    self._queue,
                    found.exchange,
                    found.routing_key,
                    found.redelivered,
                    found.headers,
                    found.body,
                )
            )

    def tell(self) -> None:
        """This read is over: hand on what it brought."""
        news, self._news = self._news, []
        if news:
            self._deliver(news)

    def stop(self) -> None:
        """Nothing may be written on this channel any more."""
        self._is_stopped = True
        self._acks, self._rejects, self._strays = [], [], []

    def ack(self, delivery: int) -> None:
        if self._is_stopped:
            return
        if delivery in self._in_hand:
            self._in_hand.remove(delivery)
            self._acks.append(delivery)
        else:
            self._strays.append(encode_ack(self.channel, delivery, False))
        self._settle_soon(self)

    def reject(self, delivery: int, *, requeue: bool) -> None:
        if self._is_stopped:
            return
        self._in_hand.discard(delivery)
        self._rejects.append(encode_reject(self.channel, delivery, requeue))
        self._settle_soon(self)

    def settlements(self) -> list[bytes]:
        """The frames of what was settled since the last time."""
        acks, rejects, strays = self._acks, self._rejects, self._strays
        self._acks, self._rejects, self._strays = [], [], []
        lowest = min(self._in_hand, default=None)
        below = [delivery for delivery in acks if lowest is None or delivery < lowest]
        above = acks if not below else [delivery for delivery in acks if lowest is not None and delivery > lowest]
        run = [encode_ack(self.channel, max(below), len(below) > 1)] if below else []
        return [*rejects, *run, *(encode_ack(self.channel, delivery, False) for delivery in above), *strays]


class Way(Protocol):
    """The lane, as far as a publisher knows it."""

    write: Callable[[bytes], object]
    frame_max: int

    @property
    def is_held(self) -> bool: ...


class Publisher:
    """A channel that publishes; its confirms are found by their delivery tags, its returns by their publish ids."""

    def __init__(self, lane: Way, channel: int, decided: Decided) -> None:
        self._lane = lane
        self._channel = channel
        self._decided = decided
        self._waiting: deque[RawPublish] = deque()
        self._ids: dict[int, int] = {}
        """Publish ids by the delivery tags that the broker counts: what is written and not decided."""
        self._tags: dict[int, int] = {}
        """The same the other way."""
        self._next = 1
        self._first = 1
        """No lower tag is open."""
        self._news: list[PublishVerdict] = []
        self._is_stopped = False
        self._closed_why = ""

    def publish(self, messages: Sequence[RawPublish]) -> None:
        """Hand over, in order."""
        self._waiting.extend(messages)
        if self._closed_why:
            self.give_up(self._closed_why)
        else:
            self.go_on()

    def go_on(self) -> None:
        """Write what waits, unless it has to."""
        while self._waiting and not self._lane.is_held and not self._is_stopped:
            chunk, size = [], 0
            while self._waiting and size < _CHUNK:
                chunk.append(self._waiting.popleft())
                size += len(chunk[-1].body)
            self._write(chunk)

    def _write(self, chunk: list[RawPublish]) -> None:
        frames, left_out = encode_publishes(self._channel, self._lane.frame_max, MAX_TABLE, chunk)
        ids = [message.id for index, message in enumerate(chunk) if index not in left_out]
        tags = range(self._next, self._next + len(ids))
        self._next += len(ids)
        self._ids.update(zip(tags, ids, strict=True))
        self._tags.update(zip(ids, tags, strict=True))
        if frames:
            self._lane.write(frames)
        if left_out:
            # In the words for "the broker will not have it", which it would not.
            refused = [(chunk[index].id, f"not sent: {why}") for index, why in left_out.items()]
            self._decided([PublishVerdict(publish_id, Verdict.NACKED, why) for publish_id, why in refused])

    def hear(self, found: object) -> None:
        """A confirm or a return; told with all that the same read brings."""
        if isinstance(found, Confirm):
            self._confirmed(found)
        elif isinstance(found, Returned) and found.message_id.isdecimal():
            # Behind it comes a confirm, which then finds nothing: where it went is decided.
            publish_id = int(found.message_id)
            tag = self._tags.pop(publish_id, None)
            if tag is not None:
                del self._ids[tag]
                self._decide(publish_id, Verdict.UNROUTABLE, "no queue is bound to this routing key")

    def _confirmed(self, confirm: Confirm) -> None:
        """Each tag is looked at once for its own confirm and once for one of many: O(1), whatever the broker says."""
        tag, newest = confirm.delivery_tag, self._next - 1
        tags: Iterable[int] = (tag,)
        if confirm.multiple:
            last = min(tag, newest) if tag else newest
            tags = range(self._first, last + 1)
            self._first = max(self._first, last + 1)
        for each in tags:
            publish_id = self._ids.pop(each, None)
            if publish_id is not None:
                del self._tags[publish_id]
                if confirm.nacked:
                    self._decide(publish_id, Verdict.NACKED, "the broker refused it: a queue is full")
                else:
                    self._decide(publish_id, Verdict.CONFIRMED, "")

    def _decide(self, publish_id: int, verdict: Verdict, detail: str) -> None:
        self._news.append(PublishVerdict(publish_id, verdict, detail))

    def tell(self) -> None:
        """This read is over: tell what it decided."""
        news, self._news = self._news, []
        if news:
            self._decided(news)

    def stop(self) -> None:
        """Nothing may be written on this channel any more."""
        self._is_stopped = True

    def give_up(self, why: str) -> None:
        """The channel is closed, for this reason: what is open will never be confirmed."""
        self._is_stopped, self._closed_why = True, why
        lost = [*self._ids.values(), *(message.id for message in self._waiting)]
        self._ids.clear()
        self._tags.clear()
        self._waiting.clear()
        if lost:
            self._decided([PublishVerdict(each, Verdict.UNKNOWN, f"no confirm: {why}") for each in lost])


class _End(Protocol):
    """What the lane does on one channel."""

    def hear(self, found: _Heard) -> None:
        """Keep it until the end of this read."""

    def tell(self) -> None:
        """This read is over: tell what it brought."""

    def stop(self) -> None:
        """Nothing may be written on this channel any more."""


class FastPath:
    """One connection. `write` takes whole frames; `soon` is asked to have `flush` called when this turn is over;
    `broken` hears why nothing can be read any more."""

    def __init__(
        self, write: Callable[[bytes], object], soon: Callable[[], object], broken: Callable[[str], object]
    ) -> None:
        self.write = write
        self._soon = soon
        self._broken = broken
        self._reader = FrameReader(0)
        self._is_amqp: bool | None = None
        self._ends: dict[int, _End] = {}
        self._publishers: list[Publisher] = []
        self._settling: dict[int, Consumer] = {}
        self._passed_on_at = 0.0
        self._holds: set[str] = set()
        self.frame_max = 0

    def begin(self, frame_max: int) -> None:
        """Connected; `frame_max` bytes is the largest frame, 0: there is no limit."""
        self.frame_max = self._reader.frame_max = frame_max

    def publisher(self, channel: int, decided: Decided) -> Publisher:
        """Take `channel`, which is open and has confirms, for publishing."""
        publisher = Publisher(self, channel, decided)
        self._publishers.append(publisher)
        self._take(channel, publisher)
        return publisher

    def consumer(self, channel: int, epoch: int, serial: int) -> Consumer:
        """Take `channel`, which is open, for one consumer after the other."""
        consumer = Consumer(channel, epoch, serial, self._settle_soon)
        self._take(channel, consumer)
        return consumer

    def _take(self, channel: int, end: _End) -> None:
        self._reader.take(channel)
        self._ends[channel] = end

    def stop(self, channel: int) -> None:
        """Its Channel.Close is about to be written; what the broker says until it answers is still heard."""
        if channel in self._ends:
            self._ends[channel].stop()

    def _over(self, channel: int) -> None:
        end = self._ends.pop(channel, None)
        if end is not None:
            self._reader.leave(channel)
            self._publishers = [each for each in self._publishers if each is not end]
            end.stop()

    # Hearing

    def hear(self, data: bytes, now: float) -> bytes:
        """Take out of `data` what is ours, tell it, and return what is the library's. `now`: monotonic seconds."""
        if self._is_amqp is None:
            self._is_amqp = data[:1] != b"A"  # a header instead of a frame: the peer wants another protocol
        if not self._is_amqp:
            return data
        rest: list[bytes] = []
        heard: dict[int, _End] = {}
        for found in self._reader.feed(data):
            if isinstance(found, bytes):
                rest.append(found)
                if found[0] == _METHOD and found[7:11] in (_CLOSE, _CLOSE_OK):
                    self._over(int.from_bytes(found[1:3], "big"))
            elif isinstance(found, Broken):
                self._broken(found.why)
            elif found.channel in self._ends:
                end = heard[found.channel] = self._ends[found.channel]
                end.hear(found)
        for end in heard.values():
            end.tell()
        if rest or (heard and now - self._passed_on_at >= _HEARTBEAT_EVERY_S):
            self._passed_on_at = now
            return b"".join(rest) or HEARTBEAT
        return b""

    # Writing

    def hold(self, why: str) -> None:
        """Publishes wait until `release(why)`; acks go on."""
        self._holds.add(why)

    def release(self, why: str) -> None:
        self._holds.discard(why)
        for publisher in self._publishers:
            publisher.go_on()

    @property
    def is_held(self) -> bool:
        return bool(self._holds)

    def _settle_soon(self, consumer: Consumer) -> None:
        if not self._settling:
            self._soon()
        self._settling[consumer.channel] = consumer

    def flush(self) -> None:
        """Write what was settled since the last time."""
        settling, self._settling = self._settling, {}
        frames = [frame for consumer in settling.values() for frame in consumer.settlements()]
        if frames:
            self.write(b"".join(frames))


class FastChannel:
    """See `links.AmqpChannel`. `stock` is the same channel as the library has it, `number` is AMQP's of it."""

    def __init__(self, lane: FastPath, stock: AmqpChannel, number: int, epoch: int, decided: Decided | None) -> None:
        self.serial = stock.serial
        self._lane = lane
        self._stock = stock
        self._number = number
        self._epoch = epoch
        self._publisher = lane.publisher(number, decided) if decided is not None else None
        self._consumer: Consumer | None = None

    @property
    def is_closed(self) -> bool:
        return self._stock.is_closed

    def closed(self, why: str) -> None:
        """It has closed for this reason: open publishes are given up."""
        if self._publisher is not None:
            self._publisher.give_up(why)

    async def call(self, what: str, method: str, **arguments: Any) -> Any:
        self._lane.flush()
        if method == "close":
            self._lane.stop(self._number)
        return await self._stock.call(what, method, **arguments)

    async def consume(self, queue: str, *, prefetch: int, exclusive: bool, deliver: Deliver) -> str:
        if self._consumer is None:
            self._consumer = self._lane.consumer(self._number, self._epoch, self.serial)
        self._consumer.begin(queue, deliver)
        return await self._stock.consume(queue, prefetch=prefetch, exclusive=exclusive, deliver=deliver)

    async def get(self, queue: str) -> RawDelivery | None:
        return await self._stock.get(queue)

    def ack(self, delivery: int) -> None:
        (self._consumer or self._stock).ack(delivery)

    def reject(self, delivery: int, *, requeue: bool) -> None:
        (self._consumer or self._stock).reject(delivery, requeue=requeue)

    def publish(self, messages: Sequence[RawPublish]) -> None:
        if self._publisher is not None:
            self._publisher.publish(messages)
