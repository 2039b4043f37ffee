"""Send one outbound queue to its region as a stream of numbered batches. `regions.routing.receiver` is the other end.

Invariants:
1. A message stays in the queue, unacknowledged, until the destination's broker has confirmed it or its failure has been
   reported. Links and transit relays hold only copies, so losing them loses nothing.
2. No timeout decides that a batch is lost, because a slow link looks the same as a broken one. After a second without
   progress, a poll follows the oldest batch over the same connections. If the poll arrives first, the batch was lost
   or its route has been replaced, and all unacknowledged batches are sent again.
3. The queue is consumed only while its region is reachable, so a backlog stays on the broker and expires there. The
   exception is a revocation, after which the backlog is checked at once.
4. A message is refused for an unknown host or key only after this host has fetched its queued fleet files.
5. Nothing from a revoked key or to a revoked host is sent, even again. A stream that holds such a message is replaced.
6. If a broker rejects a batch of several messages, they and all later ones are sent again singly, under new numbers.
   The receiver discards the later batches that wait behind the gap. A message that is rejected alone fails.
"""

import collections
import itertools
from collections.abc import Sequence

import msgspec

from fleettrio.core.fleet.link import BROKER_REJECTED
from fleettrio.core.model.actions import Ack, Reject
from fleettrio.core.model.endings import HOST_REVOKED
from fleettrio.core.model.envelopes import exchange_for
from fleettrio.core.model.tiers import Lane
from fleettrio.daemon.broker.port import PublishStatus, RawDelivery
from fleettrio.daemon.regions.routing.bindings import RemoteBindings
from fleettrio.daemon.regions.routing.context import Context
from fleettrio.daemon.regions.routing.home import HomePublisher
from fleettrio.daemon.regions.routing.links import Links
from fleettrio.daemon.regions.routing.model import Consume, FetchFleetFile, Release
from fleettrio.daemon.regions.routing.packets import (
    batch_length,
    encapsulate,
    is_expired,
    needs_newer_fleet_file,
    read_hop,
    verify_deliveries,
)
from fleettrio.daemon.regions.routing.reports import BROKER_FAILURES, Reports
from fleettrio.daemon.regions.routing.routes import Path
from fleettrio.wire.envelope import Envelope, Kind
from fleettrio.wire.relay import Batch, BatchAck, BatchMissing, BatchPoll, Hop, InnerMessage, Rejected
from fleettrio.wire.signing import Parsed, Refusal

PREFETCH = 256
"""The maximum number of messages that a stream holds in memory."""
DATA_WINDOW = 1024 * 1024
"""The unacknowledged bytes allowed for each data connection of the route's first link."""
CONTROL_WINDOW = 64 * 1024
"""The unacknowledged bytes of all control streams together. Probes and heartbeats queue behind them."""
POLL_S, MAX_POLL_S = 1.0, 8.0
RELEASE_S = 10.0
"""How long a stream outlives its route. Within this time it resumes without duplicates."""


class _Message(msgspec.Struct, frozen=True, gc=False):
    delivery: RawDelivery
    item: Parsed
    inner: InnerMessage
    travels_alone: bool = False


class _Stream(msgspec.Struct):
    id: str
    unverified: list[RawDelivery] = msgspec.field(default_factory=list)
    """Deliveries that wait for a fetch of the fleet file."""
    queued: collections.deque[_Message] = msgspec.field(default_factory=collections.deque)
    in_flight: dict[int, list[_Message]] = msgspec.field(default_factory=dict)
    """The unacknowledged batches, oldest first."""
    in_flight_bytes: int = 0
    next_seq: int = 0
    attempt: int = 0
    must_resend: bool = False
    resent_below: int = 0
    """The unacknowledged batches below this number have been sent more than once."""
    poll_at: float = 0
    poll_interval_s: float = POLL_S
    release_at: float = 0
    path: Path = ()

    def schedule_poll(self, now: float, interval_s: float = POLL_S) -> None:
        self.poll_interval_s = min(interval_s, MAX_POLL_S)
        self.poll_at = now + self.poll_interval_s

    def take(self, seq: int) -> list[_Message]:
        """Remove a batch from those in flight, and return its messages."""
        messages = self.in_flight.pop(seq)
        self.in_flight_bytes -= sum(message.inner.size for message in messages)
        return messages

    def next_batch_length(self, window: int) -> int:
        """Return how many queued messages go into the next batch. Those that travel alone are at the front."""
        if self.queued[0].travels_alone:
            return 1
        return batch_length((message.inner for message in self.queued), window)


