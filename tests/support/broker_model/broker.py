"""A synchronous, deterministic model of the RabbitMQ features that fleettrio uses, with classic queues.

The model has no clock: `ModelBroker.advance` sets the time, in milliseconds. The contract tests compare its confirms,
deliveries and errors with those of a real broker.

    broker = ModelBroker()
    link = broker.connect("alpha")
    channel = link.open_channel(confirms=True)
    channel.declare_queue("inbox", {"x-max-length": 10})
    channel.publish(Message(exchange="", routing_key="inbox", body=b"hello"), mandatory=True)
    link.take()  # → [Confirmed(channel=1, number=1, ok=True)]

To inject faults:

- Network: call `link.lose()`, or delay, reorder or discard the frames in `link.outgoing`.
- Forged or duplicate messages: call `broker.inject()`.
- Flow control: call `broker.raise_alarm()` or `link.block()`.
- Refusals: set `queue.force_full`, `broker.nacks` or `broker.locked`, or lower `broker.max_message_size`.

With `is_lavinmq`, the model differs where LavinMQ 2.8.2 is known to. No contract test covers those differences.
From 2.9, it routes past a full queue, and from 2.11 a requeue drops nothing. The model keeps the harder behaviour.
"""

import bisect
from collections import deque
from collections.abc import Callable, Iterable, Mapping

import msgspec

from fleettrio.daemon.broker.connection import Refused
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
from tests.support.broker_model.message import Message, is_cycle, with_death

_TYPES = ("topic", "direct", "fanout")
_CONSUMER_TIMEOUT_MS, _TICK_MS = 30 * 60_000, 60_000
_LOW_ON_DISK = "PRECONDITION_FAILED - Server low on disk space"


class QueueEntry(msgspec.Struct, eq=False):
    """A message in one queue."""

    message: Message
    position: int
    """The position in the queue's order. Requeueing preserves it."""
    expires_at: int | None
    redelivered: bool = False


class Consumer(msgspec.Struct, eq=False):
    """A channel's subscription to a queue."""

    tag: str
    queue: ModelQueue
    channel: ModelChannel
    prefetch: int
    """0 means unlimited."""
    exclusive: bool = False
    unacked: int = 0

    @property
    def has_capacity(self) -> bool:
        return self.prefetch == 0 or self.unacked < self.prefetch


