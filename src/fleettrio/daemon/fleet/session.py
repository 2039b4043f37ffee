"""The lifetime of one broker session: connect, declare the topology and run the tasks until the link is lost.

The intake nursery (consumers, inboxes) is nested in the outbound nursery (publisher, confirms, heartbeat, link events).
At shutdown the intake stops first, so the backlog stays on the broker. The outbound tasks continue until all confirms
have arrived or the grace period ends. Losing any essential part raises `SessionLost`, and the supervisor then opens a
new session.

A session has two lanes (`core.model.tiers`). The roster and control queues are consumed on the control lane; inboxes
and dead letters on the data lane. Nothing may rely on the order between two queues.
"""

import secrets
from collections.abc import Awaitable, Callable
from functools import partial

import msgspec
import trio

from fleettrio._util.observe import get_logger
from fleettrio.config.broker import BrokerSettings
from fleettrio.core.model import actions as do
from fleettrio.core.model import events as ev
from fleettrio.core.model.tiers import Lane
from fleettrio.core.model.topology import (
    COORDINATOR_EXCHANGES,
    EXCHANGES,
    ControlQueue,
    QueueOwner,
    RosterQueue,
    control_queue,
    creation_time_in,
    roster_queue,
    shared_queues,
)
from fleettrio.daemon.broker.port import (
    BrokerSession,
    ConsumerCancelled,
    ConsumerLocked,
    Lanes,
    LinkBlocked,
    LinkUnblocked,
    OpenLanes,
    RawDelivery,
)
from fleettrio.daemon.fleet.close_cause import session_closed
from fleettrio.daemon.fleet.consume import Consumer, HeartbeatPacer
from fleettrio.daemon.fleet.dead_letters import run_dead_letters
from fleettrio.daemon.fleet.distribution import Distributor
from fleettrio.daemon.fleet.heartbeat import run_heartbeat
from fleettrio.daemon.fleet.inboxes import BindInbox, Inboxes, InboxRequests, run_inboxes
from fleettrio.daemon.fleet.lane_watch import run_lane_watch
from fleettrio.daemon.fleet.publish import PublishQueue, report_confirms, run_confirms, run_publish
from fleettrio.daemon.fleet.realm import CoordinatorRealm, Realm
from fleettrio.daemon.fleet.upkeep import RESTORE_S, run_upkeep
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.runtime.session_ports import LanePorts, SessionPorts
from fleettrio.daemon.runtime.window import DIRECT_QUEUE_S, SSH_QUEUE_S, WINDOW_BYTES, PublishWindow
from fleettrio.daemon.store.crash_guard import ROSTER_SLOT, InFlightSlot
from fleettrio.errors import SessionLost, first_of
from fleettrio.ids import HostId
from fleettrio.wire.signing import Signer, Verifier

INTAKE_CAPACITY = 16_384
"""At least twice the combined prefetch of all inboxes (`fleet.inboxes.SHARED_PREFETCH`), plus headroom."""
CONTROL_PREFETCH = 256
ROSTER_PREFETCH = 1_024
"""More than twice the heartbeats that the largest possible fleet sends during one pause of the roster consumer."""
PUBLISH_CAPACITY = 4_096

log = get_logger("session")


class Session(msgspec.Struct, frozen=True, kw_only=True):
    """The settings and dependencies shared by successive sessions with one broker."""

    settings: BrokerSettings
    open_lanes: OpenLanes
    realm: Realm
    signer: Signer
    verifier: Verifier
    body_limit: int
    beat_s: float
    grace_s: float
    stopping: trio.Event
    """Set to request a graceful shutdown."""
    restore_s: float = RESTORE_S
    distributor: Distributor | None = None
    """Exchanges fleet files over this broker. The coordinator's fleet file is always imported by hand."""
    tasks: tuple[Callable[[Lanes], Awaitable[None]], ...] = ()
    """Further tasks to run while a session is open."""

    @property
    def is_coordinator(self) -> bool:
        """Whether this is the coordinator's broker, which has no presence traffic and a smaller topology."""
        return isinstance(self.realm, CoordinatorRealm)


class _EndRequest:
    """A request to end the session. The first reason given is kept."""

    def __init__(self) -> None:
        self.event = trio.Event()
        self.reason = ""

    def set(self, reason: str) -> None:
        self.reason = self.reason or reason
        self.event.set()

    async def run(self) -> None:
        await self.event.wait()
        raise SessionLost(self.reason)


