"""Consume broker deliveries in batches: parse, deduplicate, verify and open them, then pass them to the core.

A batch holds whatever has arrived, up to 256 deliveries; the consumer never waits for it to fill. Each batch takes one
store query, one verification call and one transaction. If the store cannot be read, the session ends and the broker
redelivers the batch. After a process stall, the batch is likewise left to the queue's next consumer.

The roster queue has its own consumer, which pauses between batches while heartbeats are frequent (`HeartbeatPacer`).

Deliveries are marked as in flight while they are handled. One that was in flight during two crashes is dead-lettered
instead of being handled again (see `store.crash_guard`).
"""

from collections.abc import Awaitable, Callable
from functools import partial

import trio

from fleettrio._util.answers import MAX_BODY_BYTES
from fleettrio._util.observe import COUNTERS, FAILPOINT_ARMED, failpoint, get_logger
from fleettrio.core.inbound.deduplication import known_leaf
from fleettrio.core.model.events import Arrived, DuplicateArrived, Event, RefusedArrival, StoreFailed
from fleettrio.core.model.rows import InboxRow
from fleettrio.core.model.topology import ControlQueue, InboxQueue, QueueOwner
from fleettrio.daemon.broker.port import ConsumerLocked, RawDelivery
from fleettrio.daemon.fleet.realm import Realm
from fleettrio.daemon.runtime.executor import INTERNAL_ERROR
from fleettrio.daemon.store import crash_guard
from fleettrio.daemon.store.crash_guard import InFlightSlot, header_digest
from fleettrio.errors import SessionLost, StoreError
from fleettrio.ids import BRIDGE_EPOCH, Gid, MsgId
from fleettrio.wire.envelope import RECEIPT_KINDS, Envelope
from fleettrio.wire.kinds import FILE_KINDS, Kind
from fleettrio.wire.signing import Duplicate, Parsed, Refusal, Verifier, parse_delivery, parse_many

CRASH_SUSPECT = "crash-suspect"
_CRASH_DETAIL = "the daemon crashed twice while handling this message, so it was dead-lettered unread"


IsKnown = Callable[[RawDelivery, QueueOwner, Parsed], Awaitable[bool]]

MAX_BATCH = crash_guard.MAX_IN_FLIGHT
_FIXED_LIMIT_KINDS = FILE_KINDS | RECEIPT_KINDS | {Kind.QUERY, Kind.RECALL, Kind.PRESENCE, Kind.ROSTER, Kind.TRACED}
"""Gateways fill these without regard to `[limits] body_bytes`. Their formats bound their size."""
PAUSE_S = 0.25
UNPACED_RATE = 16.0
"""The heartbeats per second that are handled as they arrive. This is the rate of 80 hosts."""
_BURST_S = 1.0

_ParsedDelivery = tuple[RawDelivery, QueueOwner, Parsed]

log = get_logger("consume")