class ModelQueue:
    """A classic queue, with RabbitMQ's semantics.

    - Only ready messages count towards the length limits.
    - A full `reject-publish` queue rejects a message before looking for a consumer. A full `drop-head` queue
      dead-letters its oldest message.
    - Only the head expires. An expired message behind an unexpired one stays in the queue and is counted.
    - A requeued message returns to its original position, marked as redelivered.
    - Consumers are served round-robin. One found at its prefetch limit leaves the rotation and later rejoins at the
      end.
    """

    def __init__(
        self,
        name: str,
        arguments: Mapping[str, str | int],
        dead_letter: Callable[[ModelQueue, Message, str], None],
        wake_at: Callable[[int], None],
        *,
        durable: bool = True,
        auto_delete: bool = False,
        owner: ModelConnection | None = None,
        is_lavinmq: bool = False,
    ) -> None:
        """Create an empty queue.

        `dead_letter` is called with each dead-lettered message and the reason, and `wake_at` with the expiry time of
        the head. `owner` is the connection that owns an exclusive queue.
        """
        self.name = name
        self.arguments = dict(arguments)
        self.durable = durable
        self.auto_delete = auto_delete
        self.owner = owner
        self._is_lavinmq = is_lavinmq
        self.ready: list[QueueEntry] = []
        self.consumers: list[Consumer] = []
        self._rotation: deque[Consumer] = deque()
        """The round-robin order, without the consumers found at their prefetch limit."""
        self.force_full = False
        """Fault injection: reject every publish, as if the queue were full."""
        self._dead_letter = dead_letter
        self._wake_at = wake_at
        self._last_position = 0
        self._bytes = 0

    def _limit(self, argument: str) -> int | None:
        value = self.arguments.get(argument)
        return value if isinstance(value, int) else None

    # Enqueueing

    def refuses(self, message: Message) -> bool:
        """Return whether the queue is too full for `message` and would nack it."""
        if self.force_full:
            return True
        return self.arguments.get("x-overflow") == "reject-publish" and self._would_overflow(1, len(message.body))

    def _would_overflow(self, messages: int, size: int) -> bool:
        max_length, max_bytes = self._limit("x-max-length"), self._limit("x-max-length-bytes")
        return (max_length is not None and len(self.ready) + messages > max_length) or (
            max_bytes is not None and self._bytes + size > max_bytes
        )

    def put(self, message: Message, now: int) -> None:
        """Enqueue a message, deliver it if possible, then dead-letter overflowing and expired messages."""
        ttls = [ms for ms in (self._limit("x-message-ttl"), message.expiration_ms) if ms is not None]
        self._last_position += 1
        self.ready.append(QueueEntry(message, self._last_position, now + min(ttls) if ttls else None))
        self._bytes += len(message.body)
        if len(self.ready) == 1 and (consumer := self._next_consumer()):
            self._deliver_to(consumer)  # a waiting consumer gets the message even if its TTL is 0
        self._drop_overflow()
        self.expire(now)

    def _drop_overflow(self) -> None:
        drops_head = self._is_lavinmq or self.arguments.get("x-overflow") != "reject-publish"
        while self.ready and drops_head and self._would_overflow(0, 0):
            is_bytes = self._is_lavinmq and len(self.ready) <= (self._limit("x-max-length") or len(self.ready))
            self._dead_letter(self, self._pop().message, "maxlenbytes" if is_bytes else "maxlen")

    def requeue(self, entries: Iterable[QueueEntry], now: int) -> None:
        """Return messages to their original positions."""
        for each in entries:
            each.redelivered = True
            self._bytes += len(each.message.body)
            bisect.insort(self.ready, each, key=lambda entry: entry.position)
        self._drop_overflow()
        self.serve(now)

    # Dequeueing

    def serve(self, now: int) -> None:
        """Deliver ready messages round-robin, up to each consumer's prefetch limit."""
        self.expire(now)
        while self.ready and (consumer := self._next_consumer()):
            self._deliver_to(consumer)
            self.expire(now)

    def _next_consumer(self) -> Consumer | None:
        while self._rotation and not self._rotation[0].has_capacity:
            self._rotation.popleft()
        return self._rotation[0] if self._rotation else None

    def _deliver_to(self, consumer: Consumer) -> None:
        self._rotation.rotate(-1)
        consumer.channel.deliver(consumer, self._pop())

    def add_consumer(self, consumer: Consumer) -> None:
        self.consumers.append(consumer)
        self._rotation.append(consumer)

    def remove_consumer(self, consumer: Consumer) -> None:
        self.consumers.remove(consumer)
        if consumer in self._rotation:
            self._rotation.remove(consumer)

    def resume_consumer(self, consumer: Consumer) -> None:
        """Return a consumer to the rotation after one of its deliveries was settled."""
        if consumer in self.consumers and consumer not in self._rotation:
            self._rotation.append(consumer)

    def take(self, now: int) -> QueueEntry | None:
        """Remove and return the head, for `basic.get`."""
        self.expire(now)
        entry = self._pop() if self.ready else None
        self._watch_head()
        return entry

    def expire(self, now: int) -> None:
        while self.ready and self._is_head_expired(now):
            self._dead_letter(self, self._pop().message, "expired")
        self._watch_head()

    def _watch_head(self) -> None:
        if self.ready and (due := self.ready[0].expires_at) is not None:
            self._wake_at(due)

    def _is_head_expired(self, now: int) -> bool:
        expires_at = self.ready[0].expires_at
        return expires_at is not None and expires_at <= now

    def _pop(self) -> QueueEntry:
        entry = self.ready.pop(0)
        self._bytes -= len(entry.message.body)
        return entry

    @property
    def next_deadline(self) -> int | None:
        return self.ready[0].expires_at if self.ready else None

    @property
    def bodies(self) -> list[bytes]:
        """The bodies of the ready messages, starting at the head."""
        return [entry.message.body for entry in self.ready]

    def dead_letter_rejected(self, message: Message) -> None:
        self._dead_letter(self, message, "rejected")


class Unanswered(Exception):
    """A call got no reply because its connection is blocked or lost."""


