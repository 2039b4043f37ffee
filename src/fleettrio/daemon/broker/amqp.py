"""The AMQP adapter: a Trio interface to the asyncio AMQP libraries.

Only this module, `library_compat`, `standard_path`, `streams` and `stepped_loop` use asyncio and those libraries.
Functions that run on the asyncio loop are prefixed with `aio_`. The loop runs in Trio's thread, so callbacks and Trio
tasks share state without locks.

Each rule works around a behaviour of aio-pika 10.2, aiormq 7.2 or pamqp 6.0:

 1. aiormq matches a return to its publish by the AMQP `message_id`. Let it generate a random one for each publish;
    never use the envelope's msgId.
 2. An unroutable message counts as published unless `on_return_raises` is set.
 3. Cancelling the wait for a confirm makes a later return kill the channel, and cancelling a call closes its channel.
    So publish results reach Trio through done-callbacks, and calls are shielded and have a deadline.
 4. Each delivery runs in its own task, so order is preserved only if the callback never awaits.
 5. Using a delivery tag from an earlier session closes the new channel. Tags therefore carry their session's epoch, and
    tags from another epoch are dropped.
 6. pamqp decodes tables, timestamps and routing keys before we see them. A decoding error closes the connection, and
    does so again on every redelivery. `install_reader` replaces that decoder; pamqp still decodes the tables in method
    frames.
 7. A header frame cannot be split. Check its size before building it.
 8. Use plain `connect`. `connect_robust` restores everything or nothing, and hides lost connections. TLS is configured
    in `fleettrio.daemon.broker.login`.
 9. An unresponsive broker surfaces as a bare `asyncio.CancelledError`. Always convert it to `SessionLost`.
10. aiormq's heartbeat timeout counts only complete frames that reach it. One frame can take longer than that on a slow
    link, and the fast path consumes most frames. Restart the timeout on every read.
11. A connection that is closing can raise any type of error, in `close`, in pending calls and in the libraries' own
    tasks. None may leave the adapter except as `SessionLost`, because it would end the daemon.
"""

import asyncio
import contextlib
import contextvars
import dataclasses
import functools
import itertools
import logging
import math
from collections.abc import AsyncIterator, Callable, Coroutine, Sequence
from typing import Any, cast

import aio_pika.connection
import aiormq
import msgspec
import trio
from aiormq.channel import Channel
from aiormq.connection import Connection

from fleettrio.config.broker import BrokerSettings
from fleettrio.core.model.broker_software import BrokerSoftware
from fleettrio.daemon.broker.connection import AmqpChannel, Refused, ResultCallback
from fleettrio.daemon.broker.declare import QueueCounts, TopologyChannel
from fleettrio.daemon.broker.fast_path import FastChannel, FastPath
from fleettrio.daemon.broker.library_compat import (
    BLOCKED,
    FAILURES,
    LAST_FRAME_TIME,
    REFUSALS,
    UNBLOCKED,
    connection_fallback_reason,
    describe_error,
    install_reader,
    library_fallback_reason,
    translate_connect_errors,
)
from fleettrio.daemon.broker.login import Address, Failover, tls_context
from fleettrio.daemon.broker.port import (
    BrokerSession,
    ConsumerLocked,
    Lanes,
    LinkBlocked,
    LinkUnblocked,
    SessionEvent,
    Traffic,
)
from fleettrio.daemon.broker.publisher import NO_LEADER
from fleettrio.daemon.broker.session import AmqpSession
from fleettrio.daemon.broker.standard_path import StandardChannel, discard_result
from fleettrio.daemon.broker.stepped_loop import open_loop
from fleettrio.daemon.broker.streams import ABORT_S, Streams
from fleettrio.errors import NODE_DOWN_FIX, CallTimedOut, ConfigError, ProtocolMisuse, QueueUnavailable, SessionLost
from fleettrio.ids import Seconds

FAST_PATH_DISABLED = "the configuration sets fast_lane = false"

_MAX_CALL_LIMITS = 8
_PROBE_LIMIT_S = 1.5
_FLUSH_S, _CLOSE_S = 0.3, 1.2
"""Timeouts of the first two closing steps. With the third, `ABORT_S`, they total less than two seconds."""