class _PoisonFilter:
    """Marks one consumer's deliveries as in flight, and isolates those suspected of crashing the daemon."""

    def __init__(self, slot: InFlightSlot, realm: Realm) -> None:
        self._guard = realm.store.crash_guard
        self._slot = slot
        self._realm = realm

    async def handle_batch(
        self,
        batch: list[RawDelivery],
        owner_of: Callable[[str], QueueOwner | None],
        handle: Callable[[list[RawDelivery]], Awaitable[None]],
        is_known: IsKnown,
    ) -> None:
        """Pass the batch to `handle`, one delivery at a time if any of them was in flight during an earlier crash.

        The end of the session clears the in-flight marks. Any other exception leaves them, because it stops the daemon.
        """
        names = [header_digest(raw.headers.fleet) for raw in batch]
        if not self._guard.has_suspects:
            await self._run_marked(names, partial(handle, batch))
        elif not any(map(self._guard.crash_count, names)):
            async with self._slot.lock:
                await self._run_marked(names, partial(handle, batch))
        else:
            for raw, name in zip(batch, names, strict=True):
                async with self._guard.alone():
                    crashes = self._guard.crash_count(name)
                    if crashes < 2:
                        await self._run_marked([name], partial(handle, [raw]))
                        self._guard.clear_suspect(name)
                    elif (owner := owner_of(raw.queue)) is not None:
                        await self._run_marked([name], partial(self._dead_letter, raw, owner, crashes, is_known))

    async def _run_marked(self, names: list[bytes], handle: Callable[[], Awaitable[None]]) -> None:
        self._slot.begin(names)
        try:
            await handle()
        except trio.Cancelled, SessionLost, ConsumerLocked:
            self._slot.done()
            raise
        self._slot.done()

    async def _dead_letter(self, raw: RawDelivery, owner: QueueOwner, crashes: int, is_known: IsKnown) -> None:
        """Dead-letter a suspect and notify its sender, unless just parsing it has already caused a third crash."""
        refusal = Refusal(CRASH_SUSPECT, _CRASH_DETAIL, None, None, False, "", "")
        if crashes == 2:
            parsed = parse_delivery(raw.headers, raw.body, body_limit=MAX_BODY_BYTES)
            if isinstance(parsed, Parsed):
                if await is_known(raw, owner, parsed):  # already stored, so the crash had a later cause
                    await self._realm.handle(DuplicateArrived(raw.tag))
                    return
                envelope = parsed.envelope
                refusal = Refusal.of(envelope, parsed.leaf, CRASH_SUSPECT, _CRASH_DETAIL, signature_good=False)
        log.error(
            "crash suspect dead-lettered", reason=CRASH_SUSPECT, queue=raw.queue, times=crashes, msg_id=_msg_id(refusal)
        )
        await self._realm.handle(RefusedArrival(raw.tag, owner, refusal))


def _msg_id(refusal: Refusal) -> str:
    return refusal.envelope.msg_id if refusal.envelope else ""


class HeartbeatPacer:
    """Lets frequent heartbeats collect into batches, in which each takes a fraction of the CPU time."""

    def __init__(self) -> None:
        self._drained_at = 0.0
        """When the heartbeats so far would all have been handled at `UNPACED_RATE`."""

    def pause_after(self, batch: list[RawDelivery], now: float) -> float:
        """Return the seconds to wait after a batch. A small fleet and a backlog cause no wait."""
        heartbeats = sum([raw.routing_key.endswith("._gateway") for raw in batch])
        self._drained_at = min(max(self._drained_at, now) + heartbeats / UNPACED_RATE, now + 2 * _BURST_S)
        return PAUSE_S if self._drained_at > now + _BURST_S and len(batch) < MAX_BATCH else 0.0