class _Unacked(msgspec.Struct, eq=False):
    entry: QueueEntry
    queue: ModelQueue
    consumer: Consumer | None
    since: int


class ModelConnection:
    """A client connection, created by `ModelBroker.connect`.

    Frames from the broker wait in `outgoing`, in order, until the client takes them. The broker reads nothing from a
    blocked connection: publishes, acks and rejects are deferred, and calls raise `Unanswered`.
    """

    def __init__(self, broker: ModelBroker, name: str) -> None:
        self.broker = broker
        self.name = name
        self.outgoing: deque[Frame] = deque()
        self.channels: dict[int, ModelChannel] = {}
        self.is_lost = False
        self.is_blocked = False
        self.unread: deque[Callable[[], None]] = deque()
        """Operations that the client has written since the connection was blocked."""
        self._last_channel = 0

    def open_channel(self, *, confirms: bool = False) -> ModelChannel:
        self.check_responsive()
        self._last_channel += 1
        channel = ModelChannel(self, self._last_channel, confirms=confirms)
        self.channels[channel.number] = channel
        return channel

    def send_frame(self, frame: Frame) -> None:
        if not self.is_lost:
            self.outgoing.append(frame)

    def take(self) -> list[Frame]:
        """Remove and return all frames sent by the broker so far."""
        taken = list(self.outgoing)
        self.outgoing.clear()
        return taken

    def read(self, operation: Callable[[], None]) -> None:
        """Run a client operation now, or defer it until the connection is unblocked."""
        if self.is_lost:
            return
        if self.is_blocked:
            self.unread.append(operation)
        else:
            operation()

    def check_responsive(self) -> None:
        if self.is_lost:
            raise Unanswered(f"connection {self.name} is lost")
        if self.is_blocked:
            raise Unanswered(f"connection {self.name} is blocked: the broker reads nothing from it")

    def block(self, reason: str = "low on memory") -> None:
        """Stop reading from the connection, as the broker does after a publish during an alarm."""
        if not self.is_blocked and not self.is_lost:
            self.is_blocked = True
            self.send_frame(Blocked(reason))

    def unblock(self) -> None:
        if self.is_blocked and not self.is_lost:
            self.is_blocked = False
            self.send_frame(Unblocked())
            while self.unread and not self.is_blocked:
                self.unread.popleft()()

    def lose(self, text: str = "connection reset") -> None:
        """Drop the connection at both ends, discard untaken frames and requeue unacknowledged messages in order."""
        if self.is_lost:
            return
        self.outgoing.clear()
        self.send_frame(ConnectionClosed(text))
        self.is_lost = True
        self.unread.clear()
        channels = list(self.channels.values())
        for channel in channels:
            channel.end_consumers()
        for channel in channels:
            channel.requeue_unacked()
            channel.is_closed = True
        self.channels.clear()
        self.broker.forget(self)


