"""A model of RabbitMQ (classic queues) as far as fleettrio uses it: synchronous, deterministic, without a clock.

For tests and simulations. Time is what `advance` says, in milliseconds. Every verdict, delivery and refusal that this
gives was compared with the real broker's. In short:

    broker = ModelBroker()
    link = broker.connect("alpha")
    channel = link.open_channel(confirms=True)
    channel.declare_queue("inbox", {"x-max-length": 10})
    channel.publish(Message(exchange="", routing_key="inbox", body=b"hello"), mandatory=True)
    link.take()  # → [Confirmed(channel=1, number=1, ok=True)]

Faults: `link.lose()`; hold back, reorder or throw away what stands in `link.outgoing`; `broker.inject` a forgery or a
copy; `queue.is_stuffed`; `broker.raise_alarm()` or `link.block()`; `broker.nacks`; `broker.locked`.

A client's connection to the model broker, and its AMQP channels.

Rules: what the broker says waits in `outgoing`, in order, until somebody takes it: holding a frame back is a slow link,
throwing it away a lost one. A refused call raises, and closes its channel (`ChannelClosed` is said too); a closed
channel gives back what was unacknowledged.
While a connection is blocked the broker reads nothing from it: hand-overs wait, calls get no answer (`Unanswered`).

A classic queue of the model broker: its messages in order, its limits, its consumers in turn.

Rules, as RabbitMQ has them: only ready messages count against the limits. A full `reject-publish` queue refuses before
it looks for a consumer; a `drop-head` one buries its oldest. Expiry acts on the head alone: what has expired behind a
live message stays and is counted. What comes back goes to the place it had, marked as redelivered. Consumers are served
in turn; one that is found without room leaves the round, and joins it again at its end.
"""

from __future__ import annotations

import bisect
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from typing import TypeVar

import msgspec

from fleettrio.broker.connection import Refused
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
from fleettrio.testing.broker_model.message import Message, is_cycle, with_death

__all__ = ("Consumer", "Held", "ModelBroker", "ModelChannel", "ModelConnection", "ModelQueue", "Unanswered")

_T = TypeVar("_T")

_TYPES = ("topic", "direct", "fanout")
_CONSUMER_TIMEOUT_MS, _TICK_MS = 30 * 60_000, 60_000


class Held(msgspec.Struct, eq=False):
    """A message in one queue."""

    message: Message
    place: int
    """Its place in the order of the queue, which it keeps."""
    expires_at: int | None
    redelivered: bool = False


class Consumer(msgspec.Struct, eq=False):
    tag: str
    queue: ModelQueue
    channel: ModelChannel
    prefetch: int
    """0: without bound."""
    exclusive: bool = False
    unacked: int = 0

    @property
    def has_room(self) -> bool:
        return self.prefetch == 0 or self.unacked < self.prefetch