class Sender:
    """Forwards the messages of one lane to one region."""

    def __init__(
        self,
        context: Context,
        links: Links,
        bindings: RemoteBindings,
        home: HomePublisher,
        reports: Reports,
        region: str,
        lane: Lane,
    ) -> None:
        self._context = context
        self._links = links
        self._bindings = bindings
        self._home = home
        self._reports = reports
        self._region = region
        self._lane = lane
        self._stream: _Stream | None = None

    @property
    def is_busy(self) -> bool:
        return self._stream is not None and bool(self._stream.queued or self._stream.in_flight)

    def on_messages(self, stream_id: str, deliveries: Sequence[RawDelivery]) -> None:
        """Verify deliveries from the outbound queue, and queue them for sending."""
        stream = self._stream
        if stream is None or stream.id != stream_id:
            return  # the broker has requeued them
        if stream.unverified:
            stream.unverified += deliveries
        elif needs_newer_fleet_file(items := verify_deliveries(self._context, deliveries)):
            stream.unverified += deliveries
            self._context.emit(FetchFleetFile())
        else:
            self._enqueue(stream, deliveries, items)

    def on_fetched(self) -> None:
        """Verify the deliveries that were waiting for a fetch of the fleet file."""
        if stream := self._stream:
            deliveries, stream.unverified = stream.unverified, []
            self._enqueue(stream, deliveries, verify_deliveries(self._context, deliveries))

    def on_revocation(self) -> None:
        """Fail the messages that a revocation affects, even if the region is unreachable."""
        if stream := self._stream:
            held = [message.item for message in itertools.chain(stream.queued, *stream.in_flight.values())]
            distrust, is_revoked = self._context.verifier.distrust, self._bindings.is_revoked
            if not any(distrust(item) or is_revoked(item.envelope.to) for item in held):
                return
            self._release(stream)
        self._consume()

    def _enqueue(self, stream: _Stream, deliveries: Sequence[RawDelivery], items: Sequence[Parsed | Refusal]) -> None:
        context = self._context
        for delivery, item in zip(deliveries, items, strict=True):
            envelope, tag = item.envelope, delivery.tag
            if envelope is None or item.leaf is None or not _is_as_addressed(delivery, envelope):
                context.emit(Reject(tag))  # a misrouted copy says nothing about the original
            elif envelope.kind == Kind.BROADCAST and delivery.headers.hop:
                context.emit(Ack(tag))  # its own region sends it to every other
            elif isinstance(item, Refusal):
                self._reports.refuse(delivery, envelope, item.leaf, item.reason)
            elif self._bindings.is_revoked(envelope.to):
                self._reports.fail(delivery, item, HOST_REVOKED, f"in region {self._region}")
            else:
                if envelope.kind == Kind.SPAWN:
                    self._bindings.expect_spawn(item)
                trail = hop.path[:-1] if (hop := read_hop(delivery)) else ()
                stream.queued.append(_Message(delivery, item, encapsulate(item, trail)))

    def on_response(self, response: BatchAck | BatchMissing) -> None:
        stream = self._stream
        if stream is None or stream.id != response.stream or response.seq not in stream.in_flight:
            return
        if isinstance(response, BatchMissing):
            stream.must_resend |= response.attempt == stream.attempt
            return
        if response.seq == next(iter(stream.in_flight)):
            stream.schedule_poll(self._context.now.mono)
        failures = {failure.index: failure.reason for failure in response.failures}
        for index, message in enumerate(stream.take(response.seq)):
            if index in failures:
                self._fail(message, failures[index], f"in region {self._region}")
            else:
                self._context.emit(Ack(message.delivery.tag))

    def on_rejected(self, notice: Rejected) -> None:
        """Replace a batch that can never be acknowledged, since it would block the stream."""
        stream = self._stream
        if stream is None or stream.id != notice.stream or notice.seq not in stream.in_flight:
            return
        has_arrived = notice.of == BatchAck.kind
        if len(stream.in_flight[notice.seq]) == 1 and not has_arrived:
            (message,) = stream.take(notice.seq)
            self._fail(message, BROKER_REJECTED, f"on the way to region {self._region}")
            return
        numbers = [seq for seq in stream.in_flight if seq >= notice.seq]
        messages = [message for seq in numbers for message in stream.take(seq)]
        if has_arrived or notice.seq < stream.resent_below:  # then no gap may have held the later batches back
            self._reports.mark_in_doubt(message.item.leaf for message in messages)
        stream.queued.extendleft(msgspec.structs.replace(one, travels_alone=True) for one in reversed(messages))

    def advance(self, path: Path, control_window: int) -> None:
        """Send whatever is due along `path`, which is empty if the region is unreachable or must wait."""
        context, stream = self._context, self._stream
        is_retired = self._region not in self._bindings.host_counts
        if stream is None:
            if path or is_retired:
                self._consume()
            return
        if path:
            stream.release_at = context.now.mono + RELEASE_S
            self._recover(stream, path)
            self._send_queued(stream, path, control_window)
        elif is_retired and not stream.in_flight:
            while stream.queued:
                if not self._redirect(message := stream.queued.popleft()):
                    self._fail(message, "no-route", f"region {self._region} no longer has any hosts")
        elif context.now.mono >= stream.release_at:
            self._release(stream)
        stream.path = path

    def _consume(self) -> None:
        context = self._context
        stream_id = f"{context.nonce[:16]}.{context.next_serial()}"
        self._stream = _Stream(stream_id, release_at=context.now.mono + RELEASE_S)
        context.emit(Consume(self._region, self._lane, stream_id))

    def _release(self, stream: _Stream) -> None:
        self._abandon_copies(stream)
        self._stream = None
        self._context.emit(Release(self._region, self._lane))

    def _recover(self, stream: _Stream, path: Path) -> None:
        now = self._context.now.mono
        if stream.must_resend:
            stream.must_resend, stream.attempt = False, stream.attempt + 1
            stream.resent_below = stream.next_seq
            stream.schedule_poll(now)
            self._abandon_copies(stream)
            for seq in stream.in_flight:
                self._send_batch(stream, seq, path)
        elif not stream.in_flight or path != stream.path:
            stream.schedule_poll(now)
        elif now >= stream.poll_at:
            stream.schedule_poll(now, 2 * stream.poll_interval_s)
            region, oldest = self._context.region, next(iter(stream.in_flight))
            poll = BatchPoll(region=region, lane=self._lane.value, stream=stream.id, seq=oldest, attempt=stream.attempt)
            self._links.send_along(poll, path)

    def _send_queued(self, stream: _Stream, path: Path, control_window: int) -> None:
        connections = len(self._links.by_region[path[1]].connections)
        window = DATA_WINDOW * connections if self._lane is Lane.DATA else control_window
        while stream.queued and stream.in_flight_bytes < window:
            batch = []
            for _ in range(stream.next_batch_length(window)):
                message = stream.queued.popleft()
                if failure := self._failure(message, path):
                    self._fail(message, *failure)
                elif not self._redirect(message):
                    batch.append(message)
                    stream.in_flight_bytes += message.inner.size
            if batch:
                stream.in_flight[stream.next_seq] = batch
                self._send_batch(stream, stream.next_seq, path)
                stream.next_seq += 1

    def _failure(self, message: _Message, path: Path) -> tuple[str, str] | None:
        """Return the reason and detail if a message must not be sent.

        A message has a trail if it reached this region but the broker routed it to an outbound queue again, because
        its recipient has moved. If it is about to leave its first region again, the relays' bindings form a loop.
        """
        trail, ttl = message.inner.trail, self._context.settings.ttl
        if is_expired(self._context, message.item.envelope):
            return "expired", f"while queued for region {self._region}"
        if trail and trail[0] == self._context.region:
            return "loop", " > ".join((*trail, *path))
        if len(trail) + len(path) - 1 > ttl:
            return "ttl", f"the limit of {self._context.region} is {ttl}: {' > '.join((*trail, *path))}"[:1024]
        return None

    def _redirect(self, message: _Message) -> bool:
        """Let the broker route a message again, once, if its recipient has moved since it was queued."""
        context, envelope = self._context, message.item.envelope
        if message.delivery.headers.hop or self._bindings.region_of(envelope.to) in ("", self._region):
            return False

        def settle(results: list[PublishStatus]) -> None:
            if reason := BROKER_FAILURES.get(results[0]):
                self._fail(message, reason, f"in region {context.region}")
            else:
                context.emit(Ack(message.delivery.tag))

        copy = self._home.prepare(envelope, message.inner, Hop(path=(context.region,)).to_bytes())
        self._home.publish(self._lane, [copy], settle)
        return True

    def _abandon_copies(self, stream: _Stream) -> None:
        self._reports.mark_in_doubt(message.item.leaf for batch in stream.in_flight.values() for message in batch)

    def _send_batch(self, stream: _Stream, seq: int, path: Path) -> None:
        messages = stream.in_flight[seq]
        batch = Batch(
            region=self._context.region,
            lane=self._lane.value,
            stream=stream.id,
            seq=seq,
            base=next(iter(stream.in_flight)),
            messages=tuple(message.inner for message in messages),
        )
        self._links.send_along(batch, path)
        self._reports.forwarded([message.item.envelope for message in messages], path)

    def _fail(self, message: _Message, reason: str, detail: str) -> None:
        self._reports.fail(message.delivery, message.item, reason, detail)


def _is_as_addressed(delivery: RawDelivery, envelope: Envelope) -> bool:
    address = exchange_for(envelope.kind), envelope.to
    return (delivery.exchange, delivery.routing_key) == address and not delivery.headers.has_cc