class ModelChannel:
    """An AMQP channel.

    Calls raise `Unanswered` or `Refused`. A refusal also closes the channel and sends `ChannelClosed`. Closing a
    channel requeues its unacknowledged messages.
    """

    def __init__(self, connection: ModelConnection, number: int, *, confirms: bool) -> None:
        self.connection = connection
        self.number = number
        self.confirms = confirms
        self.is_closed = False
        self.unacked: dict[int, _Unacked] = {}
        self.consumers: dict[str, Consumer] = {}
        self.opened_at = connection.broker.now
        self._lacks_frame = False
        self._deliveries = 0
        self._publishes = 0

    @property
    def _broker(self) -> ModelBroker:
        return self.connection.broker

    # Synchronous methods

    def declare_exchange(self, name: str, type_: str = "", *, durable: bool = True, passive: bool = False) -> None:
        self._call(lambda: self._broker.declare_exchange(name, type_, durable=durable, passive=passive))

    def declare_queue(
        self,
        name: str,
        arguments: Mapping[str, str | int] | None = None,
        *,
        durable: bool = True,
        exclusive: bool = False,
        auto_delete: bool = False,
        passive: bool = False,
    ) -> tuple[int, int]:
        """Declare a queue and return its numbers of ready messages and consumers."""
        owner = self.connection
        if passive:
            queue = self._call(lambda: self._broker.queue_for(name, owner))
        else:
            queue = self._call(
                lambda: self._broker.declare_queue(
                    name, arguments or {}, owner, durable=durable, exclusive=exclusive, auto_delete=auto_delete
                )
            )
        return len(queue.ready), len(queue.consumers)

    def bind(self, queue: str, exchange: str, routing_key: str) -> None:
        self._call(lambda: self._broker.bind(queue, exchange, routing_key, self.connection))

    def unbind(self, queue: str, exchange: str, routing_key: str) -> None:
        self._call(lambda: self._broker.unbind(queue, exchange, routing_key, self.connection))

    def delete_queue(self, name: str, *, if_empty: bool = False, if_unused: bool = False) -> int:
        """Delete a queue and return the number of ready messages that it held."""
        return self._call(
            lambda: self._broker.delete_queue(name, self.connection, if_empty=if_empty, if_unused=if_unused)
        )

    def consume(self, queue: str, *, prefetch: int = 0, exclusive: bool = False) -> str:
        """Start a consumer and return its tag. The first deliveries are already in `outgoing` on return."""
        consumer = self._call(lambda: self._broker.consume(queue, self, prefetch=prefetch, exclusive=exclusive))
        self.consumers[consumer.tag] = consumer
        consumer.queue.serve(self._broker.now)
        return consumer.tag

    def cancel(self, tag: str) -> None:
        """Cancel a consumer. Its outstanding deliveries stay unacknowledged on this channel."""
        self._call(lambda: None)
        consumer = self.consumers.pop(tag, None)
        if consumer is not None:
            self._broker.end_consumer(consumer)

    def get(self, queue: str) -> Delivered | None:
        """Fetch the head of `queue`. It needs an acknowledgement but does not count towards any prefetch limit."""
        found = self._call(lambda: self._broker.queue_for(queue, self.connection))
        entry = found.take(self._broker.now)
        return None if entry is None else self._track_delivery(entry, found, None)

    def close(self) -> None:
        self._call(lambda: None)
        self.end_consumers()
        self._end()

    def _call[T](self, call: Callable[[], T]) -> T:
        self.connection.check_responsive()
        if self.is_closed:
            raise Refused(504, "its AMQP channel is closed")
        try:
            return call()
        except Refused as refused:
            self._close(refused.code, str(refused))
            raise

    # Asynchronous methods

    def publish(self, message: Message, *, mandatory: bool = False) -> int:
        """Publish a message and return the sequence number of its confirm, which is sent only in confirm mode."""
        self._publishes += 1
        number = self._publishes

        def arrive() -> None:
            alarm = self._broker.alarm
            if alarm and message.body:
                self.connection.block(alarm)  # the broker has read the header but not the body
                self.connection.unread.appendleft(arrive)
                return
            self._arrive(message, number, mandatory)
            if alarm:
                self.connection.block(alarm)

        self.connection.read(arrive)
        return number

    def _arrive(self, message: Message, number: int, mandatory: bool) -> None:
        if self.is_closed:
            return
        if self._lacks_frame:
            self._close(505, "UNEXPECTED_FRAME - AMQ::Protocol::Frame::Basic::Publish")
            return
        if self._broker.stalls(message):
            self._lacks_frame = True
            return
        try:
            self._broker.check_publish(message)
            routed, ok = self._broker.route(message.received())
        except Refused as refused:
            self._close(refused.code, str(refused))
            return
        if mandatory and not routed:
            self.connection.send_frame(Returned(self.number, number, message))
        if self.confirms:
            self.connection.send_frame(Confirmed(self.number, number, ok))

    def ack(self, delivery: int, *, multiple: bool = False) -> None:
        self._settle(delivery, multiple, lambda _: None)

    def reject(self, delivery: int, *, requeue: bool = False) -> None:
        """Requeue or dead-letter a delivery."""
        self._settle(delivery, False, self._requeue if requeue else self._dead_letter)

    def _settle(self, delivery: int, multiple: bool, act: Callable[[list[_Unacked]], None]) -> None:
        def arrive() -> None:
            if self.is_closed:
                return
            if multiple:
                tags = [tag for tag in sorted(self.unacked) if delivery in (0, tag) or tag <= delivery]
            else:
                tags = [delivery] if delivery in self.unacked else []
            if not tags and not (multiple and delivery == 0):
                self._close(406, f"PRECONDITION_FAILED - unknown delivery tag {delivery}")
                return
            settled = [self._pop_unacked(tag) for tag in tags]
            act(settled)
            for queue in dict.fromkeys(each.queue for each in settled):
                queue.serve(self._broker.now)

        self.connection.read(arrive)

    def _requeue(self, settled: list[_Unacked]) -> None:
        for queue in dict.fromkeys(each.queue for each in settled):
            if self._broker.queues.get(queue.name) is queue:
                queue.requeue([each.entry for each in settled if each.queue is queue], self._broker.now)

    def _dead_letter(self, settled: list[_Unacked]) -> None:
        for each in settled:
            if self._broker.queues.get(each.queue.name) is each.queue:
                each.queue.dead_letter_rejected(each.entry.message)

    def _pop_unacked(self, tag: int) -> _Unacked:
        unacked = self.unacked.pop(tag)
        if unacked.consumer is not None:
            unacked.consumer.unacked -= 1
            unacked.queue.resume_consumer(unacked.consumer)
        return unacked

    # Delivery and teardown

    def deliver(self, consumer: Consumer, entry: QueueEntry) -> None:
        """Send a queued message to one of this channel's consumers."""
        consumer.unacked += 1
        self.connection.send_frame(self._track_delivery(entry, consumer.queue, consumer))

    def _track_delivery(self, entry: QueueEntry, queue: ModelQueue, consumer: Consumer | None) -> Delivered:
        self._deliveries += 1
        self.unacked[self._deliveries] = _Unacked(entry, queue, consumer, self._broker.now)
        self._broker.wake_at(self._broker.now + self._broker.consumer_timeout_ms)
        return Delivered(
            self.number,
            consumer.tag if consumer else "",
            queue.name,
            self._deliveries,
            entry.redelivered,
            entry.message,
        )

    def notify_cancelled(self, consumer: Consumer) -> None:
        """Notify the client that the broker cancelled a consumer."""
        if self.consumers.pop(consumer.tag, None):
            self.connection.send_frame(Cancelled(self.number, consumer.tag))

    def time_out(self, limit_ms: int) -> None:
        self._close(
            406,
            f"PRECONDITION_FAILED - delivery acknowledgement on channel {self.number} timed out. Timeout value used: "
            f"{limit_ms} ms. This timeout value can be configured, see consumers doc guide to learn more",
        )

    def _close(self, code: int, text: str) -> None:
        self.connection.send_frame(ChannelClosed(self.number, code, text))
        self.end_consumers()
        self._end()

    def _end(self) -> None:
        self.connection.channels.pop(self.number, None)
        self.is_closed = True
        self.requeue_unacked()

    def end_consumers(self) -> None:
        consumers, self.consumers = list(self.consumers.values()), {}
        for consumer in consumers:
            self._broker.end_consumer(consumer)

    def requeue_unacked(self) -> None:
        self._requeue([self._pop_unacked(tag) for tag in sorted(self.unacked)])


