"""Trio interfaces for the AMQP connections and channels that a session uses.

`fleettrio.daemon.broker.amqp` implements them for RabbitMQ, and `tests.support.broker_model` in memory.
"""

from collections.abc import Callable, Sequence
from typing import Any, Protocol

from fleettrio.core.model.broker_software import BrokerSoftware
from fleettrio.daemon.broker.port import PublishResult, RawDelivery, RawPublish, SessionEvent, Traffic
from fleettrio.errors import SessionLost
from fleettrio.ids import Seconds

MAX_WRITTEN_FRAME = 16 * 1024
"""LavinMQ sends no heartbeat while it reads a frame. One of this size takes 2 s at 64 kbit/s."""

type ResultCallback = Callable[[list[PublishResult]], None]
type DeliveryCallback = Callable[[list[RawDelivery]], None]


class Refused(Exception):
    """The broker refused a call and closed its AMQP channel. The connection is still usable.

    `code` is the AMQP reply code: 403 access refused, 404 not found, 405 resource locked, 406 precondition failed, or
    504 if the channel was already closed.
    """

    def __init__(self, code: int, text: str) -> None:
        super().__init__(text)
        self.code = code


class AmqpChannel(Protocol):
    """An AMQP channel. Any `Refused` error leaves it closed."""

    @property
    def is_closed(self) -> bool: ...

    @property
    def serial(self) -> int:
        """An identifier that, unlike the AMQP channel number, is never reused within the session."""

    async def call(self, what: str, method: str, **arguments: Any) -> Any:
        """Call a synchronous AMQP method and return the reply. `what` names the target in error messages.

        Raises `Refused` if the broker refuses the call, and `SessionLost` on a timeout or any other failure.

        The timeout restarts while a backlog is arriving, because the reply may be queued behind it. Cancellation is
        deferred for one timeout, and then leaves the call running: cancelling it would close the channel.
        """

    async def consume(self, queue: str, *, prefetch: int, exclusive: bool, deliver: DeliveryCallback) -> str:
        """Start a consumer and return its tag. `deliver` must not block. Raises the same errors as `call`."""

    async def get(self, queue: str) -> RawDelivery | None:
        """Fetch the first message in `queue` without acknowledging it.

        Returns None if the queue is empty. Raises the same errors as `call`.
        """

    def ack(self, delivery: int) -> None:
        """Queue an ack. Does nothing on a closed channel, whose deliveries the broker has already requeued."""

    def reject(self, delivery: int, *, requeue: bool) -> None:
        """Queue a reject, which requeues or dead-letters the delivery. Does nothing on a closed channel."""

    def publish(self, messages: Sequence[RawPublish]) -> None:
        """Queue `messages` for publishing, in order.

        The channel must have been opened with an `on_results` callback, which receives one result per message.
        """


class Link(Protocol):
    """One AMQP connection."""

    @property
    def last_received(self) -> Seconds:
        """Monotonic time at which data was last received from the broker."""

    @property
    def traffic(self) -> Traffic: ...

    @property
    def is_closed(self) -> bool: ...

    @property
    def io_path(self) -> tuple[str, str]:
        """See `BrokerSession.io_path`."""

    @property
    def cluster_name(self) -> str:
        """See `BrokerSession.cluster_name`."""

    @property
    def software(self) -> BrokerSoftware:
        """See `BrokerSession.software`."""

    def watch(self, on_lost: Callable[[SessionLost], None], on_event: Callable[[SessionEvent], None]) -> None:
        """Register the connection's callbacks.

        `on_lost` is called when it closes or stops responding, and `on_event` when the broker blocks or unblocks it.
        """

    async def open_channel(
        self,
        *,
        on_results: ResultCallback | None = None,
        on_closed: Callable[[AmqpChannel, str], None] | None = None,
        on_cancelled: Callable[[], None] | None = None,
        min_timeout_s: float = 0.0,
    ) -> AmqpChannel:
        """Open an AMQP channel, with publisher confirms if `on_results` is given.

        `on_closed` is called with the channel and the reason when it closes, and `on_cancelled` when the broker cancels
        its consumer. `min_timeout_s` is the least time that its calls are given. Raises `SessionLost`.
        """
