"""The broker session interface, independent of asyncio and the AMQP libraries.

`amqp` opens sessions with RabbitMQ, and `tests.support.broker_model` with an in-memory model.

`ack`, `reject` and `publish` never block and do not raise when the connection is lost. Each publish produces a
`PublishResult`, and `run_until_lost` reports the loss of the session. Results and deliveries arrive in non-empty lists
of items that were received together. A consumer gets each member of a bundle as a delivery of its own (`bundles`).
"""

import enum
from collections.abc import Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from typing import NamedTuple, Protocol

import msgspec
import trio

from fleettrio.config.broker import BrokerSettings, QueueType
from fleettrio.core.model.broker_software import BrokerSoftware
from fleettrio.core.model.topology import Binding, Exchange, Queue
from fleettrio.errors import LoginRefused, PermissionRefused, TopologyMissing
from fleettrio.ids import Seconds, Tag
from fleettrio.wire.headers import RawHeaders

CONTENT_TYPE = "application/octet-stream"


class PublishStatus(enum.StrEnum):
    """The outcome of a publish. Each publish has exactly one, although a late one may follow `UNKNOWN`."""

    CONFIRMED = "confirmed"
    UNROUTABLE = "unroutable"
    NACKED = "nacked"
    REJECTED = "broker-rejected"
    """Not enqueued, because the broker accepts no such message: it is too large, for example."""
    UNAVAILABLE = "queue-unavailable"
    """Not enqueued, because the cluster node of `RawPublish.queue` is down."""
    UNKNOWN = "outcome-unknown"


class RawDelivery(msgspec.Struct, frozen=True, gc=False):
    """A delivery as received from the broker, before any validation."""

    tag: Tag
    queue: str
    exchange: str
    routing_key: str
    redelivered: bool
    headers: RawHeaders
    body: bytes


class RawPublish(msgspec.Struct, frozen=True, gc=False):
    """A message to publish. `id` identifies it in its result and is unique for the lifetime of the daemon."""

    id: int
    exchange: str
    routing_key: str
    mandatory: bool
    persistent: bool
    expiration_ms: int
    content_type: str
    headers: Mapping[str, bytes | str]
    body: bytes
    queue: str = ""
    """The queue that should receive it, if known. It is checked if the broker refuses the message."""
    members: tuple[int, ...] = ()
    """The ids of a bundle's messages, starting with `id`. Each of them gets the bundle's result."""
    recipients: tuple[str, ...] = ()
    """The routing keys of a broadcast's known members on this broker."""


class PublishResult(msgspec.Struct, frozen=True, gc=False):
    """The result of publishing the `RawPublish` with this `id`."""

    id: int
    status: PublishStatus
    detail: str = ""


class Traffic(msgspec.Struct, frozen=True):
    """A sample of a connection's activity. Over TCP, the byte counts are zero on systems other than Linux."""

    sent: int
    """Bytes that the other end has acknowledged since the connection opened."""
    unsent: int
    """Bytes in the socket's buffer that it has not acknowledged yet."""
    silent_since: Seconds
    """Monotonic time at which data last arrived. A live broker sends some in every AMQP heartbeat interval."""


class LinkBlocked(msgspec.Struct, frozen=True):
    """The broker raised a resource alarm and stopped reading from the publishing connection."""

    reason: str


class LinkUnblocked(msgspec.Struct, frozen=True):
    """The broker cleared its resource alarm and reads from the publishing connection again."""


class ConsumerCancelled(msgspec.Struct, frozen=True):
    """The broker ended a consumer (its queue was deleted), or the consumer's AMQP channel closed."""

    queue: str
    reason: str


SessionEvent = LinkBlocked | LinkUnblocked | ConsumerCancelled


class ConsumerLocked(Exception):
    """The broker denied access to `queue` (403 or 405). This is an expected failure, which callers retry.

    `in_use` is True if another connection has exclusive use of the queue, and False if this user lacks permission.
    """

    def __init__(self, message: str, *, queue: str = "", in_use: bool = False) -> None:
        super().__init__(message)
        self.queue = queue
        self.in_use = in_use


class QueueForbidden(ConsumerLocked, PermissionRefused):
    """This user lacks a permission on `queue`. It ends the session unless the caller handles `ConsumerLocked`."""


class QueueMismatch(Exception):
    """The queue exists with different arguments or a different type (406). An operator must fix this."""


RestoreError = TopologyMissing | QueueMismatch | ConsumerLocked
"""Why a part of the topology could not be restored. The session stays usable."""


def is_login_refused(error: BaseException) -> bool:
    """Return whether opening a session failed with a refused login on at least one of the configured brokers."""
    return isinstance(error, LoginRefused) or isinstance(error.__cause__, LoginRefused)