class _Exchange(msgspec.Struct, frozen=True):
    type: str
    durable: bool


class ModelBroker:
    """One virtual host, with its exchanges, queues, bindings and connections."""

    def __init__(self, now: int = 0, *, vhost: str = "/", is_lavinmq: bool = False) -> None:
        self.is_lavinmq = is_lavinmq
        self.now = now
        self.vhost = vhost
        self.exchanges = {"amq.topic": _Exchange("topic", True), "amq.direct": _Exchange("direct", True)}
        self.queues: dict[str, ModelQueue] = {}
        self.bindings: dict[tuple[str, str, str], None] = {}
        """An ordered set of (queue, exchange, routing key), oldest first."""
        self._routes: dict[tuple[str, tuple[str, ...]], list[ModelQueue]] = {}
        """The matching queues by exchange and routing keys, cached until a binding changes."""
        self.connections: list[ModelConnection] = []
        self.consumer_timeout_ms, self.tick_ms = _CONSUMER_TIMEOUT_MS, _TICK_MS
        self.alarm = ""
        """The reason for the current resource alarm, or empty. See `raise_alarm`."""
        self.nacks = False
        """Fault injection: nack and discard every publish."""
        self.locked: set[str] = set()
        """Fault injection: queues that behave as if another connection consumed them exclusively."""
        self.max_message_size = 128 * 1024 * 1024
        self.is_low_on_disk = False
        """Fault injection for LavinMQ: refuse publishes and new queues."""
        self.stalls: Callable[[Message], bool] = lambda _: False
        """Fault injection for LavinMQ: whether the link stalls inside this message, which loses a body frame."""
        self._tags = 0
        self._next_wake: int | None = None
        """A lower bound on the next deadline, or None if there is no deadline."""

    def connect(self, name: str = "") -> ModelConnection:
        connection = ModelConnection(self, name or f"connection {len(self.connections) + 1}")
        self.connections.append(connection)
        return connection

    # Time

    def advance(self, now: int) -> None:
        """Advance the time to `now`, handling each deadline at its own time. Time never moves backwards."""
        while self._next_wake is not None and self._next_wake <= now:
            self._next_wake = self.next_deadline()
            if self._next_wake is not None and self._next_wake <= now:
                self.now = max(self.now, self._next_wake)
                self._handle_deadlines()
        self.now = max(self.now, now)

    def wake_at(self, due: int) -> None:
        """Make `advance` check for deadlines at `due`."""
        self._next_wake = due if self._next_wake is None else min(due, self._next_wake)

    def set_consumer_timeout(self, limit_ms: int = 0, check_every_ms: int = 0) -> None:
        """Set how long a delivery may stay unacknowledged and how often channels check. 0 selects the default."""
        self.consumer_timeout_ms, self.tick_ms = limit_ms or _CONSUMER_TIMEOUT_MS, check_every_ms or _TICK_MS
        self.wake_at(self.now)

    def next_deadline(self) -> int | None:
        """Return the time of the next message expiry or consumer timeout."""
        heads = [due for queue in self.queues.values() if (due := queue.next_deadline) is not None]
        ticks = [tick for channel in self._channels() if (tick := self._timeout_of(channel)) is not None]
        return min([*heads, *ticks], default=None)

    def _handle_deadlines(self) -> None:
        for queue in list(self.queues.values()):
            queue.expire(self.now)
        for channel in self._channels():
            due = self._timeout_of(channel)
            if due is not None and due <= self.now:
                channel.time_out(self.consumer_timeout_ms)

    def _timeout_of(self, channel: ModelChannel) -> int | None:
        """Return the time of the first periodic check at which the channel's oldest delivery is overdue."""
        oldest = next(iter(channel.unacked.values()), None)
        if oldest is None:
            return None
        late = oldest.since + self.consumer_timeout_ms - channel.opened_at
        return channel.opened_at + (late // self.tick_ms + 1) * self.tick_ms

    def _channels(self) -> list[ModelChannel]:
        return [channel for connection in self.connections for channel in connection.channels.values()]

    # Topology

    def declare_exchange(self, name: str, type_: str, *, durable: bool, passive: bool) -> None:
        found = self.exchanges.get(name)
        if found is None:
            if passive:
                raise self._no_exchange(name)
            assert type_ in _TYPES, f"exchange type {type_} is not modelled"
            self.exchanges[name] = _Exchange(type_, durable)
        elif not passive:
            self._check_equivalent(f"exchange '{name}'", "type", type_, found.type)
            self._check_equivalent(f"exchange '{name}'", "durable", durable, found.durable)

    def declare_queue(
        self,
        name: str,
        arguments: Mapping[str, str | int],
        owner: ModelConnection,
        *,
        durable: bool,
        exclusive: bool,
        auto_delete: bool,
    ) -> ModelQueue:
        found = self.queues.get(name)
        if found is None:
            if self.is_low_on_disk:
                raise Refused(406, f"{_LOW_ON_DISK}, can not create queue")
            self.queues[name] = ModelQueue(
                name,
                arguments,
                self._dead_letter,
                self.wake_at,
                durable=durable,
                auto_delete=auto_delete,
                owner=owner if exclusive else None,
                is_lavinmq=self.is_lavinmq,
            )
            return self.queues[name]
        if (found.owner is not None) != exclusive or found.owner not in (None, owner):
            raise self._locked(name)
        self._check_equivalent(f"queue '{name}'", "durable", durable, found.durable)
        self._check_equivalent(f"queue '{name}'", "auto_delete", auto_delete, found.auto_delete)
        for argument in sorted({*arguments, *found.arguments}):
            self._check_equivalent(f"queue '{name}'", argument, arguments.get(argument), found.arguments.get(argument))
        return found

    def _check_equivalent(self, resource: str, argument: str, given: object, found: object) -> None:
        if given != found:
            raise Refused(
                406,
                f"PRECONDITION_FAILED - inequivalent arg '{argument}' for {resource} in vhost '{self.vhost}': "
                f"received {_format_argument(given)} but current is {_format_argument(found)}",
            )

    def queue_for(self, name: str, client: ModelConnection) -> ModelQueue:
        """Return a queue. Raise `Refused` if it is missing (404) or exclusive to another connection (405)."""
        found = self.queues.get(name)
        if found is None:
            raise Refused(404, f"NOT_FOUND - no queue '{name}' in vhost '{self.vhost}'")
        if found.owner not in (None, client):
            raise self._locked(name)
        return found

    def bind(self, queue: str, exchange: str, routing_key: str, client: ModelConnection) -> None:
        self.queue_for(queue, client)
        if exchange not in self.exchanges:
            raise self._no_exchange(exchange)
        self.bindings[queue, exchange, routing_key] = None
        self._routes.clear()

    def unbind(self, queue: str, exchange: str, routing_key: str, client: ModelConnection) -> None:
        """Remove a binding. A missing binding is not an error, even on another connection's exclusive queue."""
        if (queue, exchange, routing_key) in self.bindings:
            self.queue_for(queue, client)
            del self.bindings[queue, exchange, routing_key]
            self._routes.clear()

    def delete_queue(self, name: str, client: ModelConnection, *, if_empty: bool, if_unused: bool) -> int:
        if name not in self.queues:
            return 0
        queue = self.queue_for(name, client)
        if if_unused and queue.consumers:
            raise Refused(406, f"PRECONDITION_FAILED - queue '{name}' in vhost '{self.vhost}' in use")
        if if_empty and queue.ready:
            raise Refused(406, f"PRECONDITION_FAILED - queue '{name}' in vhost '{self.vhost}' is not empty")
        self._drop_queue(queue)
        return len(queue.ready)

    def _drop_queue(self, queue: ModelQueue) -> None:
        del self.queues[queue.name]
        self.bindings = {key: None for key in self.bindings if key[0] != queue.name}
        self._routes.clear()
        for consumer in list(queue.consumers):
            queue.remove_consumer(consumer)
            consumer.channel.notify_cancelled(consumer)

    def _locked(self, name: str) -> Refused:
        return Refused(
            405,
            f"RESOURCE_LOCKED - cannot obtain exclusive access to locked queue '{name}' in vhost '{self.vhost}'. "
            "It could be originally declared on another connection or the exclusive property value does not match "
            "that of the original declaration.",
        )

    def _no_exchange(self, name: str) -> Refused:
        return Refused(
            404, f"NOT_FOUND - {'No' if self.is_lavinmq else 'no'} exchange '{name}' in vhost '{self.vhost}'"
        )

    # Consumers

    def consume(self, name: str, channel: ModelChannel, *, prefetch: int, exclusive: bool) -> Consumer:
        queue = self.queue_for(name, channel.connection)
        others = queue.consumers
        if name in self.locked or (others and (exclusive or others[0].exclusive)):
            raise Refused(403, f"ACCESS_REFUSED - queue '{name}' in vhost '{self.vhost}' in exclusive use")
        self._tags += 1
        consumer = Consumer(f"consumer-{self._tags}", queue, channel, prefetch, exclusive)
        queue.add_consumer(consumer)
        return consumer

    def end_consumer(self, consumer: Consumer) -> None:
        queue = consumer.queue
        if consumer in queue.consumers:
            queue.remove_consumer(consumer)
            if queue.auto_delete and not queue.consumers and self.queues.get(queue.name) is queue:
                self._drop_queue(queue)

    def cancel_consumers(self, name: str) -> None:
        """Inject a fault: cancel and notify a queue's consumers without deleting the queue."""
        for consumer in list(self.queues[name].consumers):
            self.queues[name].remove_consumer(consumer)
            consumer.channel.notify_cancelled(consumer)

    def forget(self, connection: ModelConnection) -> None:
        """Remove a closed connection and delete its exclusive queues."""
        self.connections.remove(connection)
        for queue in [queue for queue in self.queues.values() if queue.owner is connection]:
            self._drop_queue(queue)

    # Messages

    def check_publish(self, message: Message) -> None:
        """Raise `Refused` (406) if the broker does not accept this message from a client."""
        if self.is_low_on_disk:
            raise Refused(406, _LOW_ON_DISK)
        if self.is_lavinmq and (message.expiration_ms or 0) >= 2**31:
            raise Refused(406, "PRECONDITION_FAILED - Expiration not a number")
        if (size := len(message.body)) > (limit := self.max_message_size):
            raise Refused(406, f"PRECONDITION_FAILED - message size {size} is larger than configured max size {limit}")

    def route(self, message: Message) -> tuple[bool, bool]:
        """Enqueue a message in all matching queues, and return (any queue matched, all of them accepted it).

        Raise `Refused` (404) if the exchange does not exist.
        """
        if self.nacks:
            return True, False
        queues = self._queues_for(message)
        full = [queue for queue in queues if queue.refuses(message)]
        for queue in queues:
            if queue not in full:
                queue.put(message, self.now)
            elif self.is_lavinmq:
                break
        return bool(queues), not full

    def inject(self, message: Message) -> bool:
        """Publish a message without a connection, and return whether it matched a queue."""
        routed, _ = self.route(message.received())
        return routed

    def _queues_for(self, message: Message) -> list[ModelQueue]:
        keys = message.keys
        if not message.exchange:
            return [self.queues[key] for key in dict.fromkeys(keys) if key in self.queues]
        found = self.exchanges.get(message.exchange)
        if found is None:
            raise self._no_exchange(message.exchange)
        if (message.exchange, keys) not in self._routes:
            names = dict.fromkeys(
                queue
                for queue, exchange, pattern in self.bindings
                if exchange == message.exchange and any(_matches(found.type, pattern, key) for key in keys)
            )
            self._routes[message.exchange, keys] = [self.queues[name] for name in names]
        return self._routes[message.exchange, keys]

    def _dead_letter(self, queue: ModelQueue, message: Message, reason: str) -> None:
        """Dead-letter a message as RabbitMQ does: without a confirm, and dropping it if the exchange is missing."""
        exchange = queue.arguments.get("x-dead-letter-exchange")
        if not isinstance(exchange, str) or (exchange and exchange not in self.exchanges):
            return
        key = queue.arguments.get("x-dead-letter-routing-key")
        dead = with_death(
            message,
            queue=queue.name,
            reason=reason,
            at_ms=self.now,
            exchange=exchange,
            key=key if isinstance(key, str) else None,
        )
        for target in self._queues_for(dead):
            if not target.refuses(dead) and (reason == "rejected" or not is_cycle(dead, target.name)):
                target.put(dead, self.now)

    # Alarms

    def raise_alarm(self) -> None:
        """Raise a memory alarm, which blocks each connection at its next publish."""
        self.alarm = "low on memory"

    def clear_alarm(self) -> None:
        self.alarm = ""
        for connection in list(self.connections):
            connection.unblock()


def _format_argument(value: object) -> str:
    if value is None:
        return "none"
    return f"'{str(value).lower() if isinstance(value, bool) else value}'"


def _matches(type_: str, pattern: str, key: str) -> bool:
    if type_ == "fanout":
        return True
    if type_ == "direct" or not ("*" in pattern or "#" in pattern):
        return pattern == key
    return _matches_words(pattern.split("."), key.split("."))


def _matches_words(pattern: list[str], words: list[str]) -> bool:
    if not pattern:
        return not words
    if pattern[0] == "#":
        return any(_matches_words(pattern[1:], words[at:]) for at in range(len(words) + 1))
    return bool(words) and pattern[0] in ("*", words[0]) and _matches_words(pattern[1:], words[1:])