# The asyncio loop of the daemon ------------------------------------------------------------------------------------


@dataclasses.dataclass(frozen=True, slots=True)
class _Adapter:
    loop: asyncio.AbstractEventLoop
    brokers: Failover


_ADAPTER: contextvars.ContextVar[_Adapter] = contextvars.ContextVar("fleettrio AMQP adapter")


@contextlib.asynccontextmanager
async def open_adapter() -> AsyncIterator[None]:
    """Run the asyncio loop that broker sessions need. Open all sessions inside this context.

    The loop is fully shut down on exit, including on cancellation. Raises `ConfigError` if the installed AMQP libraries
    are not supported.
    """
    install_reader()
    for name, level in (("aiormq", logging.CRITICAL), ("aio_pika", logging.CRITICAL), ("asyncio", logging.ERROR)):
        # These libraries log URLs, and report routine events as warnings and errors.
        logging.getLogger(name).setLevel(level)
    async with open_loop() as loop:
        token = _ADAPTER.set(_Adapter(loop, Failover()))
        try:
            yield
        finally:
            _ADAPTER.reset(token)


# One connection ----------------------------------------------------------------------------------------------------


class _Pika(aio_pika.Connection):
    def __del__(self) -> None:
        """Do nothing. The inherited finaliser starts a task on the current loop, which may no longer exist."""