async def run_session(session: Session, epoch: int) -> None:
    """Run one session, and return after a graceful shutdown.

    Raise `SessionLost`, possibly in an exception group, if the session fails. `ConsumerLocked` and `QueueMismatch`
    propagate likewise for the control queue; inboxes handle those errors themselves.

    On cancellation, the connections are closed within a time limit and unconfirmed publishes become `outcome-unknown`.
    """
    realm = session.realm
    lanes: Lanes | None = None
    try:
        async with session.open_lanes(session.settings, epoch) as lanes:
            realm.set_software(lanes.control.software)
            await _run_connected(session, lanes, epoch)
    finally:
        # On closing, the adapter settled every outstanding publish. Report those results to the waiting senders.
        with trio.CancelScope(shield=True, deadline=trio.current_time() + 5):
            for broker in lanes or ():
                await report_confirms(broker.results, realm)


async def _run_connected(session: Session, lanes: Lanes, epoch: int) -> None:
    """Declare the topology and run the session's tasks on an open connection."""
    realm = session.realm
    host = realm.gateway.settings.me.host
    owners: dict[str, QueueOwner] = await _declare_own(lanes.control, host, session.is_coordinator)
    inboxes = Inboxes(host, realm.gateway.settings.me.gid)
    inbox_requests = InboxRequests()
    end_request = _EndRequest()
    blocked: set[BrokerSession] = set()
    closed = ev.SessionClosed(epoch, "closed")
    try:
        async with trio.open_nursery() as outbound:

            async def start_lane(lane: Lane, broker: BrokerSession) -> LanePorts:
                queue_s = SSH_QUEUE_S if session.settings.socket else DIRECT_QUEUE_S
                window = PublishWindow(broker, WINDOW_BYTES[lane], queue_s=queue_s if lane is Lane.DATA else 0.0)
                queue = PublishQueue(PUBLISH_CAPACITY)
                outbound.start_soon(broker.run_until_lost)
                outbound.start_soon(_run_events, broker, realm, inboxes, end_request, blocked)
                await outbound.start(run_publish, queue, window, realm, session.signer)
                await outbound.start(run_confirms, broker.results, window, realm)
                return LanePorts(broker, queue, window)

            control, data = await start_lane(Lane.CONTROL, lanes.control), await start_lane(Lane.DATA, lanes.data)
            ports = SessionPorts(control, data, inbox_requests, end_request.set)
            outbound.start_soon(end_request.run)
            outbound.start_soon(run_lane_watch, ports, realm, session.settings.heartbeat_s)
            if isinstance(realm, Executor):
                await outbound.start(run_heartbeat, realm, session.beat_s)
            async with trio.open_nursery() as intake:
                intake_send = await _start_consumer(intake, session, lanes, inboxes.owner_of, realm.in_flight_slots[0])
                for requests in inbox_requests.requests:
                    await intake.start(
                        run_inboxes,
                        requests,
                        inboxes,
                        lanes.data,
                        realm,
                        intake_send,
                        host,
                        session.settings.heartbeat_s,
                    )
                if realm.stall_detector is not None:
                    realm.stall_detector.renew()
                realm.set_session(ports)
                await _consume_own(intake, session, lanes, owners)
                await realm.handle(ev.SessionOpened(epoch, creation_time_in(lanes.control.cluster_name)))
                await intake.start(run_dead_letters, lanes.data, realm, session.verifier)
                _start_tasks(intake, session, lanes, ports, inbox_requests)
                lane, why = lanes.data.io_path
                log.info("session open", epoch=epoch, coordinator=session.is_coordinator, lane=lane, lane_why=why)
                await session.stopping.wait()
                intake.cancel_scope.cancel()
            await realm.handle(ev.Leaving())
            with trio.move_on_after(session.grace_s):
                await realm.confirms_settled()
            outbound.cancel_scope.cancel()
    except BaseException as error:
        closed = session_closed(epoch, first_of(error), _close_reason(error))
        raise
    finally:
        realm.set_session(None)
        await _report_closed(lanes, realm, closed)


def _start_tasks(
    nursery: trio.Nursery, session: Session, lanes: Lanes, ports: SessionPorts, inbox_requests: InboxRequests
) -> None:
    if not session.is_coordinator:
        for owner in session.realm.gateway.paused_inboxes():
            inbox_requests.send_nowait(BindInbox(owner))
    nursery.start_soon(run_upkeep, ports.survey, lanes, session.realm, session.restore_s)
    for task in (*session.tasks, *(session.distributor.tasks if session.distributor else ())):
        nursery.start_soon(task, lanes)


