"""Inspect, declare and delete exchanges, queues and bindings.

Resources shared by the fleet are checked with a passive declare and created only if they are missing. This host's own
resources are always declared. A refused call closes its AMQP channel, so these calls run one at a time on a dedicated
channel, which is reopened after each refusal.

RabbitMQ 4.2.6 and later refuse a passive declare, before looking for the resource, if the user has no permission on it
(in 4.2.6 and 4.3.0, no configure permission). Such a resource is assumed to exist. If it does not, the first binding,
consumer or publish that needs it raises `TopologyMissing`.
"""

import contextlib
import enum
from collections.abc import Iterator, Sequence
from typing import Any

import msgspec
import trio

from fleettrio.config.broker import QueueType
from fleettrio.core.model.broker_software import BrokerSoftware
from fleettrio.core.model.topology import DEAD_LETTERS, REPORTED_DEAD_LETTERS, Binding, Exchange, Queue
from fleettrio.daemon.broker.connection import AmqpChannel, Link, Refused
from fleettrio.daemon.broker.port import ConsumerLocked, QueueForbidden, QueueMismatch
from fleettrio.errors import TOPOLOGY_FIX, QueueUnavailable, SessionLost, TopologyMissing

ACCESS_REFUSED, NOT_FOUND, LOCKED, MISMATCH = 403, 404, 405, 406
DISK_FIX = "free disk space on the broker's machine"

_SHARED_QUEUES = (DEAD_LETTERS, REPORTED_DEAD_LETTERS)
_NODE_DOWN = ("is down or inaccessible", "due to timeout")
"""RabbitMQ sends 404 both for a missing queue and for one whose node is down. Only its text differs."""
_TYPE_ARGUMENTS = ("'x-queue-type'", "'x-single-active-consumer'", "'x-delivery-limit'")
"""The arguments in which the queue types differ. The broker names only the first difference that it finds."""


class ResourceState(enum.StrEnum):
    """How an exchange or queue on the broker compares with its expected definition."""

    OK = "ok"
    MISSING = "missing"
    DIFFERS = "differs"
    UNAVAILABLE = "unavailable"
    """The queue's cluster node is down."""
    HIDDEN = "cannot tell"
    """This user lacks the permission needed to find or compare the resource."""


class Inspection(msgspec.Struct, frozen=True):
    """The result of inspecting an exchange or queue. `detail` explains a refusal by the broker."""

    state: ResourceState
    detail: str = ""


class QueueCounts(msgspec.Struct, frozen=True):
    """The numbers of a queue's ready messages and of its consumers."""

    ready: int
    consumers: int