class _Link:
    """An implementation of `fleettrio.daemon.broker.connection.Link` on aio-pika."""

    def __init__(
        self, loop: asyncio.AbstractEventLoop, role: str, address: Address, settings: BrokerSettings, epoch: int
    ) -> None:
        self.loop = loop
        self._role = role
        self.address = address
        self._heartbeat_s = settings.heartbeat_s
        self._call_limit_s = settings.call_limit_s
        self._max_call_s = math.inf
        self.epoch = epoch
        self._fallback_reason = library_fallback_reason() if settings.fast_lane else FAST_PATH_DISABLED
        self._fast_path = (
            None if self._fallback_reason else FastPath(self._write, self._flush_soon, self._on_protocol_error)
        )
        self.streams = Streams(
            tls_context(settings.ca_file) if address.secure else None, self._fast_path, self._on_data, settings.socket
        )
        self._pika: _Pika | None = None
        self._serials = itertools.count(1)
        self._on_lost: Callable[[SessionLost], None] | None = None
        self.settling: set[asyncio.Task[None]] = set()
        self._calling: set[asyncio.Task[Any]] = set()
        self.publishing: set[asyncio.Task[None]] = set()

    @property
    def last_received(self) -> Seconds:
        return Seconds(0.0) if self.streams.reader is None else self.streams.reader.last_received

    @property
    def traffic(self) -> Traffic:
        return Traffic(*self.streams.byte_counts(), self.last_received)

    @property
    def io_path(self) -> tuple[str, str]:
        return ("stock" if self._fallback_reason else "fast"), self._fallback_reason

    @property
    def cluster_name(self) -> str:
        return self._server_property("cluster_name")

    @property
    def software(self) -> BrokerSoftware:
        return BrokerSoftware(self._server_property("product"), self._server_property("version"))

    def _server_property(self, name: str) -> str:
        return "" if self.is_closed else str(self._connection.server_properties.get(name, ""))

    @property
    def is_closed(self) -> bool:
        return self._pika is None or self._pika.transport is None or self._pika.transport.connection.is_closed

    @property
    def _connection(self) -> Connection:
        assert self._pika is not None
        assert self._pika.transport is not None
        return cast(Connection, self._pika.transport.connection)

    async def aio_connect(self) -> None:
        address = self.address
        url = aio_pika.connection.make_url(
            host=address.host,
            port=address.port,
            login=address.user,
            password=address.password,
            virtualhost=address.vhost,
            ssl=address.secure,
            heartbeat=self._heartbeat_s,
        )
        properties = {"product": "fleettrio", "connection_name": f"fleettrio {self._role}"}
        self._pika = _Pika(url, loop=self.loop, client_properties=cast(Any, properties))
        self._pika.kwargs["transport_factory"] = self.streams
        await self._pika.connect()
        if self._fast_path is not None and self.streams.writer is not None:
            self._fallback_reason = connection_fallback_reason(
                self._connection, self.streams.writer.writes_whole_frames
            )
            if not self._fallback_reason:
                self._fast_path.set_frame_max(self._connection.connection_tune.frame_max)

    def _on_data(self) -> None:
        if not self.is_closed:
            setattr(self._connection, LAST_FRAME_TIME, self.loop.time())  # rule 10

    def _write(self, data: bytes) -> None:
        self.streams.write(data)

    def _flush_soon(self) -> None:
        if self._fast_path is not None:
            self.loop.call_soon(self._fast_path.flush)

    def _on_protocol_error(self, reason: str) -> None:
        if self._on_lost is not None:
            self._on_lost(SessionLost(f"protocol error on the {self._role} connection: {reason}"))
        self.abort()

    def watch(self, on_lost: Callable[[SessionLost], None], on_event: Callable[[SessionEvent], None]) -> None:
        self._on_lost = on_lost

        async def aio_blocked(frame: Any) -> None:
            if self._fast_path is not None:
                self._fast_path.pause_publishing("alarm")
            on_event(LinkBlocked(frame.reason or ""))

        async def aio_unblocked(_frame: Any) -> None:
            if self._fast_path is not None:
                self._fast_path.resume_publishing("alarm")
            on_event(LinkUnblocked())

        setattr(self._connection, BLOCKED, aio_blocked)
        setattr(self._connection, UNBLOCKED, aio_unblocked)
        self._connection.closing.add_done_callback(lambda closing: on_lost(_closed_error(self._role, closing)))

    async def call[T](self, what: str, coroutine: Coroutine[Any, Any, T], min_timeout_s: float = 0.0) -> T:
        """Run `coroutine` on the asyncio loop, with the errors and shielding described in `AmqpChannel.call`."""
        try:
            return await self._wait_for_reply(self.spawn(coroutine, self._calling), min_timeout_s)
        except trio.TooSlowError:
            limit_s = max(self._call_limit_s, min_timeout_s)
            lost: SessionLost = CallTimedOut(f"{what}: the broker did not answer within {limit_s:g} s")
        except tuple(REFUSALS) as error:
            raise Refused(REFUSALS[type(error)], describe_error(error)) from error
        except (Exception, asyncio.CancelledError) as error:
            if not self.is_closed and not isinstance(error, (*FAILURES, asyncio.CancelledError)):  # rule 11
                raise
            if not self.is_closed and isinstance(error, aiormq.ChannelInvalidStateError):
                raise Refused(504, "its AMQP channel is closed") from error
            lost = SessionLost(f"{what}: {describe_error(error)}")
        if self._on_lost is not None:
            self._on_lost(lost)
        raise lost

    def limit_calls(self) -> None:
        """Bound the duration of calls on a connection whose steady traffic would otherwise hide a hung one."""
        self._max_call_s = _MAX_CALL_LIMITS * self._call_limit_s

    async def _wait_for_reply[T](self, call: asyncio.Task[T], min_timeout_s: float) -> T:
        """Return the result of `call`.

        Raises `trio.TooSlowError` after `call_limit_s` without progress, but not within `min_timeout_s`.
        """
        done, reader = trio.Event(), self.streams.reader
        assert reader is not None
        started_at = trio.current_time()
        call.add_done_callback(lambda _: done.set())
        with trio.move_on_after(self._call_limit_s, shield=True):
            await done.wait()
        while not call.done():
            deadline = min(reader.last_progress + self._call_limit_s, started_at + self._max_call_s)
            deadline = max(deadline, started_at + min_timeout_s)
            if deadline <= trio.current_time():
                call.cancel()
                raise trio.TooSlowError
            with trio.move_on_at(deadline):
                await done.wait()
        return call.result()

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
        opening = self._connection.channel(publisher_confirms=on_results is not None, on_return_raises=True)
        opened = cast(
            Channel, await self.call(f"an AMQP channel of the {self._role} connection", opening, min_timeout_s)
        )
        channel: AmqpChannel = StandardChannel(self, opened, next(self._serials), on_results, min_timeout_s)
        if self._fast_path is not None and not self._fallback_reason:
            channel = fast = FastChannel(self._fast_path, channel, opened.number, self.epoch, on_results)
            opened.closing.add_done_callback(lambda closing: fast.on_closed(_close_reason(closing)))
        if on_closed is not None:
            opened.closing.add_done_callback(lambda closing: on_closed(channel, _close_reason(closing)))
        if on_cancelled is not None:
            opened.on_consumer_cancel_callbacks.add(lambda _frame: on_cancelled())
        return channel

    def spawn[T](self, coroutine: Coroutine[Any, Any, T], tasks: set[asyncio.Task[T]]) -> asyncio.Task[T]:
        """Start `coroutine` in the background and keep its task in `tasks` until it finishes."""
        task = self.loop.create_task(coroutine)
        tasks.add(task)
        task.add_done_callback(tasks.discard)
        task.add_done_callback(discard_result)
        return task

    async def aio_close(self) -> None:
        """Flush pending acks and rejects, close the connection, then abort the transport. Each step has a timeout."""
        if self._pika is None:
            return
        if not self.is_closed:
            # Closing discards frames that are still queued for writing, and a lost ack causes a redelivery.
            flushing = asyncio.ensure_future(self._aio_flush())
            await asyncio.wait([flushing], timeout=_FLUSH_S)
            _abandon(flushing)
        closing = asyncio.ensure_future(self._pika.close())
        await asyncio.wait([closing], timeout=_CLOSE_S)
        self.abort()
        tasks = [closing, *self.settling, *self.publishing, *self._calling]
        for task in tasks[1:]:
            task.cancel()
        await asyncio.wait(tasks, timeout=ABORT_S)
        _abandon(closing)

    async def _aio_flush(self) -> None:
        if self._fast_path is not None:
            self._fast_path.flush()
        if self.settling:
            await asyncio.wait(self.settling)
        await self._connection.write_queue.join()

    def abort(self) -> None:
        try:
            self.streams.abort()
        except Exception:  # rule 11
            logging.getLogger(__name__).warning("could not abort the %s connection", self._role, exc_info=True)


