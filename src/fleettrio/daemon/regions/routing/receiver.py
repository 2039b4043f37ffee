"""Publish the batches of incoming streams on the home broker. `regions.routing.sender` is the other end.

Invariants:
1. Batches are published in sequence, whichever routes and connections they took.
2. A batch is acknowledged once the broker has settled all its messages. The response retraces the batch's route.
3. A stream's state can be discarded at any time, because each packet names the oldest unacknowledged batch. Messages
   may then be published again, but their first copies keep their order, and recipients ignore duplicates.
"""

import msgspec

from fleettrio.core.model.endings import HOST_REVOKED
from fleettrio.core.model.envelopes import exchange_for
from fleettrio.core.model.tiers import Lane
from fleettrio.core.model.topology import CONTROL, MSG, queue_at
from fleettrio.daemon.broker.port import PublishStatus
from fleettrio.daemon.regions.routing.bindings import RemoteBindings
from fleettrio.daemon.regions.routing.context import Context
from fleettrio.daemon.regions.routing.home import HomePublisher
from fleettrio.daemon.regions.routing.links import Links
from fleettrio.daemon.regions.routing.packets import verify_inner
from fleettrio.daemon.regions.routing.reports import BROKER_FAILURES, Reports
from fleettrio.daemon.regions.routing.routes import Path
from fleettrio.daemon.regions.routing.sender import POLL_S, PREFETCH
from fleettrio.wire.envelope import Envelope
from fleettrio.wire.relay import MAX_REGIONS, Batch, BatchAck, BatchFailure, BatchMissing, BatchPoll, Hop
from fleettrio.wire.signing import Refusal

STREAMS_PER_SOURCE = 2
"""Late packets of a replaced stream must not evict its successor."""


class _Stream(msgspec.Struct):
    next_seq: int = 0
    reorder_buffer: dict[int, tuple[Batch, Path]] = msgspec.field(default_factory=dict)
    """Batches that overtook an earlier one."""
    acks: dict[int, BatchAck] = msgspec.field(default_factory=dict)
    """Acknowledgements that the sender may not have received."""
    repeat_at: float = 0
    """When `acks` may be repeated again. Polls that were held up arrive together."""


class Receiver:
    """Receives the streams from all other regions."""

    def __init__(
        self,
        context: Context,
        links: Links,
        bindings: RemoteBindings,
        home: HomePublisher,
        reports: Reports,
    ) -> None:
        self._context = context
        self._links = links
        self._bindings = bindings
        self._home = home
        self._reports = reports
        self._streams: dict[tuple[str, str], dict[str, _Stream]] = {}

    def on_batch(self, batch: Batch, path: Path) -> None:
        stream = self._stream_of(batch, batch.base)
        if batch.seq in stream.acks:
            self._links.send_along(stream.acks[batch.seq], path[::-1])
        elif batch.seq == stream.next_seq or (batch.seq > stream.next_seq and len(stream.reorder_buffer) < PREFETCH):
            stream.reorder_buffer[batch.seq] = batch, path
        self._publish_ready(stream)

    def on_poll(self, poll: BatchPoll, path: Path) -> None:
        stream = self._stream_of(poll, poll.seq)
        self._publish_ready(stream)
        if poll.seq == stream.next_seq and poll.seq not in stream.reorder_buffer:
            region = self._context.region
            missing = BatchMissing(
                region=region, lane=poll.lane, stream=poll.stream, seq=poll.seq, attempt=poll.attempt
            )
            self._links.send_along(missing, path[::-1])
        elif poll.seq in stream.acks and self._context.now.mono >= stream.repeat_at:
            stream.repeat_at = self._context.now.mono + POLL_S
            for ack in stream.acks.values():
                self._links.send_along(ack, path[::-1])

    def _stream_of(self, packet: Batch | BatchPoll, base: int) -> _Stream:
        """Find or create a packet's stream, and forget the batches before `base`."""
        streams = self._streams.setdefault((packet.region, packet.lane), {})
        stream = streams[packet.stream] = streams.pop(packet.stream, _Stream())
        if len(streams) > STREAMS_PER_SOURCE:
            del streams[next(iter(streams))]
        stream.next_seq = max(stream.next_seq, base)
        stream.reorder_buffer = {seq: entry for seq, entry in stream.reorder_buffer.items() if seq >= base}
        stream.acks = {seq: ack for seq, ack in stream.acks.items() if seq >= base}
        return stream

    def _publish_ready(self, stream: _Stream) -> None:
        while entry := stream.reorder_buffer.pop(stream.next_seq, None):
            stream.next_seq += 1
            self._publish(stream, *entry)

    def _queue_of(self, envelope: Envelope) -> str:
        is_local = self._bindings.region_of(envelope.to) == self._context.region
        return (
            queue_at(self._bindings.host_of(envelope.to), exchange_for(envelope.kind), envelope.to) if is_local else ""
        )

    def _publish(self, stream: _Stream, batch: Batch, path: Path) -> None:
        context = self._context
        trails = {message.trail for message in batch.messages}
        hops = {trail: Hop(path=(*trail, *path)[:MAX_REGIONS]).to_bytes() for trail in trails}
        failures, accepted = {}, {}
        for index, item in enumerate(verify_inner(context, batch.messages)):
            message = batch.messages[index]
            if isinstance(item, Refusal):
                failures[index] = self._reports.refusal(item.reason)
            elif exchange_for(item.envelope.kind) not in (MSG, CONTROL):
                failures[index] = self._reports.refusal("wrong-recipient")
            elif self._bindings.is_revoked(item.envelope.to):
                failures[index] = HOST_REVOKED
            else:
                if not message.trail:
                    self._bindings.learn(item, batch.region)
                accepted[index] = item.envelope, message, hops[message.trail], self._queue_of(item.envelope)

        def acknowledge(results: list[PublishStatus]) -> None:
            settled = zip(accepted, results, strict=True)
            failures.update({index: BROKER_FAILURES[result] for index, result in settled if result in BROKER_FAILURES})
            ack = stream.acks[batch.seq] = BatchAck(
                region=context.region,
                lane=batch.lane,
                stream=batch.stream,
                seq=batch.seq,
                failures=tuple(BatchFailure(index=index, reason=reason) for index, reason in failures.items()),
            )
            self._links.send_along(ack, path[::-1])

        self._reports.forwarded([envelope for envelope, *_ in accepted.values()], path)
        self._home.publish(Lane(batch.lane), [self._home.prepare(*one) for one in accepted.values()], acknowledge)