class TopologyChannel:
    """Manages exchanges, queues and bindings on a dedicated channel. Exclusive queues belong to `link`."""

    def __init__(self, link: Link, queue_type: QueueType = "classic", *, min_timeout_s: float = 0.0) -> None:
        self._min_timeout_s = min_timeout_s
        self._queue_type = queue_type
        self._link = link
        self._channel: AmqpChannel | None = None
        self._lock = trio.Lock()

    @property
    def software(self) -> BrokerSoftware:
        return self._link.software

    async def open(self) -> AmqpChannel:
        """Return the channel, opening it if necessary. Every other method does this itself."""
        if self._channel is None or self._channel.is_closed:
            self._channel = await self._link.open_channel(min_timeout_s=self._min_timeout_s)
        return self._channel

    async def _call(self, what: str, method: str, **arguments: Any) -> Any:
        async with self._lock:
            channel = await self.open()
            try:
                return await channel.call(what, method, **arguments)
            except Refused as refused:
                if is_low_on_disk(str(refused)):
                    raise SessionLost(f"{what}: {refused}", hint=DISK_FIX) from refused
                raise

    async def _call_if_exists(self, what: str, method: str, **arguments: Any) -> Any | None:
        """Call `method` and return the reply, or None if the resource does not exist."""
        try:
            return await self._call(what, method, **arguments)
        except Refused as refused:
            if refused.code == NOT_FOUND and not _is_node_down(refused):
                return None
            raise

    async def declare(
        self, exchanges: Sequence[Exchange], queues: Sequence[Queue], bindings: Sequence[Binding]
    ) -> list[str]:
        """See `BrokerSession.declare`. Return the names of the shared resources that this user may not look up."""
        hidden = []
        resources: list[Exchange | Queue] = [*exchanges, *queues]
        for resource in resources:
            if isinstance(resource, Queue) and not resource.shared:
                with translate_refusal(_describe(resource), resource.name):
                    await self._declare(resource)
            elif not await self._ensure_shared(resource):
                hidden.append(resource.name)
        for binding in bindings:
            await self.bind(binding)
        return hidden

    async def inspect(self, resource: Exchange | Queue) -> Inspection:
        """Compare `resource` with the broker's definition of it, without creating anything.

        The broker compares type and arguments only when the resource is redeclared, which needs the configure
        permission. Raises `SessionLost`.
        """
        try:
            if not await self._exists(resource):
                return Inspection(ResourceState.MISSING)
            await self._declare(resource)
        except Refused as refused:
            if refused.code == MISMATCH:
                return Inspection(ResourceState.DIFFERS, _describe_mismatch(refused))
            if _is_node_down(refused):
                return Inspection(ResourceState.UNAVAILABLE, str(refused))
            if refused.code == ACCESS_REFUSED:
                return Inspection(ResourceState.HIDDEN, "this user lacks the configure permission needed to compare it")
            return Inspection(ResourceState.HIDDEN, str(refused))
        return Inspection(ResourceState.OK)

    async def _exists(self, resource: Exchange | Queue) -> bool:
        kind = _kind(resource)
        reply = await self._call_if_exists(
            _describe(resource), f"{kind}_declare", **{kind: resource.name}, passive=True
        )
        return reply is not None

    async def _declare(self, resource: Exchange | Queue) -> None:
        if isinstance(resource, Exchange):
            arguments = _exchange_arguments(resource)
        else:
            arguments = _queue_arguments(resource.of_type(self._queue_type))
        kind = _kind(resource)
        await self._call(_describe(resource), f"{kind}_declare", **{kind: resource.name}, **arguments)

    async def _ensure_shared(self, resource: Exchange | Queue) -> bool:
        """Create a shared resource if it is missing. Return False if the broker does not say whether it is."""
        with _translate_shared_refusal(_describe(resource)):
            try:
                exists = await self._exists(resource)
            except Refused as refused:
                if refused.code == ACCESS_REFUSED:
                    return False
                raise
            if not exists:
                await self._declare(resource)
        return True

    async def bind(self, binding: Binding) -> bool:
        """Ensure that a binding exists. Return False if it is a shared one that this user may not create."""
        what = f"binding of {binding.queue} to {binding.exchange}"
        with translate_refusal(what, binding.queue):
            try:
                await self._call(what, "queue_bind", **_binding_arguments(binding))
            except Refused as refused:
                # A user who may not bind a shared queue did not create it, and its creator has already bound it.
                if binding.shared and refused.code == ACCESS_REFUSED:
                    return False
                if not (binding.shared and _is_node_down(refused)):
                    raise
        return True

    async def unbind(self, bindings: Sequence[Binding]) -> None:
        """See `BrokerSession.unbind`."""
        for binding in bindings:
            what = f"binding of {binding.queue} to {binding.exchange}"
            with translate_refusal(what, binding.queue):
                await self._call_if_exists(what, "queue_unbind", **_binding_arguments(binding))

    async def counts(self, queue: str) -> QueueCounts | None:
        """Return the counts of `queue`, or None if it does not exist."""
        what = f"queue {queue}"
        with translate_refusal(what, queue):
            reply = await self._call_if_exists(what, "queue_declare", queue=queue, passive=True)
        return None if reply is None else QueueCounts(reply.message_count, reply.consumer_count)

    async def delete_queue(self, queue: str, *, if_empty: bool) -> bool:
        """See `BrokerSession.delete_queue`."""
        what = f"queue {queue}"
        with translate_refusal(what, queue):
            try:
                await self._call_if_exists(what, "queue_delete", queue=queue, if_empty=if_empty)
            except Refused as refused:
                if if_empty and refused.code == MISMATCH:
                    return False
                raise
        return True