# Calling asyncio from Trio -----------------------------------------------------------------------------------------


def _abandon(task: asyncio.Future[Any]) -> None:
    """Cancel `task` and discard its result."""
    task.add_done_callback(discard_result)
    task.cancel()


async def _run_on_loop[T](
    loop: asyncio.AbstractEventLoop, coroutine: Coroutine[Any, Any, T], *, limit_s: float, shield: bool
) -> T:
    """Run `coroutine` on the asyncio loop and return its result. Raises `trio.TooSlowError` after `limit_s`.

    Unless `shield` is set, cancelling the caller cancels the coroutine without waiting for it to finish.
    """
    task = loop.create_task(coroutine)
    done = trio.Event()
    task.add_done_callback(lambda _: done.set())
    try:
        with trio.fail_after(limit_s, shield=shield):
            await done.wait()
    finally:
        if not task.done():
            _abandon(task)
    return task.result()


def _closed_error(role: str, closing: asyncio.Future[Any]) -> SessionLost:
    message = f"the {role} connection was closed: {_close_reason(closing)}"
    # RabbitMQ answers a `basic.get` on a quorum queue without a majority by closing the connection.
    if "INTERNAL_ERROR - Cannot get a message from" in message:
        return QueueUnavailable(message, hint=NODE_DOWN_FIX)
    return SessionLost(message)


def _close_reason(closing: asyncio.Future[Any]) -> str:
    return describe_error(None if closing.cancelled() else closing.exception())


# The session -------------------------------------------------------------------------------------------------------


@contextlib.asynccontextmanager
async def open_session(settings: BrokerSettings, epoch: int) -> AsyncIterator[BrokerSession]:
    """Open a session with the first available broker in `settings.uris`, starting at the last one that worked.

    Raises `ConfigError` for invalid settings. If no broker is available, raises the subclass of `SessionLost` that
    names the cause when all of them failed in the same way, and `SessionLost` otherwise. On exit, including
    cancellation, both connections close within two seconds and every pending publish gets a result.
    """
    async with _open_sessions(settings, epoch) as (session,):
        yield session


