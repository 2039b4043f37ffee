"""The API for scenarios: broker sessions, raw publishers, fault injection and the transcript.

A scenario is a short program that records its observations in a transcript. Every backend must reproduce the transcript
stored from RabbitMQ, so a scenario must record nothing that varies between runs, such as times or the order of events
on different connections.
"""

import contextlib
import re
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping
from typing import Protocol

import msgspec
import trio

from fleettrio._pure.tables import take_counted, take_value
from fleettrio.core.model.topology import Binding, Exchange, Queue
from fleettrio.daemon.broker.port import (
    BrokerSession,
    ConsumerCancelled,
    ConsumerLocked,
    LinkBlocked,
    PublishResult,
    QueueMismatch,
    RawDelivery,
    RawPublish,
)
from fleettrio.daemon.broker.session import BROKER_CANCELLED
from fleettrio.errors import SessionLost
from fleettrio.wire.deaths import read_deaths
from tests.support.broker_model.message import Value
from tests.support.session_items import ItemReceiver, consume_items

LIMIT_S = 60.0
_POLL_S, QUIET_S = 0.01, 0.05
_PREFETCH = 50
_REASONS = r"[A-Z]{2,}_[A-Z]+|unknown delivery tag|timed out"

type Line = list[str | int | bool | list[str]]
type Scenario = Callable[[Context], Awaitable[None]]


class RawPublisher(Protocol):
    """Publishes arbitrary messages on its own connection, bypassing the session's checks."""

    async def publish(
        self,
        exchange: str,
        key: str,
        body: bytes = b"raw",
        *,
        headers: Mapping[str, Value] | None = None,
        expiration: str = "",
        mandatory: bool = False,
    ) -> list[str]:
        """Publish a message and return the broker's responses in order."""


class Backend(Protocol):
    """The operations that differ between RabbitMQ and the model."""

    def open_session(
        self, epoch: int, *, lossy: bool, login: str
    ) -> contextlib.AbstractAsyncContextManager[BrokerSession]:
        """Open a session over TLS as the host `login`, or with full permissions if `login` is empty."""

    async def cut(self, session: BrokerSession) -> None:
        """Abruptly break the connections of a session that was opened with `lossy`."""

    async def wait_idle(self) -> None:
        """Wait until the broker has processed everything it has received."""

    def raw(self, login: str) -> contextlib.AbstractAsyncContextManager[RawPublisher]: ...

    async def raise_alarm(self) -> None: ...

    async def clear_alarm(self) -> None: ...

    async def set_consumer_timeout(self, limit_ms: int, check_every_ms: int) -> None:
        """Set the consumer timeout for AMQP channels opened from now on. Zeros restore the defaults."""


class Context:
    """The sessions and the transcript of one scenario run."""

    def __init__(self, backend: Backend) -> None:
        self.backend = backend
        self.transcript: list[Line] = []
        self._epochs = 0
        self._ids = 0
        self._stack = contextlib.AsyncExitStack()

    async def run(self, scenario: Scenario) -> list[Line]:
        with trio.fail_after(6 * LIMIT_S):
            async with self._stack:
                await scenario(self)
        return self.transcript

    def record(self, *fields: str | int | bool | list[str]) -> None:
        self.transcript.append(list(fields))

    async def session(self, name: str, *, lossy: bool = False, login: str = "") -> Client:
        self._epochs += 1
        stack = contextlib.AsyncExitStack()
        session = await stack.enter_async_context(self.backend.open_session(self._epochs, lossy=lossy, login=login))
        self._stack.push_async_callback(stack.aclose)
        return Client(self, name, session, stack)

    @contextlib.asynccontextmanager
    async def raw(self, *, login: str = "") -> AsyncIterator[RawPublisher]:
        async with self.backend.raw(login) as raw:
            yield raw

    def next_id(self) -> int:
        self._ids += 1
        return self._ids

    def summarise(self, error: Exception) -> str:
        """Reduce an error to its type and the parts of its text that are the same in all broker versions."""
        text = str(error)
        fields = re.findall(r"[A-Z]{2,}_[A-Z_]+|inequivalent arg '[^']+'|not empty|unknown delivery tag", text)
        return " ".join([type(error).__name__, *fields])