class ModelQueue:
    def __init__(
        self,
        name: str,
        arguments: Mapping[str, str | int],
        bury: Callable[[ModelQueue, Message, str], None],
        expect: Callable[[int], None],
        *,
        durable: bool = True,
        auto_delete: bool = False,
        owner: ModelConnection | None = None,
    ) -> None:
        """`bury` takes what this queue dead-letters, with the reason; `expect` is told when its head will expire.

        `owner` is the connection of an exclusive queue.
        """
        self.name = name
        self.arguments = dict(arguments)
        self.durable = durable
        self.auto_delete = auto_delete
        self.owner = owner
        self.ready: list[Held] = []
        self.consumers: list[Consumer] = []
        self._round: deque[Consumer] = deque()
        """Whose turn it is, without those that were found to have no room."""
        self.is_stuffed = False
        """An unkindness: it takes nothing, as if it were full."""
        self._bury = bury
        self._expect = expect
        self._places = 0
        self._bytes = 0

    def _limit(self, argument: str) -> int | None:
        value = self.arguments.get(argument)
        return value if isinstance(value, int) else None

    # Coming in

    def refuses(self, message: Message) -> bool:
        """Whether this publish would be too much for a queue that tells its publishers so."""
        if self.is_stuffed:
            return True
        return self.arguments.get("x-overflow") == "reject-publish" and self._would_overflow(1, len(message.body))

    def _would_overflow(self, messages: int, size: int) -> bool:
        most, bytes_ = self._limit("x-max-length"), self._limit("x-max-length-bytes")
        return (most is not None and len(self.ready) + messages > most) or (
            bytes_ is not None and self._bytes + size > bytes_
        )

    def put(self, message: Message, now: int) -> None:
        """Take it, hand out what can be handed out, then bury what is too much or too late."""
        lives = [ms for ms in (self._limit("x-message-ttl"), message.expiration_ms) if ms is not None]
        self._places += 1
        self.ready.append(Held(message, self._places, now + min(lives) if lives else None))
        self._bytes += len(message.body)
        if len(self.ready) == 1 and (consumer := self._next_consumer()):
            self._hand_to(consumer)  # however short its life: a waiting consumer comes before the expiry
        self._drop_overflow()
        self.expire(now)

    def _drop_overflow(self) -> None:
        while self.ready and self.arguments.get("x-overflow") != "reject-publish" and self._would_overflow(0, 0):
            self._bury(self, self._pop().message, "maxlen")

    def take_back(self, held: Iterable[Held], now: int) -> None:
        """Requeue: each to the place it had."""
        for each in held:
            each.redelivered = True
            self._bytes += len(each.message.body)
            bisect.insort(self.ready, each, key=lambda held: held.place)
        self._drop_overflow()
        self.serve(now)

    # Going out

    def serve(self, now: int) -> None:
        """Give the ready messages to the consumers in turn, as far as their prefetch allows."""
        self.expire(now)
        while self.ready and (consumer := self._next_consumer()):
            self._hand_to(consumer)
            self.expire(now)

    def _next_consumer(self) -> Consumer | None:
        while self._round and not self._round[0].has_room:
            self._round.popleft()
        return self._round[0] if self._round else None

    def _hand_to(self, consumer: Consumer) -> None:
        self._round.rotate(-1)
        consumer.channel.deliver(consumer, self._pop())

    def add_consumer(self, consumer: Consumer) -> None:
        self.consumers.append(consumer)
        self._round.append(consumer)

    def remove_consumer(self, consumer: Consumer) -> None:
        self.consumers.remove(consumer)
        if consumer in self._round:
            self._round.remove(consumer)

    def has_room_again(self, consumer: Consumer) -> None:
        """Something of what it had in hand was settled."""
        if consumer in self.consumers and consumer not in self._round:
            self._round.append(consumer)

    def take(self, now: int) -> Held | None:
        """The head, for `basic.get`."""
        self.expire(now)
        held = self._pop() if self.ready else None
        self._watch_head()
        return held

    def expire(self, now: int) -> None:
        while self.ready and self._is_dead_head(now):
            self._bury(self, self._pop().message, "expired")
        self._watch_head()

    def _watch_head(self) -> None:
        if self.ready and (due := self.ready[0].expires_at) is not None:
            self._expect(due)

    def _is_dead_head(self, now: int) -> bool:
        expires_at = self.ready[0].expires_at
        return expires_at is not None and expires_at <= now

    def _pop(self) -> Held:
        held = self.ready.pop(0)
        self._bytes -= len(held.message.body)
        return held

    @property
    def next_deadline(self) -> int | None:
        return self.ready[0].expires_at if self.ready else None

    @property
    def bodies(self) -> list[bytes]:
        """Of the ready messages, from the head: for tests that look."""
        return [held.message.body for held in self.ready]

    def bury_rejected(self, message: Message) -> None:
        self._bury(self, message, "rejected")


class Unanswered(Exception):
    """The broker does not read this connection, or it is lost: a call on it has no answer."""


class _Unacked(msgspec.Struct, eq=False):
    held: Held
    queue: ModelQueue
    consumer: Consumer | None
    since: int