@contextlib.asynccontextmanager
async def open_lanes(settings: BrokerSettings, epoch: int) -> AsyncIterator[Lanes]:
    """Open a session for each lane, on the same broker. It connects, fails and closes like `open_session`."""
    async with _open_sessions(settings, *Lanes.epochs(epoch)) as sessions:
        yield Lanes(*sessions)


@contextlib.asynccontextmanager
async def _open_sessions(settings: BrokerSettings, *epochs: int) -> AsyncIterator[list[AmqpSession]]:
    links = await _connect(settings, *epochs)
    probe = functools.partial(_probe_queue, settings)
    sessions = [
        AmqpSession(*each, queue_type=settings.queue_type, probe=probe)
        for each in zip(links[::2], links[1::2], epochs, strict=True)
    ]
    for session in sessions[1:]:
        links[1].limit_calls()
        session.declare_through(links[1])
    try:
        for session in sessions:
            await session.start()
        yield sessions
    finally:
        for session in sessions:
            session.mark_closed()
            if session.timed_out:
                _ADAPTER.get().brokers.avoid(settings, links[0].address)
        await _close(links)
        for session in sessions:
            session.abandon_pending()


@contextlib.asynccontextmanager
async def open_topology_channel(settings: BrokerSettings) -> AsyncIterator[TopologyChannel]:
    """Connect to the broker only to inspect and declare exchanges, queues and bindings.

    Use it inside `open_adapter()`. It connects, fails and closes like `open_session`.
    """
    links = await _connect(settings, 0)
    try:
        yield TopologyChannel(links[0], settings.queue_type)
    finally:
        await _close(links)


async def _probe_queue(settings: BrokerSettings, queue: str) -> str:
    """Return the reason why `queue` is unavailable, or an empty string if that cannot be shown.

    This connects separately, because RabbitMQ 4.2 blocks for a minute on such a queue, which would end a session.
    """
    with contextlib.suppress(SessionLost, ConsumerLocked, ConfigError):
        async with open_topology_channel(msgspec.structs.replace(settings, call_limit_s=_PROBE_LIMIT_S)) as setup:
            await setup.open()  # a timeout here means a slow link, and says nothing about the queue
            try:
                if await setup.counts(queue) == QueueCounts(0, 0) and settings.queue_type == "quorum":
                    return NO_LEADER
            except (QueueUnavailable, CallTimedOut) as error:
                return str(error.__cause__ or error)
    return ""


async def _connect(settings: BrokerSettings, *epochs: int) -> list[_Link]:
    """Open a publishing and a consuming connection for each epoch, to the first available broker."""
    adapter = _ADAPTER.get(None)
    if adapter is None:
        raise ProtocolMisuse("a broker session must be opened inside open_adapter()")
    return await adapter.brokers.connect_any(settings, functools.partial(_connect_all, adapter.loop, settings, epochs))


async def _connect_all(
    loop: asyncio.AbstractEventLoop, settings: BrokerSettings, epochs: Sequence[int], address: Address
) -> list[_Link]:
    """Open the connections to `address`. None stays open after an error or cancellation."""
    links = [_Link(loop, role, address, settings, epoch) for epoch in epochs for role in ("publishing", "consuming")]
    try:
        for link in links:
            with translate_connect_errors(address, settings, link.streams.greeting):
                await _run_on_loop(loop, link.aio_connect(), limit_s=settings.connect_limit_s, shield=False)
    except BaseException:
        await _close(links)
        raise
    return links


async def _close(links: Sequence[_Link]) -> None:
    async def aio_close_all() -> None:
        await asyncio.gather(*(link.aio_close() for link in links))

    with contextlib.suppress(trio.TooSlowError):
        await _run_on_loop(links[0].loop, aio_close_all(), limit_s=_FLUSH_S + _CLOSE_S + 2 * ABORT_S, shield=True)