class BrokerSession(Protocol):
    """A session with a broker. It uses two connections, and one AMQP channel per consumer.

    `results` and `events` are never closed, so they can be drained with `receive_nowait` after the session ends.
    """

    epoch: int
    queue_type: QueueType
    """The type with which durable queues are declared (`Queue.of_type`)."""
    results: trio.MemoryReceiveChannel[list[PublishResult]]
    events: trio.MemoryReceiveChannel[SessionEvent]

    @property
    def io_path(self) -> tuple[str, str]:
        """The implementation in use (`fast`, `stock` or `model`), and the reason if it is not the fast path."""

    @property
    def cluster_name(self) -> str:
        """The name that the broker gave in the handshake, if any."""

    @property
    def software(self) -> BrokerSoftware:
        """The product and version that the broker gave in the handshake. Unknown once the session has closed."""

    @property
    def last_received(self) -> Seconds:
        """Monotonic time at which data was last received on the publishing connection."""

    @property
    def traffic(self) -> Traffic:
        """The byte counts of the publishing connection, and the longer silence of the two connections."""

    async def declare(
        self, exchanges: Sequence[Exchange], queues: Sequence[Queue], bindings: Sequence[Binding]
    ) -> None:
        """Ensure that the exchanges, queues and bindings exist.

        Shared resources are checked passively and declared only if missing; one that this user may not look up is
        assumed to exist. Raises `QueueMismatch` (406), `ConsumerLocked` (403, 405) or `SessionLost`. If cancelled, some
        of the resources may have been created.
        """

    async def restore_topology(self) -> RestoreError | None:
        """Declare again what this session has declared and not removed. Return the first error, after trying the rest.

        This outlasts a stalled link. Raises `SessionLost`.
        """

    async def ready_counts(self, queues: Sequence[str]) -> dict[str, int]:
        """Count the ready messages of those queues that the broker tells about. This too outlasts a stalled link."""

    async def consume(
        self,
        queue: str,
        *,
        prefetch: int,
        deliveries: trio.MemorySendChannel[list[RawDelivery]],
        exclusive: bool = True,
        credit: int = 0,
    ) -> None:
        """Start consuming `queue` on a dedicated AMQP channel. Raises `ConsumerLocked` or `SessionLost`.

        At most `prefetch` messages are unsettled. The broker's limit, which counts a bundle once, is `credit` if given.
        """

    async def stop_consuming(self, queue: str, *, requeue: Sequence[Tag] = ()) -> None:
        """Cancel the consumer of `queue`, if any, then requeue the deliveries in `requeue` in order.

        With quorum queues, requeuing any delivery requeues all that are unsettled.
        """

    async def unbind(self, bindings: Sequence[Binding]) -> None:
        """Remove the bindings, ignoring any that do not exist."""

    def unacked_count(self, queue: str) -> int:
        """Count the deliveries from `queue` not yet acked or rejected, even if its consumer has been stopped."""

    async def delete_queue(self, queue: str, *, if_empty: bool = True) -> bool:
        """Delete a queue, after all earlier acks and rejects. Return False if `if_empty` is set and it has messages.

        The broker does not count unacknowledged deliveries and deletes them with the queue, so ack or reject them first
        (see `unacked_count`). With quorum queues, `if_empty` is not atomic, so also unbind the queue first.
        """

    async def message_count(self, queue: str) -> int | None:
        """Return the number of ready messages in `queue`, or None if it does not exist."""

    async def get(self, queue: str) -> RawDelivery | None:
        """Fetch the first ready message in `queue` without a consumer, or return None if there is none.

        The message can be acked or rejected until `release(queue)` is called or the session ends. Remaining messages
        are then requeued and marked as redelivered, in order unless it is a quorum queue. Use this to browse a queue,
        from one task at a time.

        Raises `ConsumerLocked` (403, 405) or `SessionLost`, the latter also if the queue does not exist (check with
        `message_count`). Cancellation is deferred until the broker replies.
        """

    async def release(self, queue: str) -> None:
        """Requeue all unsettled messages of `queue`, whether fetched or delivered, and end its consumer, if any."""

    def ack(self, tag: Tag) -> None:
        """Acknowledge a delivery. A tag from another epoch is ignored: the broker has requeued that delivery."""

    def reject(self, tag: Tag) -> None:
        """Reject a delivery so that it is dead-lettered. A tag from another epoch is ignored."""

    def publish(self, messages: Sequence[RawPublish]) -> None:
        """Queue `messages` for publishing, in order.

        Each gets exactly one result, which is `UNKNOWN` if the session ends first. Raises `ProtocolMisuse` and
        publishes nothing if one of the ids is already pending.
        """

    async def run_until_lost(self) -> None:
        """Wait until either connection is lost, then raise `SessionLost` with the reason.

        Keep this running while publishing: it also resends messages and diagnoses refusals (see `publisher`).
        """


class Lanes(NamedTuple):
    """Two sessions with one broker node, which open and close together.

    Their epochs differ, so a delivery tag identifies its lane. `data` declares and binds through a connection of
    `control`, where the replies do not wait behind a backlog of deliveries.
    """

    control: BrokerSession
    data: BrokerSession

    @staticmethod
    def epochs(epoch: int) -> tuple[int, int]:
        """Return the epochs of the two sessions that are opened for `epoch`."""
        return 2 * epoch, 2 * epoch + 1


class OpenLanes(Protocol):
    """A factory of lanes, which connects and closes like `OpenSession`."""

    def __call__(self, settings: BrokerSettings, epoch: int) -> AbstractAsyncContextManager[Lanes]: ...


class OpenSession(Protocol):
    """A factory of broker sessions, implemented by the AMQP adapter and by the model broker."""

    def __call__(self, settings: BrokerSettings, epoch: int) -> AbstractAsyncContextManager[BrokerSession]:
        """Connect within `connect_limit_s` or raise `SessionLost`. Exiting closes both connections in bounded time."""