class ModelConnection:
    """Made by `ModelBroker.connect`."""

    def __init__(self, broker: ModelBroker, name: str) -> None:
        self.broker = broker
        self.name = name
        self.outgoing: deque[Frame] = deque()
        self.channels: dict[int, ModelChannel] = {}
        self.is_lost = False
        self.is_blocked = False
        self.unread: deque[Callable[[], None]] = deque()
        """What the client has written since the connection was blocked."""
        self._numbers = 0

    def open_channel(self, *, confirms: bool = False) -> ModelChannel:
        self.must_answer()
        self._numbers += 1
        channel = ModelChannel(self, self._numbers, confirms=confirms)
        self.channels[channel.number] = channel
        return channel

    def say(self, frame: Frame) -> None:
        if not self.is_lost:
            self.outgoing.append(frame)

    def take(self) -> list[Frame]:
        """Everything the broker has said so far."""
        taken = list(self.outgoing)
        self.outgoing.clear()
        return taken

    def read(self, hand_over: Callable[[], None]) -> None:
        """Do it now, or when the broker reads this connection again."""
        if self.is_lost:
            return
        if self.is_blocked:
            self.unread.append(hand_over)
        else:
            hand_over()

    def must_answer(self) -> None:
        if self.is_lost:
            raise Unanswered(f"connection {self.name} is lost")
        if self.is_blocked:
            raise Unanswered(f"connection {self.name} is blocked: the broker reads nothing from it")

    def block(self, reason: str = "low on memory") -> None:
        """Stop reading it, as an alarm does at its next publish."""
        if not self.is_blocked and not self.is_lost:
            self.is_blocked = True
            self.say(Blocked(reason))

    def unblock(self) -> None:
        if self.is_blocked and not self.is_lost:
            self.is_blocked = False
            self.say(Unblocked())
            while self.unread and not self.is_blocked:
                self.unread.popleft()()

    def lose(self, text: str = "connection reset") -> None:
        """The connection is gone, for both sides at once. What the broker had said and nobody took is lost with it;
        everything unacknowledged goes back to its queue, in order."""
        if self.is_lost:
            return
        self.outgoing.clear()
        self.say(ConnectionClosed(text))
        self.is_lost = True
        self.unread.clear()
        channels = list(self.channels.values())
        for channel in channels:
            channel.end_consumers()
        for channel in channels:
            channel.give_back()
            channel.is_closed = True
        self.channels.clear()
        self.broker.forget(self)