class Client:
    """A broker session that records its observations in the transcript under its name."""

    def __init__(self, ctx: Context, name: str, session: BrokerSession, stack: contextlib.AsyncExitStack) -> None:
        self.ctx = ctx
        self.name = name
        self.session = session
        self._exit_stack = stack
        self._deliveries: dict[str, ItemReceiver[RawDelivery]] = {}

    def record(self, *fields: str | int | bool | list[str]) -> None:
        self.ctx.record(self.name, *fields)

    async def close(self) -> None:
        await self._exit_stack.aclose()

    async def lose(self) -> None:
        """Break the connections and wait for the session to end. It must have been opened with `lossy`."""
        await self.ctx.backend.cut(self.session)
        with trio.fail_after(LIMIT_S), contextlib.suppress(SessionLost):
            await self.session.run_until_lost()

    # Set-up

    async def declare(self, *resources: Exchange | Queue | Binding) -> None:
        """Declare exchanges, queues and bindings without recording anything."""
        await self.session.declare(
            [each for each in resources if isinstance(each, Exchange)],
            [msgspec.structs.replace(each, browsed=True) for each in resources if isinstance(each, Queue)],
            [each for each in resources if isinstance(each, Binding)],
        )

    async def attempt(self, what: str, call: Awaitable[object]) -> None:
        """Await `call` and record its result or error."""
        try:
            with trio.fail_after(LIMIT_S):
                result = await call
        except (ConsumerLocked, QueueMismatch, SessionLost) as error:
            self.record(what, self.ctx.summarise(error))
        else:
            self.record(what, "done" if result is None else str(result))

    async def count(self, queue: str) -> None:
        count = await self.session.message_count(queue)
        self.record("count", queue, "no such queue" if count is None else count)

    async def wait_for_count(self, queue: str, count: int) -> None:
        """Wait until `count` messages are ready, and record the count."""
        with trio.fail_after(LIMIT_S):
            while await self.session.message_count(queue) != count:  # noqa: ASYNC110 - the broker sets no event
                await trio.sleep(_POLL_S)
        self.record("count", queue, count)

    # Publishing

    def message(
        self,
        body: bytes | str,
        *,
        to: str,
        exchange: str = "",
        mandatory: bool = True,
        expiration_ms: int = 0,
        headers: Mapping[str, bytes | str] | None = None,
    ) -> RawPublish:
        return RawPublish(
            id=self.ctx.next_id(),
            exchange=exchange,
            routing_key=to,
            mandatory=mandatory,
            persistent=True,
            expiration_ms=expiration_ms,
            content_type="text/plain",
            headers={"fleet": b"header", "sig": b"s" * 64} if headers is None else headers,
            body=body.encode() if isinstance(body, str) else body,
        )

    async def publish(self, *messages: RawPublish) -> None:
        """Publish the messages as one batch and record their results in the same order."""
        self.session.publish(messages)
        await self.record_results(*messages)

    async def record_results(self, *messages: RawPublish) -> None:
        results: dict[int, PublishResult] = {}
        with trio.fail_after(LIMIT_S):
            while not all(message.id in results for message in messages):
                results |= {result.id: result for result in await self.session.results.receive()}
        for message in messages:
            self.record("verdict", message.body.decode(), str(results[message.id].status))

    async def send(self, *bodies: str, to: str, exchange: str = "", expiration_ms: int = 0) -> None:
        await self.publish(
            *[self.message(body, to=to, exchange=exchange, expiration_ms=expiration_ms) for body in bodies]
        )

    # Consuming

    async def consume(self, queue: str, *, prefetch: int = _PREFETCH, exclusive: bool = True) -> None:
        self._deliveries[queue] = await consume_items(
            self.session, queue, prefetch=prefetch, capacity=2 * prefetch, exclusive=exclusive
        )

    async def try_to_consume(self, queue: str, *, exclusive: bool = True) -> None:
        await self.attempt(f"consume {queue}", self.consume(queue, exclusive=exclusive))

    async def receive(self, queue: str, count: int = 1) -> list[RawDelivery]:
        """Receive and record the next `count` deliveries from `queue`."""
        received = []
        with trio.fail_after(LIMIT_S):
            for _ in range(count):
                received.append(await self._deliveries[queue].receive())
                self.record_delivery(received[-1])
        return received

    def record_delivery(self, got: RawDelivery) -> None:
        again = ["again"] if got.redelivered else []
        self.record("got", got.queue, got.exchange, got.routing_key, got.body.decode(), *again)

    def record_deaths(self, got: RawDelivery) -> None:
        for death in read_deaths(got.headers.x_death):
            self.record("death of", got.body.decode(), death.reason, death.queue, death.exchange, death.count)

    async def record_no_more(self, *queues: str) -> None:
        """Wait for traffic in flight and record any further deliveries. Scenarios expect none."""
        await self.wait_idle()
        for queue in queues:
            more = []
            with contextlib.suppress(trio.WouldBlock):
                while True:
                    more.append(self._deliveries[queue].receive_nowait().body.decode())
            self.record("nothing more from", queue, *more)

    async def wait_idle(self) -> None:
        """Wait until the broker has processed all traffic in flight and its responses have arrived."""
        await self.round_trip()
        await trio.sleep(QUIET_S)
        await self.ctx.backend.wait_idle()
        await self.round_trip()

    async def round_trip(self) -> None:
        """Make a request on the consuming connection and wait for the reply."""
        await self.session.message_count("no-such-queue")

    async def browse(self, queue: str) -> list[RawDelivery]:
        """Fetch and record all messages of `queue` with `basic.get`, leaving them unacknowledged."""
        found = []
        while (got := await self.session.get(queue)) is not None:
            self.record_delivery(got)
            found.append(got)
        return found

    async def browse_dead(self, queue: str) -> list[RawDelivery]:
        """Record all messages of a dead-letter queue with their `x-death` entries, then requeue them."""
        found = []
        while (got := await self.session.get(queue)) is not None:
            self.record_delivery(got)
            self.record_deaths(got)
            found.append(got)
        await self.session.release(queue)
        return found

    # Events from the broker

    async def record_event(self) -> None:
        with trio.fail_after(LIMIT_S):
            event = await self.session.events.receive()
        match event:
            case ConsumerCancelled(queue, reason) if reason == BROKER_CANCELLED:
                self.record("cancelled", queue, "its queue is gone")
            case ConsumerCancelled(queue, reason):
                self.record("cancelled", queue, *re.findall(_REASONS, reason))
            case LinkBlocked(reason):
                self.record("blocked", reason)
            case _:
                self.record("unblocked")

    def record_event_count(self) -> None:
        """Record the number of unread events."""
        self.record("events", self.session.events.statistics().current_buffer_used)

    async def wait_until_blocked(self, stuck: RawPublish) -> None:
        """Publish probes until the alarm takes effect and blocks the connection, then publish `stuck`."""
        with trio.fail_after(LIMIT_S):
            while True:
                self.session.publish([self.message("probe", to="nobody", mandatory=False)])
                if await self._is_probe_blocked():
                    break
        self.session.publish([stuck])
        await self.record_event()

    async def _is_probe_blocked(self) -> bool:
        """Wait until the connection is blocked (True) or the pending publish gets its result (False)."""
        while not self.session.events.statistics().current_buffer_used:
            with contextlib.suppress(trio.WouldBlock):
                self.session.results.receive_nowait()
                return False
            await trio.sleep(_POLL_S)
        return True

    async def publish_empty_until_blocked(self, queue: str) -> list[RawPublish]:
        """Publish empty messages one at a time until the connection is blocked. The broker confirms all of them."""
        published: list[RawPublish] = []
        with trio.fail_after(LIMIT_S):
            while not self.session.events.statistics().current_buffer_used:
                published.append(self.message("", to=queue))
                self.session.publish(published[-1:])
                if len(published) > 1:
                    await self.session.results.receive()
                await self.wait_idle()
        await self.record_event()
        return published

    async def wait_until_free(self, queue: str) -> None:
        """Wait until `queue` has no exclusive consumer."""
        with trio.fail_after(LIMIT_S):
            while True:
                with contextlib.suppress(ConsumerLocked):
                    await self.consume(queue)
                    await self.session.stop_consuming(queue)
                    return
                await trio.sleep(_POLL_S)

    async def record_loss(self) -> None:
        """Wait until the session is lost, and record the reason."""
        with trio.fail_after(LIMIT_S):
            try:
                await self.session.run_until_lost()
            except SessionLost as lost:
                self.record("lost", self.ctx.summarise(lost))


def death_table(x_death: bytes) -> Iterator[Line]:
    """Yield the wire encoding of every field of every `x-death` entry, omitting the values of timestamps."""
    at = 0
    while at < len(x_death):
        _, table, at = take_value(x_death, at)
        yield ["a death"]
        inside = 0
        while inside < len(table):
            key, inside = take_counted(table, inside, 1)
            kind, value, inside = take_value(table, inside)
            yield [key.decode(), chr(kind), "a moment" if kind == ord("T") else value.hex()]