async def _start_consumer(
    nursery: trio.Nursery,
    session: Session,
    lanes: Lanes,
    owner_of: Callable[[str], QueueOwner | None],
    slot: InFlightSlot,
    pacer: HeartbeatPacer | None = None,
) -> trio.MemorySendChannel[list[RawDelivery]]:
    """Start a consumer task, and return the channel that feeds it."""
    fetch_fleet_file = partial(session.distributor.fetch, lanes.control) if session.distributor else None
    consumer = Consumer(session.realm, owner_of, session.verifier, session.body_limit, fetch_fleet_file)
    send, receive = trio.open_memory_channel[list[RawDelivery]](INTAKE_CAPACITY)
    await nursery.start(consumer.run, receive, slot, pacer)
    return send


async def _report_closed(lanes: Lanes, realm: Realm, closed: ev.SessionClosed) -> None:
    with trio.CancelScope(shield=True, deadline=trio.current_time() + 5):
        for broker in lanes:
            await report_confirms(broker.results, realm)  # first, or closing would make these outcomes unknown
        await realm.handle(closed)


async def _declare_own(broker: BrokerSession, host_id: HostId, is_coordinator: bool) -> dict[str, QueueOwner]:
    """Declare the shared topology and this host's control and roster queues. Return this host's queues."""
    shared, shared_bindings = shared_queues()
    control, control_bindings = control_queue(host_id)
    if is_coordinator:
        await broker.declare(COORDINATOR_EXCHANGES, (*shared, control), (*shared_bindings, *control_bindings))
        return {control.name: ControlQueue(host_id)}
    roster, roster_bindings = roster_queue(host_id, secrets.token_hex(4))
    await broker.declare(
        EXCHANGES,
        (*shared, control, roster),
        (*shared_bindings, *control_bindings, *roster_bindings),
    )
    return {roster.name: RosterQueue(host_id), control.name: ControlQueue(host_id)}


async def _consume_own(nursery: trio.Nursery, session: Session, lanes: Lanes, owners: dict[str, QueueOwner]) -> None:
    """Apply waiting fleet files, then start consuming the roster queue and the control queue.

    If another connection holds the control queue, keep trying for two heartbeats before raising `ConsumerLocked`. In
    that time a dead connection's lock may expire, or this host and a clone with the same key detect each other and both
    disconnect (`core.fleet.epochs`).
    """
    broker, realm = lanes.control, session.realm
    if session.distributor:
        await session.distributor.open(broker)
    *roster, control = owners
    for queue in roster:
        slot = realm.store.crash_guard.slots[ROSTER_SLOT]
        deliveries = await _start_consumer(nursery, session, lanes, owners.get, slot, HeartbeatPacer())
        await broker.consume(queue, prefetch=ROSTER_PREFETCH, deliveries=deliveries)
    deliveries = await _start_consumer(nursery, session, lanes, owners.get, realm.in_flight_slots[1])
    for is_last in (False, False, True):
        try:
            await broker.consume(control, prefetch=CONTROL_PREFETCH, deliveries=deliveries)
        except ConsumerLocked:
            if is_last:
                raise
            await realm.handle(ev.ControlLocked())
            await trio.sleep(session.beat_s)
            if session.distributor:
                await session.distributor.fetch(broker)
        else:
            return


async def _run_events(
    broker: BrokerSession, realm: Realm, inboxes: Inboxes, end_request: _EndRequest, blocked: set[BrokerSession]
) -> None:
    """Forward link events to the core, and reopen any inbox whose consumer the broker cancelled.

    The lanes share `blocked`. The link is blocked while either of them is.
    """
    async for event in broker.events:
        match event:
            case LinkBlocked(reason):
                blocked.add(broker)
                if len(blocked) == 1:
                    log.warning("broker blocked", reason=reason)
                    await realm.handle(ev.LinkBlocked(reason))
            case LinkUnblocked():
                blocked.discard(broker)
                if not blocked:
                    log.warning("broker unblocked")
                    await realm.handle(ev.LinkUnblocked())
            case ConsumerCancelled(queue, reason):
                owner = inboxes.owner_of(queue)
                inboxes.consumer_stopped(queue)
                if owner is None:
                    end_request.set(f"the consumer of {queue} ended: {reason}")
                elif realm.session is not None and realm.gateway.has_inbox(owner.gid):
                    log.warning("consumer ended", queue=queue, reason=reason)
                    realm.session.inboxes.send_nowait(do.OpenInbox(owner))


def _close_reason(error: BaseException) -> str:
    """Return the message of the first `SessionLost` in `error`, or else the name of the exception's type."""
    while isinstance(error, BaseExceptionGroup):
        lost = error.subgroup(SessionLost)
        error = (lost or error).exceptions[0]
    return str(error) if isinstance(error, SessionLost) else type(error).__name__
