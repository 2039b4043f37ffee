"""The backends that must agree: RabbitMQ through the fast path, RabbitMQ through the standard path, and the model."""

import contextlib
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from typing import Protocol

import msgspec
import trio
import trio.testing

from fleettrio.config.broker import BrokerSettings
from fleettrio.daemon.broker.amqp import open_adapter, open_session
from fleettrio.daemon.broker.port import BrokerSession
from fleettrio.testing.broker_node import BrokerNode
from fleettrio.testing.definitions import definitions
from fleettrio.testing.proxy import Proxy
from fleettrio.testing.raw_client import RawClient, RawClientError, properties
from tests.integration.broker.contract.context import Context, Line, RawPublisher, Scenario
from tests.support.amqp_paths import expected_io_path
from tests.support.broker_model.broker import ModelBroker, ModelChannel, ModelConnection
from tests.support.broker_model.frames import ChannelClosed, Confirmed, Returned
from tests.support.broker_model.message import Message, Value, encode_table
from tests.support.broker_model.session import SETTINGS, MemoryBroker, MemorySession

PASSWORD = "not guessed"
NO_LOGINS = "the model does not support logins"


class Runner(Protocol):
    """Runs scenarios on one backend."""

    name: str

    def run(self, scenario: Scenario) -> list[Line]:
        """Run a scenario on a new virtual host and return its transcript."""


class RabbitRunner:
    """Runs scenarios on RabbitMQ through the I/O path `name`."""

    def __init__(self, broker: BrokerNode, vhost: str, name: str = "fast", queue_type: str = "classic") -> None:
        self.queue_type = queue_type
        self.broker, self._vhost, self.name = broker, vhost, name

    def add_logins(self, *hosts: str, reporter: str) -> None:
        """Import the fleet's shared topology and a least-privilege login for each host."""
        logins = {host: (f"{self._vhost}-{host}", PASSWORD) for host in hosts}
        self.broker.import_definitions(definitions(self._vhost, logins, reporter=reporter, admin="guest"))

    def run(self, scenario: Scenario) -> list[Line]:
        return trio.run(self._run, scenario)

    async def _run(self, scenario: Scenario) -> list[Line]:
        async with open_adapter():
            return await Context(_RabbitBackend(self.broker, self._vhost, self.name, self.queue_type)).run(scenario)


class _RabbitBackend:
    """The `Backend` for RabbitMQ."""

    def __init__(self, broker: BrokerNode, vhost: str, io_path: str, queue_type: str) -> None:
        self._queue_type = queue_type
        self._broker, self._vhost, self._io_path = broker, vhost, io_path
        self._proxies: dict[int, Proxy] = {}

    @contextlib.asynccontextmanager
    async def open_session(self, epoch: int, *, lossy: bool, login: str) -> AsyncIterator[BrokerSession]:
        broker = self._broker
        if login:
            uri = broker.uri(f"{self._vhost}-{login}", self._vhost, password=PASSWORD, secure=True)
            settings = BrokerSettings(uris=(uri,), ca_file=str(broker.ca_file))
            async with self._open(settings, epoch) as session:
                yield session
            return
        uri = broker.uri(vhost=self._vhost)
        with contextlib.ExitStack() as stack:
            if lossy:
                self._proxies[epoch] = proxy = stack.enter_context(Proxy(broker.port))
                uri = uri.replace(f":{broker.port}/", f":{proxy.port}/")
            async with self._open(BrokerSettings(uris=(uri,)), epoch) as session:
                yield session

    @contextlib.asynccontextmanager
    async def _open(self, settings: BrokerSettings, epoch: int) -> AsyncIterator[BrokerSession]:
        limits = {"call_limit_s": 30.0, "connect_limit_s": 30.0}
        settings = msgspec.structs.replace(
            settings, fast_lane=self._io_path != "stock", queue_type=self._queue_type, **limits
        )
        async with open_session(settings, epoch) as session:
            assert session.io_path == expected_io_path(settings)
            yield session

    async def wait_idle(self) -> None:
        await trio.to_thread.run_sync(self._broker.wait_idle)

    async def cut(self, session: BrokerSession) -> None:
        self._proxies[session.epoch].cut()

    @contextlib.asynccontextmanager
    async def raw(self, login: str) -> AsyncIterator[RawPublisher]:
        user, password = (f"{self._vhost}-{login}", PASSWORD) if login else ("guest", "guest")

        def connect() -> RawClient:
            return RawClient(self._broker.port, self._vhost, user=user, password=password)

        with await trio.to_thread.run_sync(connect) as client:
            yield _RabbitRaw(client)

    async def raise_alarm(self) -> None:
        await trio.to_thread.run_sync(self._broker.raise_memory_alarm)

    async def clear_alarm(self) -> None:
        await trio.to_thread.run_sync(self._broker.clear_alarm)

    async def set_consumer_timeout(self, limit_ms: int, check_every_ms: int) -> None:
        await trio.to_thread.run_sync(self._broker.set_consumer_timeout, limit_ms, check_every_ms)


