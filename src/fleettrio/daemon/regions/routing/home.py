"""Publish to the hosts of this region."""

from collections.abc import Callable, Iterable, Sequence

import msgspec

from fleettrio.core.model.envelopes import exchange_for, expiration_ms, header_hints
from fleettrio.core.model.kinds import FANOUT_KINDS, is_persistent
from fleettrio.core.model.tiers import Lane
from fleettrio.core.model.topology import CONTROL, fleet_file_key
from fleettrio.daemon.broker.port import CONTENT_TYPE, PublishResult, PublishStatus, RawPublish
from fleettrio.daemon.regions.routing.context import Context
from fleettrio.daemon.regions.routing.model import HOME, Connection, Publish
from fleettrio.wire.envelope import Envelope
from fleettrio.wire.headers import table_for
from fleettrio.wire.relay import InnerMessage

OnSettled = Callable[[list[PublishStatus]], None]


class _Group(msgspec.Struct):
    on_settled: OnSettled
    size: int
    results: dict[int, PublishStatus] = msgspec.field(default_factory=dict)


class HomePublisher:
    """Publishes signed messages on the home broker as their senders would, and collects the confirms."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._pending: dict[int, _Group] = {}

    def publish(self, lane: Lane, publishes: Sequence[RawPublish], on_settled: OnSettled | None = None) -> None:
        """Publish prepared messages, and pass their results to `on_settled` in the order of preparation.

        Without `on_settled`, the messages may be dropped.
        """
        if publishes:
            self._context.emit(Publish(Connection(HOME, lane), publishes, may_drop=on_settled is None))
        if on_settled and publishes:
            self._pending.update(dict.fromkeys((one.id for one in publishes), _Group(on_settled, len(publishes))))
        elif on_settled:
            on_settled([])

    def on_results(self, results: Iterable[PublishResult]) -> None:
        for result in results:
            # An unknown result ends the session. The relay then restarts, and its peers retransmit.
            if result.status is not PublishStatus.UNKNOWN and (group := self._pending.pop(result.id, None)):
                group.results[result.id] = result.status
                if len(group.results) == group.size:
                    group.on_settled([status for _, status in sorted(group.results.items())])

    def prepare_fleet_file(self, file: bytes) -> RawPublish:
        """Address a fleet file to the queue of every host."""
        return RawPublish(
            id=self._context.next_serial(),
            exchange=CONTROL,
            routing_key=fleet_file_key(),
            mandatory=False,
            persistent=True,
            expiration_ms=0,
            content_type=CONTENT_TYPE,
            headers={},
            body=file,
        )

    def prepare(self, envelope: Envelope, message: InnerMessage, hop: bytes = b"", queue: str = "") -> RawPublish:
        """Address a message to its recipient. See `RawPublish.queue`."""
        hints = header_hints(self._context.fleet_id, envelope)
        return RawPublish(
            id=self._context.next_serial(),
            exchange=exchange_for(envelope.kind),
            routing_key=envelope.to,
            mandatory=envelope.kind not in FANOUT_KINDS,
            persistent=is_persistent(envelope.kind),
            expiration_ms=expiration_ms(envelope, self._context.now),
            content_type=CONTENT_TYPE,
            headers=table_for(message.fleet, message.sig, message.proof, hop=hop, hints=hints),
            body=message.body,
            queue=queue,
        )
