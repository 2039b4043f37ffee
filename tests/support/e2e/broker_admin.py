"""Inspect and modify queues on the test broker as its administrator."""

import shlex
from collections.abc import Awaitable, Callable, Mapping
from typing import Protocol

import trio

from fleettrio.config.broker import BrokerSettings
from fleettrio.core.model.topology import Binding, Queue
from fleettrio.daemon.broker.amqp import open_adapter, open_session
from fleettrio.daemon.broker.port import BrokerSession
from fleettrio.testing.broker_node import BrokerNode
from fleettrio.testing.waiting import BOUND_S
from fleettrio.wire.envelope import Envelope, Kind, decode_envelope

_DEFINITIONS = {
    "set_permissions": ("permissions", ("configure", "write", "read")),
    "set_topic_permissions": ("topic_permissions", ("exchange", "write", "read")),
}
"""The kind of definition that each command sets, and the fields that its last arguments fill."""

NO_RESTORES = {"FLEETTRIO_TIMERS_RESTORE_S": "86400"}
"""The environment of hosts whose bindings a test removes, and which must not put them back."""


class VirtualHost(Protocol):
    """A virtual host on the test broker, used by a fleet or by a coordinator."""

    @property
    def broker(self) -> BrokerNode | None: ...

    @property
    def vhost(self) -> str: ...


def run_as_admin[T](target: VirtualHost, action: Callable[[BrokerSession], Awaitable[T]]) -> T:
    """Run `action` in an administrator's session and return its result."""
    assert target.broker is not None
    settings = BrokerSettings(uris=(target.broker.uri("guest", target.vhost, password="guest"),))

    async def run() -> T:
        async with open_adapter(), open_session(settings, 1) as session:
            return await action(session)

    return trio.run(run)


def replace_queue(
    target: VirtualHost, name: str, arguments: Mapping[str, str | int], *bindings: tuple[str, str]
) -> None:
    """Recreate a queue with these arguments and (exchange, key) bindings. The queue must have no consumer."""

    async def action(session: BrokerSession) -> None:
        await session.delete_queue(name, if_empty=False)
        bound = tuple(Binding(name, exchange, key) for exchange, key in bindings)
        await session.declare((), (Queue(name, arguments),), bound)

    run_as_admin(target, action)


def fetch_and_requeue(target: VirtualHost, queue: str, times: int) -> None:
    """Fetch and requeue the first message of a queue, `times` times. The broker requeues asynchronously."""

    async def action(session: BrokerSession) -> None:
        for _ in range(times):
            await _get_when_ready(session, queue)
            await session.release(queue)

    run_as_admin(target, action)


async def _get_when_ready(session: BrokerSession, queue: str) -> None:
    with trio.fail_after(BOUND_S):
        while await session.get(queue) is None:  # noqa: ASYNC110 - basic.get can only be polled
            await trio.sleep(0.02)


def message_count(target: VirtualHost, queue: str) -> int:
    """Return the number of ready messages in a queue."""

    async def action(session: BrokerSession) -> int:
        return await session.message_count(queue) or 0

    return run_as_admin(target, action)


class ExchangeTap:
    """Captures a copy of every later message published to an exchange with one routing key."""

    def __init__(self, target: VirtualHost, exchange: str, key: str) -> None:
        self._target, self._queue = target, f"tap.{exchange}.{key}"
        self._captured: list[Envelope] = []
        bound = (Binding(self._queue, exchange, key),)
        run_as_admin(target, lambda session: session.declare((), (Queue(self._queue, {}),), bound))

    def referring_to(self, msg_id: str, kind: Kind) -> list[Envelope]:
        """Return the captured envelopes of this kind that refer to `msg_id`."""
        return [envelope for envelope in self.of_kind(kind) if envelope.re == msg_id]

    def of_kind(self, kind: Kind) -> list[Envelope]:
        """Return the captured envelopes of this kind."""

        async def drain(session: BrokerSession) -> None:
            while delivery := await session.get(self._queue):
                self._captured.append(decode_envelope(delivery.headers.fleet or b""))
                session.ack(delivery.tag)

        run_as_admin(self._target, drain)
        return [envelope for envelope in self._captured if envelope.kind == kind]


def queue_exists(target: VirtualHost, queue: str) -> bool:
    async def action(session: BrokerSession) -> bool:
        return await session.message_count(queue) is not None

    return run_as_admin(target, action)


def purge_queue(target: VirtualHost, queue: str) -> None:
    async def action(session: BrokerSession) -> None:
        while delivery := await session.get(queue):
            session.ack(delivery.tag)

    run_as_admin(target, action)


def delete_queue(target: VirtualHost, queue: str) -> None:
    """Delete a queue and its messages, even if it has a consumer."""

    async def action(session: BrokerSession) -> None:
        await session.delete_queue(queue, if_empty=False)

    run_as_admin(target, action)


def apply_permissions(broker: BrokerNode, commands: str) -> None:
    """Do what the output of `fleettrio broker permissions` does, without a second for each `rabbitmqctl`."""
    for line in commands.splitlines():
        _, command, _, vhost, user, *rules = shlex.split(line)
        kind, fields = _DEFINITIONS[command]
        broker.import_definitions({kind: [{"user": user, "vhost": vhost, **dict(zip(fields, rules, strict=True))}]})