class _RabbitRaw:
    def __init__(self, client: RawClient) -> None:
        self._client = client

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
        table = encode_table({"fleet": b"header", "sig": b"s" * 64, **(headers or {})})
        content = properties(table, expiration=expiration)

        def publish() -> list[str]:
            self._client.send(exchange, key, content, body, mandatory=mandatory)
            try:
                return self._client.outcome()
            except RawClientError as error:
                return [f"closed {str(error).split()[4]}"]

        return await trio.to_thread.run_sync(publish)


class ModelRunner:
    """Runs scenarios on the model, in virtual time."""

    name = "model"

    def run(self, scenario: Scenario) -> list[Line]:
        return trio.run(self._run, scenario, clock=trio.testing.MockClock(autojump_threshold=0))

    async def _run(self, scenario: Scenario) -> list[Line]:
        memory = MemoryBroker(ModelBroker(vhost="model"))
        async with trio.open_nursery() as nursery:
            await nursery.start(memory.run_timers)
            transcript = await Context(_ModelBackend(memory)).run(scenario)
            nursery.cancel_scope.cancel()
        return transcript


class _ModelBackend:
    """The `Backend` for the model."""

    def __init__(self, memory: MemoryBroker) -> None:
        self._memory = memory

    def open_session(
        self, epoch: int, *, lossy: bool, login: str
    ) -> contextlib.AbstractAsyncContextManager[BrokerSession]:
        assert not login, NO_LOGINS
        return self._memory.open(SETTINGS, epoch)

    async def cut(self, session: BrokerSession) -> None:
        assert isinstance(session, MemorySession)
        session.lose()

    async def wait_idle(self) -> None:
        await trio.testing.wait_all_tasks_blocked()

    @contextlib.asynccontextmanager
    async def raw(self, login: str) -> AsyncIterator[RawPublisher]:
        assert not login, NO_LOGINS
        connection = self._memory.model.connect("raw")
        try:
            yield _ModelRaw(connection, self._memory.flush)
        finally:
            connection.lose()

    async def raise_alarm(self) -> None:
        self._memory.model.raise_alarm()
        self._memory.flush()

    async def clear_alarm(self) -> None:
        self._memory.model.clear_alarm()
        self._memory.flush()

    async def set_consumer_timeout(self, limit_ms: int, check_every_ms: int) -> None:
        self._memory.model.set_consumer_timeout(limit_ms, check_every_ms)


class _ModelRaw:
    def __init__(self, connection: ModelConnection, flush: Callable[[], None]) -> None:
        self._connection = connection
        self._channel: ModelChannel = connection.open_channel(confirms=True)
        self._flush = flush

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
        message = Message(
            exchange=exchange,
            routing_key=key,
            body=body,
            headers={"fleet": b"header", "sig": b"s" * 64, **(headers or {})},
            expiration_ms=int(expiration) if expiration else None,
        )
        self._channel.publish(message, mandatory=mandatory)
        responses = list(self._responses())
        self._flush()
        return responses

    def _responses(self) -> Iterator[str]:
        for frame in self._connection.take():
            match frame:
                case Returned():
                    yield "return 312 NO_ROUTE"
                case Confirmed(_, _, ok):
                    yield "ack" if ok else "nack"
                case ChannelClosed(_, code, _):
                    yield f"closed {code}"