class Consumer:
    """Handles deliveries from the queues that `owner_of` recognises, for one session of `realm`."""

    def __init__(
        self,
        realm: Realm,
        owner_of: Callable[[str], QueueOwner | None],
        verifier: Verifier,
        body_limit: int,
        fetch_fleet_file: Callable[[], Awaitable[None]] | None = None,
    ) -> None:
        """`fetch_fleet_file` is awaited before a message is refused for a reason that a newer fleet file may remove."""
        self._fetch_fleet_file = fetch_fleet_file
        self._realm = realm
        self._owner_of = owner_of
        self._verifier = verifier
        self._body_limit = body_limit

    async def run(
        self,
        deliveries: trio.MemoryReceiveChannel[list[RawDelivery]],
        slot: InFlightSlot,
        pacer: HeartbeatPacer | None = None,
        *,
        task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
    ) -> None:
        """Handle deliveries until cancelled. The broker redelivers any that are left unacknowledged."""
        task_status.started()
        async for first in deliveries:
            waiting = list(first)
            while len(waiting) < MAX_BATCH:
                try:
                    waiting += deliveries.receive_nowait()
                except trio.WouldBlock:
                    break
            await self.consume(waiting, slot)
            if pacer and (pause_s := pacer.pause_after(waiting, trio.current_time())):
                await trio.sleep(pause_s)

    async def consume(self, deliveries: list[RawDelivery], slot: InFlightSlot) -> None:
        """Handle any number of deliveries, marking each batch as in flight in `slot`."""
        poison_filter = _PoisonFilter(slot, self._realm)
        for begin in range(0, len(deliveries), MAX_BATCH):
            batch = deliveries[begin : begin + MAX_BATCH]
            await poison_filter.handle_batch(batch, self._owner_of, self.handle_batch, self._is_known)

    async def handle_batch(self, batch: list[RawDelivery]) -> None:
        """Convert a batch to events and pass them to the core.

        If the conversion raises, the deliveries are retried one by one, so that only the faulty one is refused. The
        executor isolates exceptions in the core instead (`runtime.executor`, invariant 6): by then earlier deliveries
        have changed the core's state, so the batch cannot be retried.
        """
        try:
            events = await self._to_events(batch)
        except StoreError, SessionLost, ConsumerLocked:
            raise  # A disk or broker failure is not the delivery's fault (`runtime.executor`, invariant 5).
        except Exception as error:
            if len(batch) > 1:
                for raw in batch:
                    await self.handle_batch([raw])
                return
            raw, owner = batch[0], self._owner_of(batch[0].queue)
            log.exception(INTERNAL_ERROR, queue=raw.queue, delivery=raw.tag.delivery)
            if owner is not None:
                parsed = parse_delivery(raw.headers, raw.body, body_limit=MAX_BODY_BYTES)
                await self._realm.handle(RefusedArrival(raw.tag, owner, _internal_error(parsed, error)))
        else:
            inboxes = [e.owner.gid for e in events if isinstance(e, Arrived) and isinstance(e.owner, InboxQueue)]
            await self._realm.handle(*self._realm.readiness_events(inboxes), *events)

    async def _to_events(self, batch: list[RawDelivery]) -> list[Event]:
        """Return the core events for a batch, or none if the batch must be left for redelivery."""
        owned = [(raw, owner) for raw in batch if (owner := self._owner_of(raw.queue)) is not None]
        # This host's own limit applies after verification, because only then can the sender be told.
        read = parse_many([(raw.headers, raw.body) for raw, _ in owned], body_limit=MAX_BODY_BYTES)
        parsed = [
            (raw, owner, item) for (raw, owner), item in zip(owned, read, strict=True) if isinstance(item, Parsed)
        ]
        if self._fetch_fleet_file and self._needs_newer_fleet_file(parsed):
            await self._fetch_fleet_file()
        try:
            known = await self._known(parsed)
        except StoreError as error:
            log.error("batch not consumed", reason=str(error), deliveries=len(parsed))
            return [StoreFailed(str(error))]
        events: list[Event] = [
            RefusedArrival(raw.tag, owner, item)
            for (raw, owner), item in zip(owned, read, strict=True)
            if isinstance(item, Refusal)
        ]
        if not self._realm.may_consume and batch[0].tag.epoch != BRIDGE_EPOCH:  # parcels have no other consumer
            log.warning("batch not consumed", reason="the process stalled", deliveries=len(batch))
            COUNTERS.count("not-taken")
            return []
        events += self._verify(parsed, known)
        for event in events:
            if isinstance(event, RefusedArrival):
                log_refusal(event)
        return events

    def _needs_newer_fleet_file(self, parsed: list[_ParsedDelivery]) -> bool:
        """Return whether a delivery claims a host, key or grant that the fleet file lacks."""
        fleet = self._verifier.fleet
        claims = {(item.envelope.host, item.envelope.key_gen, item.envelope.kind) for _, _, item in parsed}
        return any(
            (key := fleet.key(host, gen)) != "revoked" and (isinstance(key, str) or not fleet.allows(host, kind))
            for host, gen, kind in claims
        )

    def _verify(self, parsed: list[_ParsedDelivery], known: list[InboxRow | None]) -> list[Event]:
        """Check the signatures and senders of all deliveries in one call, and return an event for each."""
        now = self._realm.clock.now()
        results = self._verifier.judge(
            [item for _, _, item in parsed],
            [owner for _, owner, _ in parsed],
            [
                None if row is None else known_leaf(row, item.envelope.host, item.message_leaf)
                for row, (_, _, item) in zip(known, parsed, strict=True)
            ],
            now.wall,
        )
        events: list[Event] = []
        for (raw, owner, item), row, result in zip(parsed, known, results, strict=True):
            match result:
                case Duplicate():
                    key = self._ledger_key(owner, item)
                    request = None if isinstance(owner, InboxQueue) else key
                    events.append(DuplicateArrived(raw.tag, request))
                case Refusal():
                    events.append(RefusedArrival(raw.tag, owner, result))
                case _ if refusal := self._standing_refusal(raw, owner, item):
                    events.append(RefusedArrival(raw.tag, owner, refusal))
                case _ if len(result.body) > self._body_limit and item.envelope.kind not in _FIXED_LIMIT_KINDS:
                    # The exact size is not for an unencrypted refusal.
                    detail = f"body: over the limit of {self._body_limit} bytes"
                    refusal = Refusal.of(item.envelope, item.leaf, "malformed", detail, signature_good=True)
                    events.append(RefusedArrival(raw.tag, owner, refusal))
                case _:
                    if FAILPOINT_ARMED:
                        _failpoints(owner, item.envelope)
                    events.append(Arrived(raw.tag, owner, result, row))
        return events

    def _standing_refusal(self, raw: RawDelivery, owner: QueueOwner, item: Parsed) -> Refusal | None:
        """Return an earlier refusal of this very copy that still applies (`core.receipts.refused_copies`)."""
        key = self._ledger_key(owner, item)
        refusals = self._realm.gateway.components.refusals
        return refusals.standing_refusal(key, item, is_redelivered=raw.redelivered) if key else None

    async def _known(self, parsed: list[_ParsedDelivery]) -> list[InboxRow | None]:
        """Fetch each delivery's stored row, if it has one, in a single query."""
        keys = [self._ledger_key(owner, item) for _, owner, item in parsed]
        wanted = [key for key in keys if key is not None]
        rows = iter(await self._realm.store.lookup_inbox(wanted) if wanted else [])
        return [None if key is None else next(rows) for key in keys]

    async def _is_known(self, raw: RawDelivery, owner: QueueOwner, item: Parsed) -> bool:
        (row,) = await self._known([(raw, owner, item)])
        return row is not None and row.leaf == item.message_leaf

    def _ledger_key(self, owner: QueueOwner, item: Parsed) -> tuple[MsgId, Gid] | None:
        """Return the deduplication key: the message id with the recipient's gid, or the gateway's for a request."""
        if isinstance(owner, InboxQueue):
            return item.envelope.msg_id, owner.gid
        if isinstance(owner, ControlQueue) and self._realm.is_control_request(item.envelope.kind):
            return item.envelope.msg_id, self._realm.gateway.settings.me.gid
        return None


def _internal_error(parsed: Parsed | Refusal, error: Exception) -> Refusal:
    """Build the refusal for a delivery that raised. The exception's message stays in the local log."""
    if isinstance(parsed, Refusal):
        return parsed
    envelope = parsed.envelope
    detail = f"{type(error).__name__} while handling the message; see the log on the host that refused it"
    return Refusal.of(envelope, parsed.leaf, INTERNAL_ERROR, detail, signature_good=False)


def log_refusal(event: RefusedArrival) -> None:
    refusal = event.refusal
    log.warning(
        "refused",
        reason=refusal.reason,
        detail=refusal.detail,
        claimed_host=refusal.host,
        trace_id=refusal.trace_id,
        msg_id=refusal.envelope.msg_id if refusal.envelope else "",
        kind=refusal.envelope.kind if refusal.envelope else "",
    )


def _failpoints(owner: QueueOwner, envelope: Envelope) -> None:
    failpoint("handling", msg_id=envelope.msg_id)
    if isinstance(owner, InboxQueue):
        failpoint("R1-delivered", msg_id=envelope.msg_id)
    elif envelope.kind in RECEIPT_KINDS:
        failpoint("S3-notice")
