"""Declare, bind, consume and remove the broker queue of each local entity.

Several inboxes are opened concurrently (`InboxRequests`), because broker round trips dominate the cost. Requests for
the same inbox run in order. A failing inbox never ends the session; each has its own state machine:

    opening ──► open
       │  ▲
       ▼  │ retry with back-off
    waiting-for-lock ──► owned-elsewhere   (still locked after 3 heartbeats + 10 s)

An inbox whose cluster node is down is `unavailable`. Retries never end: LavinMQ keeps the lock of a dead connection
while a write to it is blocked.
"""

import contextlib
import math
import random

import msgspec
import trio

from fleettrio._util.observe import get_logger
from fleettrio.core.model.actions import CloseInbox, OpenInbox, PauseInbox
from fleettrio.core.model.events import InboxBound, InboxFailed
from fleettrio.core.model.topology import InboxQueue, LeadQueue, inbox_name, inbox_queue, obsolete_bindings
from fleettrio.daemon.broker.port import BrokerSession, ConsumerLocked, QueueForbidden, QueueMismatch, RawDelivery
from fleettrio.daemon.fleet.realm import Realm
from fleettrio.errors import QueueUnavailable
from fleettrio.ids import Gid, HostId

CONCURRENCY = 8
"""The number of inboxes that are opened concurrently."""
_CAPACITY = 1024

FIRST_RETRY_S, MAX_RETRY_S = 0.5, 5.0
DRAIN_LIMIT_S = 10.0
POLL_S = 0.05
MAX_PREFETCH, SHARED_PREFETCH, MIN_PREFETCH = 256, 4096, 4
CHUNK_PREFETCH = 32
QUORUM_CREDIT = 32
"""The same in every session: a quorum queue reorders the requeued messages if a consumer takes only some of them."""

log = get_logger("inbox")


class BindInbox(msgspec.Struct, frozen=True):
    """Declare and bind an inbox that is paused, so that its messages can wait at the broker."""

    owner: InboxQueue


Request = OpenInbox | BindInbox | PauseInbox | CloseInbox


class InboxRequests:
    """Shards requests over `run_inboxes` tasks, so that those for one inbox always reach the same task."""

    def __init__(self) -> None:
        channels = [trio.open_memory_channel[Request](_CAPACITY) for _ in range(CONCURRENCY)]
        self._shards = [send for send, _ in channels]
        self.requests = [requests for _, requests in channels]

    def send_nowait(self, request: Request) -> None:
        self._shards[hash(_gid_of(request)) % CONCURRENCY].send_nowait(request)


class _Locked(msgspec.Struct):
    owner: InboxQueue
    since: float
    retry_at: float
    wait_s: float = FIRST_RETRY_S
    is_overdue: bool = False