class ModelChannel:
    """An AMQP channel. Calls raise `Refused`, after which it is closed, or `Unanswered`."""

    def __init__(self, connection: ModelConnection, number: int, *, confirms: bool) -> None:
        self.connection = connection
        self.number = number
        self.confirms = confirms
        self.is_closed = False
        self.unacked: dict[int, _Unacked] = {}
        self.consumers: dict[str, Consumer] = {}
        self.opened_at = connection.broker.now
        self._deliveries = 0
        self._publishes = 0

    @property
    def _broker(self) -> ModelBroker:
        return self.connection.broker

    # Calls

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
        """Returns the ready messages and the consumers."""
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
        """Returns how many ready messages went with it."""
        return self._call(
            lambda: self._broker.delete_queue(name, self.connection, if_empty=if_empty, if_unused=if_unused)
        )

    def consume(self, queue: str, *, prefetch: int = 0, exclusive: bool = False) -> str:
        """Returns the consumer tag. The first deliveries are in `outgoing` already."""
        consumer = self._call(lambda: self._broker.consume(queue, self, prefetch=prefetch, exclusive=exclusive))
        self.consumers[consumer.tag] = consumer
        consumer.queue.serve(self._broker.now)
        return consumer.tag

    def cancel(self, tag: str) -> None:
        """End a consumer; what it has in hand stays unacknowledged on this channel."""
        self._call(lambda: None)
        consumer = self.consumers.pop(tag, None)
        if consumer is not None:
            self._broker.end_consumer(consumer)

    def get(self, queue: str) -> Delivered | None:
        """The head of `queue`, which is unacknowledged then; it counts against no prefetch."""
        found = self._call(lambda: self._broker.queue_for(queue, self.connection))
        held = found.take(self._broker.now)
        return None if held is None else self._hand_out(held, found, None)

    def close(self) -> None:
        self._call(lambda: None)
        self.end_consumers()
        self._end()

    def _call(self, call: Callable[[], _T]) -> _T:
        self.connection.must_answer()
        if self.is_closed:
            raise Refused(504, "its AMQP channel is closed")
        try:
            return call()
        except Refused as refused:
            self._close(refused.code, str(refused))
            raise

    # Hand-overs

    def publish(self, message: Message, *, mandatory: bool = False) -> int:
        """Returns the number that its verdict will carry. Without confirms there is none."""
        self._publishes += 1
        number = self._publishes

        def arrive() -> None:
            alarm = self._broker.alarm
            if alarm and message.body:
                self.connection.block(alarm)  # its header was read, its body is not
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
        try:
            routed, ok = self._broker.route(message.received())
        except Refused as refused:
            self._close(refused.code, str(refused))
            return
        if mandatory and not routed:
            self.connection.say(Returned(self.number, number, message))
        if self.confirms:
            self.connection.say(Confirmed(self.number, number, ok))

    def ack(self, delivery: int, *, multiple: bool = False) -> None:
        self._settle(delivery, multiple, lambda _: None)

    def reject(self, delivery: int, *, requeue: bool = False) -> None:
        """Back to its queue, or to the dead letters."""
        self._settle(delivery, False, self._requeue if requeue else self._bury)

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
            settled = [self._out_of_hand(tag) for tag in tags]
            act(settled)
            for queue in dict.fromkeys(each.queue for each in settled):
                queue.serve(self._broker.now)

        self.connection.read(arrive)

    def _requeue(self, settled: list[_Unacked]) -> None:
        for queue in dict.fromkeys(each.queue for each in settled):
            if self._broker.queues.get(queue.name) is queue:
                queue.take_back([each.held for each in settled if each.queue is queue], self._broker.now)

    def _bury(self, settled: list[_Unacked]) -> None:
        for each in settled:
            if self._broker.queues.get(each.queue.name) is each.queue:
                each.queue.bury_rejected(each.held.message)

    def _out_of_hand(self, tag: int) -> _Unacked:
        unacked = self.unacked.pop(tag)
        if unacked.consumer is not None:
            unacked.consumer.unacked -= 1
            unacked.queue.has_room_again(unacked.consumer)
        return unacked

    # Its ends

    def deliver(self, consumer: Consumer, held: Held) -> None:
        """A queue gives a message to a consumer of this channel."""
        consumer.unacked += 1
        self.connection.say(self._hand_out(held, consumer.queue, consumer))

    def _hand_out(self, held: Held, queue: ModelQueue, consumer: Consumer | None) -> Delivered:
        self._deliveries += 1
        self.unacked[self._deliveries] = _Unacked(held, queue, consumer, self._broker.now)
        self._broker.expect(self._broker.now + self._broker.consumer_timeout_ms)
        return Delivered(
            self.number,
            consumer.tag if consumer else "",
            queue.name,
            self._deliveries,
            held.redelivered,
            held.message,
        )

    def lose_consumer(self, consumer: Consumer) -> None:
        """Its queue is gone: the client is told."""
        if self.consumers.pop(consumer.tag, None):
            self.connection.say(Cancelled(self.number, consumer.tag))

    def time_out(self, limit_ms: int) -> None:
        self._close(
            406,
            f"PRECONDITION_FAILED - delivery acknowledgement on channel {self.number} timed out. Timeout value used: "
            f"{limit_ms} ms. This timeout value can be configured, see consumers doc guide to learn more",
        )

    def _close(self, code: int, text: str) -> None:
        self.connection.say(ChannelClosed(self.number, code, text))
        self.end_consumers()
        self._end()

    def _end(self) -> None:
        self.connection.channels.pop(self.number, None)
        self.is_closed = True
        self.give_back()

    def end_consumers(self) -> None:
        consumers, self.consumers = list(self.consumers.values()), {}
        for consumer in consumers:
            self._broker.end_consumer(consumer)

    def give_back(self) -> None:
        self._requeue([self._out_of_hand(tag) for tag in sorted(self.unacked)])


class _Exchange(msgspec.Struct, frozen=True):
    type: str
    durable: bool