async def close_channel(channel: AmqpChannel | None, what: str) -> None:
    """Close a channel if it is open, which requeues its unacknowledged deliveries."""
    if channel is not None and not channel.is_closed:
        with contextlib.suppress(Refused):  # it has closed in the meantime
            await channel.call(what, "close")


def is_exchange_missing(reply: str) -> bool:
    """Return whether the broker's reason for closing a channel is a missing exchange, rather than a missing queue."""
    return reply.lower().startswith(("not_found - no exchange", "not_found - exchange"))  # LavinMQ uses both


def is_low_on_disk(reply: str) -> bool:
    """Return whether LavinMQ closed a channel for lack of disk space. RabbitMQ blocks the connection instead."""
    return reply.startswith("PRECONDITION_FAILED - Server low on disk space")


def _kind(resource: Exchange | Queue) -> str:
    return "exchange" if isinstance(resource, Exchange) else "queue"


def _describe(resource: Exchange | Queue) -> str:
    return f"{_kind(resource)} {resource.name}"


def _is_node_down(refused: Refused) -> bool:
    return refused.code == NOT_FOUND and any(text in str(refused) for text in _NODE_DOWN)


def _describe_mismatch(refused: Refused) -> str:
    if any(argument in str(refused) for argument in _TYPE_ARGUMENTS):
        return f"its type does not match the queue_type setting ({refused})"
    return str(refused)


def _exchange_arguments(exchange: Exchange) -> dict[str, Any]:
    return {"exchange_type": exchange.type, "durable": exchange.durable}


def _queue_arguments(queue: Queue) -> dict[str, Any]:
    return {
        "durable": queue.durable,
        "exclusive": queue.exclusive,
        "auto_delete": queue.auto_delete,
        "arguments": dict(queue.arguments),
    }


def _binding_arguments(binding: Binding) -> dict[str, str]:
    return {"queue": binding.queue, "exchange": binding.exchange, "routing_key": binding.routing_key}


@contextlib.contextmanager
def translate_refusal(what: str, queue: str) -> Iterator[None]:
    """Convert a refused call on `queue` to `ConsumerLocked`, `QueueMismatch` or `SessionLost`."""
    try:
        yield
    except Refused as refused:
        if refused.code in (ACCESS_REFUSED, LOCKED):
            # RabbitMQ sends 403 for both an exclusive consumer and a missing permission. Only its text differs.
            in_use = refused.code == LOCKED or "in exclusive use" in str(refused)
            kind = ConsumerLocked if in_use else QueueForbidden
            raise kind(f"{what}: {refused}", queue=queue, in_use=in_use) from refused
        if refused.code == MISMATCH:
            raise QueueMismatch(f"{what}: {_describe_mismatch(refused)}") from refused
        if _is_node_down(refused):
            raise QueueUnavailable(f"a cluster node is down: {refused}") from refused
        if refused.code == NOT_FOUND and (is_exchange_missing(str(refused)) or queue in _SHARED_QUEUES):
            raise TopologyMissing(f"{what}: {refused}", hint=TOPOLOGY_FIX) from refused
        raise SessionLost(f"{what}: {refused}") from refused


@contextlib.contextmanager
def _translate_shared_refusal(what: str) -> Iterator[None]:
    """Convert a refused call on a shared resource, which every session needs, to `QueueMismatch` or `SessionLost`."""
    try:
        yield
    except Refused as refused:
        if _is_node_down(refused):
            return  # the queue exists, and messages flow without it
        if refused.code == MISMATCH:
            raise QueueMismatch(f"{what}: {refused}") from refused
        raise TopologyMissing(
            f"{what} is missing, and this user is not allowed to create it: {refused}", hint=TOPOLOGY_FIX
        ) from refused