class Inboxes:
    """Tracks the owner of each inbox queue in a session, and whether the queue is being consumed."""

    def __init__(self, host: HostId, gateway: Gid | None = None) -> None:
        self._host = host
        self._chunk_queue = gateway and inbox_name(host, gateway)
        self._owners: dict[str, InboxQueue] = {}
        self._mailboxes: dict[Gid, str] = {}
        self._consumed: set[str] = set()

    def owner_of(self, queue: str) -> InboxQueue | None:
        return self._owners.get(queue)

    def is_consumed(self, queue: str) -> bool:
        return queue in self._consumed

    def consumer_started(self, queue: str) -> None:
        self._consumed.add(queue)

    def consumer_stopped(self, queue: str) -> None:
        """Record that the queue's consumer was cancelled, by this host or by the broker."""
        self._consumed.discard(queue)

    def name_of(self, gid: Gid) -> str:
        """Return the name of a local entity's queue. In the coordinator's realm, that is the contact's mailbox."""
        return self._mailboxes.get(gid) or inbox_name(self._host, gid)

    def put(self, owner: InboxQueue) -> None:
        name = inbox_queue(self._host, owner)[0].name
        if isinstance(owner, LeadQueue):
            self._mailboxes[owner.gid] = name
        self._owners[name] = owner

    def drop(self, gid: Gid) -> None:
        self._owners.pop(self.name_of(gid), None)

    def prefetch(self, queue: str = "") -> int:
        if queue == self._chunk_queue:
            return CHUNK_PREFETCH
        return max(MIN_PREFETCH, min(MAX_PREFETCH, SHARED_PREFETCH // max(1, len(self._owners))))


def lock_wait_s(heartbeat_s: float) -> float:
    """Return how long a dead connection normally keeps a queue locked. A longer lock suggests a live daemon."""
    return 3 * heartbeat_s + 10


async def run_inboxes(
    requests: trio.MemoryReceiveChannel[Request],
    inboxes: Inboxes,
    broker: BrokerSession,
    realm: Realm,
    deliveries: trio.MemorySendChannel[list[RawDelivery]],
    host: HostId,
    heartbeat_s: int,
    *,
    task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Serve requests and retry locked inboxes until cancelled. `SessionLost` propagates."""
    task_status.started()
    locked: dict[Gid, _Locked] = {}

    async def open_one(owner: InboxQueue) -> None:
        queue, bindings = inbox_queue(host, owner)
        inboxes.put(owner)
        try:
            await broker.declare((), (queue,), bindings)
            await broker.unbind(obsolete_bindings(host, owner))
            await _ensure_consumed(queue.name, inboxes, broker, deliveries)
        except ConsumerLocked as error:
            now = trio.current_time()
            entry = locked.setdefault(owner.gid, _Locked(owner, now, now))
            entry.retry_at = now + entry.wait_s * random.uniform(0.8, 1.2)  # noqa: S311 - not for secrets
            entry.wait_s = min(entry.wait_s * 2, MAX_RETRY_S)
            if not entry.is_overdue and now - entry.since > lock_wait_s(heartbeat_s):
                entry.is_overdue = True
                log.error("inbox owned elsewhere", queue=queue.name, detail=str(error))
            state = "owned-elsewhere" if entry.is_overdue else "waiting-for-lock"
            state = "forbidden" if isinstance(error, QueueForbidden) else state
            await realm.handle(InboxFailed(owner.gid, state, str(error)))
        except QueueUnavailable as error:
            now = trio.current_time()
            locked[owner.gid] = _Locked(owner, now, now + MAX_RETRY_S)
            await realm.handle(InboxFailed(owner.gid, "unavailable", str(error)))
        except QueueMismatch as error:
            locked.pop(owner.gid, None)
            log.error("inbox cannot be used", queue=queue.name, detail=str(error))
            await realm.handle(InboxFailed(owner.gid, "mismatch", str(error)))
        else:
            _log_recovery(queue.name, locked.pop(owner.gid, None))
            await realm.handle(InboxBound(owner.gid, owner.left))

    while True:
        next_retry = min((entry.retry_at for entry in locked.values()), default=float("inf"))
        request = None
        with trio.CancelScope(deadline=next_retry):
            request = await requests.receive()
        if request is None:
            for entry in [e for e in locked.values() if e.retry_at <= trio.current_time()]:
                await open_one(entry.owner)
            continue
        locked.pop(_gid_of(request), None)
        if isinstance(request, OpenInbox):
            await open_one(request.owner)
        elif isinstance(request, CloseInbox):
            await _remove(request.owner, inboxes, broker, host, deliveries)
        else:
            await _leave_unconsumed(request, inboxes, broker, host)


def _gid_of(request: Request) -> Gid:
    return request.gid if isinstance(request, PauseInbox) else request.owner.gid


async def _leave_unconsumed(
    request: BindInbox | PauseInbox, inboxes: Inboxes, broker: BrokerSession, host: HostId
) -> None:
    if isinstance(request, PauseInbox):
        inboxes.consumer_stopped(inboxes.name_of(request.gid))
        await broker.stop_consuming(inboxes.name_of(request.gid))
        return
    queue, bindings = inbox_queue(host, request.owner)
    with contextlib.suppress(ConsumerLocked, QueueUnavailable, QueueMismatch):  # opening the inbox reports these
        await broker.declare((), (queue,), bindings)


def _log_recovery(queue: str, lock: _Locked | None) -> None:
    """Log the end of a lock that was logged as overdue."""
    if lock and lock.is_overdue:
        log.info("inbox open again", queue=queue, after_s=round(trio.current_time() - lock.since))


async def _ensure_consumed(
    queue: str, inboxes: Inboxes, broker: BrokerSession, deliveries: trio.MemorySendChannel[list[RawDelivery]]
) -> None:
    if not inboxes.is_consumed(queue):
        credit = QUORUM_CREDIT if broker.queue_type == "quorum" else 0
        await broker.consume(queue, prefetch=max(credit, inboxes.prefetch(queue)), deliveries=deliveries, credit=credit)
        inboxes.consumer_started(queue)


async def _remove(
    owner: InboxQueue,
    inboxes: Inboxes,
    broker: BrokerSession,
    host: HostId,
    deliveries: trio.MemorySendChannel[list[RawDelivery]],
) -> None:
    """Delete an inbox queue without losing the messages in it.

    The queue is unbound and drained first. The core refuses the remaining messages as `recipient-gone`, which notifies
    their senders and dead-letters them. A queue that another gateway holds, or that does not drain in time, is logged
    and left for `fleettrio prune`.
    """
    queue, bindings = inbox_queue(host, owner)
    inboxes.put(owner)  # this session may never have opened the inbox
    try:
        await broker.unbind(bindings)
        with trio.move_on_after(DRAIN_LIMIT_S) as limit:
            while await broker.message_count(queue.name) is not None:
                await _drain(queue.name, inboxes, broker, deliveries, limit)
                if await broker.delete_queue(queue.name, if_empty=True):
                    inboxes.drop(owner.gid)
                    return
    except ConsumerLocked as error:
        log.warning("inbox held elsewhere, left for prune", queue=queue.name, detail=str(error))
    except QueueUnavailable as error:
        log.warning("inbox unavailable, left for prune", queue=queue.name, detail=str(error))
    else:
        if await broker.message_count(queue.name) is not None:
            log.warning("inbox not empty, left for prune", queue=queue.name)
    inboxes.consumer_stopped(queue.name)
    await broker.stop_consuming(queue.name)
    inboxes.drop(owner.gid)


async def _drain(
    queue: str,
    inboxes: Inboxes,
    broker: BrokerSession,
    deliveries: trio.MemorySendChannel[list[RawDelivery]],
    limit: trio.CancelScope,
) -> None:
    """Consume the queue until it is empty, then stop and wait for all acknowledgements. May raise `ConsumerLocked`.

    `limit` is extended while a backlog is arriving over a slow link.
    """
    await _ensure_consumed(queue, inboxes, broker, deliveries)  # it may be paused by backpressure, or locked
    fewest = math.inf
    while count := await broker.message_count(queue):  # the broker does not signal an empty queue
        if count < fewest < math.inf:
            limit.deadline = trio.current_time() + DRAIN_LIMIT_S
        fewest = min(fewest, count)
        await trio.sleep(POLL_S)
    inboxes.consumer_stopped(queue)
    left_s, limit.deadline = limit.deadline - trio.current_time(), math.inf
    await broker.stop_consuming(queue)  # the reply follows the prefetched deliveries, and has its own timeout
    limit.deadline = trio.current_time() + left_s
    while broker.unacked_count(queue):  # noqa: ASYNC110 - the core settles these without signalling this task
        await trio.sleep(POLL_S)