class ModelBroker:
    def __init__(self, now: int = 0, *, vhost: str = "/") -> None:
        self.now = now
        self.vhost = vhost
        self.exchanges = {"amq.topic": _Exchange("topic", True), "amq.direct": _Exchange("direct", True)}
        self.queues: dict[str, ModelQueue] = {}
        self.bindings: dict[tuple[str, str, str], None] = {}
        """Queue, exchange, routing key; in the order in which they were made."""
        self.connections: list[ModelConnection] = []
        self.consumer_timeout_ms, self.tick_ms = _CONSUMER_TIMEOUT_MS, _TICK_MS
        self.alarm = ""
        """Why it is short of something; empty when it is not. See `raise_alarm`."""
        self.nacks = False
        """An unkindness: every publish is nacked and goes nowhere."""
        self.locked: set[str] = set()
        """An unkindness: queues that a connection nobody sees consumes exclusively."""
        self._tags = 0
        self._quiet_until: int | None = None
        """Nothing happens by itself before; None: nothing at all. It may be earlier than what really comes next."""

    def connect(self, name: str = "") -> ModelConnection:
        connection = ModelConnection(self, name or f"connection {len(self.connections) + 1}")
        self.connections.append(connection)
        return connection

    # Time

    def advance(self, now: int) -> None:
        """Let time pass until `now`; everything happens at its moment. The past is ignored."""
        while self._quiet_until is not None and self._quiet_until <= now:
            self._quiet_until = self.next_deadline()
            if self._quiet_until is not None and self._quiet_until <= now:
                self.now = max(self.now, self._quiet_until)
                self._let_expire()
        self.now = max(self.now, now)

    def expect(self, due: int) -> None:
        """Something may happen by itself then."""
        self._quiet_until = due if self._quiet_until is None else min(due, self._quiet_until)

    def set_consumer_timeout(self, limit_ms: int = 0, look_every_ms: int = 0) -> None:
        """How long a delivery may stay unacknowledged, and how often each channel looks; 0: as usual."""
        self.consumer_timeout_ms, self.tick_ms = limit_ms or _CONSUMER_TIMEOUT_MS, look_every_ms or _TICK_MS
        self.expect(self.now)

    def next_deadline(self) -> int | None:
        """When something next happens by itself."""
        heads = [due for queue in self.queues.values() if (due := queue.next_deadline) is not None]
        ticks = [tick for channel in self._channels() if (tick := self._timeout_of(channel)) is not None]
        return min([*heads, *ticks], default=None)

    def _let_expire(self) -> None:
        for queue in list(self.queues.values()):
            queue.expire(self.now)
        for channel in self._channels():
            due = self._timeout_of(channel)
            if due is not None and due <= self.now:
                channel.time_out(self.consumer_timeout_ms)

    def _timeout_of(self, channel: ModelChannel) -> int | None:
        """The first look of this channel that finds its oldest delivery held for too long."""
        oldest = next(iter(channel.unacked.values()), None)
        if oldest is None:
            return None
        late = oldest.since + self.consumer_timeout_ms - channel.opened_at
        return channel.opened_at + (late // self.tick_ms + 1) * self.tick_ms

    def _channels(self) -> list[ModelChannel]:
        return [channel for connection in self.connections for channel in connection.channels.values()]

    # What exists

    def declare_exchange(self, name: str, type_: str, *, durable: bool, passive: bool) -> None:
        found = self.exchanges.get(name)
        if found is None:
            if passive:
                raise self._no_exchange(name)
            assert type_ in _TYPES, f"exchange type {type_} is not modelled"
            self.exchanges[name] = _Exchange(type_, durable)
        elif not passive:
            self._same(f"exchange '{name}'", "type", type_, found.type)
            self._same(f"exchange '{name}'", "durable", durable, found.durable)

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
            self.queues[name] = ModelQueue(
                name,
                arguments,
                self._bury,
                self.expect,
                durable=durable,
                auto_delete=auto_delete,
                owner=owner if exclusive else None,
            )
            return self.queues[name]
        if (found.owner is not None) != exclusive or found.owner not in (None, owner):
            raise self._locked(name)
        self._same(f"queue '{name}'", "durable", durable, found.durable)
        self._same(f"queue '{name}'", "auto_delete", auto_delete, found.auto_delete)
        for argument in sorted({*arguments, *found.arguments}):
            self._same(f"queue '{name}'", argument, arguments.get(argument), found.arguments.get(argument))
        return found

    def _same(self, what: str, argument: str, given: object, found: object) -> None:
        if given != found:
            raise Refused(
                406,
                f"PRECONDITION_FAILED - inequivalent arg '{argument}' for {what} in vhost '{self.vhost}': "
                f"received {_said(given)} but current is {_said(found)}",
            )

    def queue_for(self, name: str, client: ModelConnection) -> ModelQueue:
        """The queue, if `client` may touch it. Raises `Refused` 404 or 405."""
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

    def unbind(self, queue: str, exchange: str, routing_key: str, client: ModelConnection) -> None:
        """What is not there need not be taken away, not even from a queue that is another's."""
        if (queue, exchange, routing_key) in self.bindings:
            self.queue_for(queue, client)
            del self.bindings[queue, exchange, routing_key]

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
        for consumer in list(queue.consumers):
            queue.remove_consumer(consumer)
            consumer.channel.lose_consumer(consumer)

    def _locked(self, name: str) -> Refused:
        return Refused(
            405,
            f"RESOURCE_LOCKED - cannot obtain exclusive access to locked queue '{name}' in vhost '{self.vhost}'. "
            "It could be originally declared on another connection or the exclusive property value does not match "
            "that of the original declaration.",
        )

    def _no_exchange(self, name: str) -> Refused:
        return Refused(404, f"NOT_FOUND - no exchange '{name}' in vhost '{self.vhost}'")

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
        """An unkindness: end the consumers of a queue that stays, and tell them."""
        for consumer in list(self.queues[name].consumers):
            self.queues[name].remove_consumer(consumer)
            consumer.channel.lose_consumer(consumer)

    def forget(self, connection: ModelConnection) -> None:
        """A connection is gone, and its exclusive queues with it."""
        self.connections.remove(connection)
        for queue in [queue for queue in self.queues.values() if queue.owner is connection]:
            self._drop_queue(queue)

    # Messages

    def route(self, message: Message) -> tuple[bool, bool]:
        """Put a message into every queue it belongs to: whether there is one, and whether all of them took it.

        Raises `Refused` 404 for an exchange that does not exist.
        """
        if self.nacks:
            return True, False
        queues = self._queues_for(message)
        full = [queue for queue in queues if queue.refuses(message)]
        for queue in queues:
            if queue not in full:
                queue.put(message, self.now)
        return bool(queues), not full

    def inject(self, message: Message) -> bool:
        """Put a message in as if some connection had published it; whether a queue took it."""
        routed, _ = self.route(message.received())
        return routed

    def _queues_for(self, message: Message) -> list[ModelQueue]:
        if not message.exchange:
            names = dict.fromkeys(key for key in message.keys if key in self.queues)
        else:
            found = self.exchanges.get(message.exchange)
            if found is None:
                raise self._no_exchange(message.exchange)
            names = dict.fromkeys(
                queue
                for queue, exchange, pattern in self.bindings
                if exchange == message.exchange and any(_matches(found.type, pattern, key) for key in message.keys)
            )
        return [self.queues[name] for name in names]

    def _bury(self, queue: ModelQueue, message: Message, reason: str) -> None:
        """Dead-letter, as RabbitMQ does: unconfirmed, and silently nowhere when there is no such exchange."""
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
        """From now on the broker stops reading a connection at the first message it publishes."""
        self.alarm = "low on memory"

    def clear_alarm(self) -> None:
        self.alarm = ""
        for connection in list(self.connections):
            connection.unblock()


def _said(value: object) -> str:
    if value is None:
        return "none"
    return f"'{str(value).lower() if isinstance(value, bool) else value}'"


def _matches(type_: str, pattern: str, key: str) -> bool:
    if type_ == "fanout":
        return True
    if type_ == "direct":
        return pattern == key
    return _matches_words(pattern.split("."), key.split("."))


def _matches_words(pattern: list[str], words: list[str]) -> bool:
    if not pattern:
        return not words
    if pattern[0] == "#":
        return any(_matches_words(pattern[1:], words[at:]) for at in range(len(words) + 1))
    return bool(words) and pattern[0] in ("*", words[0]) and _matches_words(pattern[1:], words[1:])
