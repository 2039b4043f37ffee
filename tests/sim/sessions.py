"""The successive sessions between one process and one broker, either the fleet's or the coordinator's.

This is a step-by-step version, without nurseries, of `session`, `supervisor` and `tasks` in `fleettrio.daemon.runtime`.
"""

import dataclasses
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING

import trio

from fleettrio.core.model import actions as do
from fleettrio.core.model import events as ev
from fleettrio.core.model.topology import (
    COORDINATOR_EXCHANGES,
    EXCHANGES,
    ControlQueue,
    InboxQueue,
    QueueOwner,
    RosterQueue,
    control_queue,
    inbox_queue,
    roster_queue,
    shared_queues,
)
from fleettrio.daemon.broker.port import BrokerSession, ConsumerLocked, RawDelivery
from fleettrio.daemon.fleet.consume import MAX_BATCH as MAX_CONSUME_BATCH
from fleettrio.daemon.fleet.consume import PAUSE_S, Consumer
from fleettrio.daemon.fleet.inboxes import Inboxes
from fleettrio.daemon.fleet.publish import publish_batch, report_confirms, report_unwritten
from fleettrio.daemon.fleet.realm import CoordinatorRealm, Realm
from fleettrio.daemon.runtime.session_ports import InboxRequest, LanePorts, SessionPorts
from fleettrio.daemon.runtime.window import PublishWindow
from fleettrio.wire.signing import MAX_BATCH, Signer, Verifier
from tests.sim.network import NetworkPath

if TYPE_CHECKING:
    from tests.sim.broker import Broker
    from tests.sim.host import Host
    from tests.sim.process import Process
    from tests.sim.world import World

BODY_LIMIT = 2**18
HEARTBEAT_S, QUIET_HEARTBEAT_S = 5.0, 11.0
"""Heartbeat intervals. A quiet run uses the longest interval at which a host still appears online."""
CONTROL_PREFETCH = 256
PACED_EVERY = 3
"""With every third seed, the roster consumer pauses after each batch, as it does in a large fleet."""
LOCKED_FOR_S = 40.0
CAPACITY = 16_384
WINDOW_BYTES = 4_400
"""Room for about three messages, so that backlogs form."""


class Port[T]:
    """A sink for the executor's actions. The process may crash at each send."""

    def __init__(self, process: Process, callback: Callable[[T], None]) -> None:
        self._process = process
        self._callback = callback

    def send_nowait(self, value: T) -> None:
        self._process.step()
        self._callback(value)


_Owners = dict[str, QueueOwner]
_Channel = tuple[trio.MemorySendChannel[list[RawDelivery]], trio.MemoryReceiveChannel[list[RawDelivery]]]


class _Lane:
    def __init__(self, broker: BrokerSession) -> None:
        self.broker = broker
        self.window = PublishWindow(broker, WINDOW_BYTES)
        self.publishes: list[do.Publish] = []


@dataclasses.dataclass(slots=True)
class _Session:
    path: NetworkPath
    owners: dict[str, QueueOwner]
    inboxes: Inboxes
    lanes: list[_Lane]
    intake: _Channel = dataclasses.field(default_factory=lambda: trio.open_memory_channel[list[RawDelivery]](CAPACITY))
    control: _Channel = dataclasses.field(default_factory=lambda: trio.open_memory_channel[list[RawDelivery]](CAPACITY))
    roster: _Channel = dataclasses.field(default_factory=lambda: trio.open_memory_channel[list[RawDelivery]](CAPACITY))
    is_roster_paused: bool = False
    inboxes_at: float = 0.0
    """When the latest inbox request will be served. Requests are served in order."""
    is_receive_scheduled: bool = False
    """Whether a step to process received frames is already scheduled."""

    @property
    def epoch(self) -> int:
        return self.path.epoch


class Sessions:
    """Connects to one broker, publishes and consumes, and reconnects after a loss."""

    def __init__(self, process: Process, realm: Realm, broker: Broker, signer: Signer, verifier: Verifier) -> None:
        self.process, self.realm = process, realm
        self.world: World = process.world
        self.host: Host = process.host
        self.broker: Broker = broker
        self._signer, self._verifier = signer, verifier
        self.current: _Session | None = None
        self.path: NetworkPath | None = None
        """The latest network path. Unlike `current`, it is also set while a session opens or closes."""
        self._epoch = 0

    @property
    def is_coordinator(self) -> bool:
        """Whether this is the coordinator's broker, which has no heartbeats and only the topology that leads need."""
        return isinstance(self.realm, CoordinatorRealm)

    def schedule(self, seconds: float, step: Callable[[], Awaitable[None]]) -> None:
        self.process.schedule(seconds, step, self)

    async def sweep(self) -> None:
        if self.current:
            await self.realm.handle(self.realm.session.activity())

    async def connect(self) -> None:
        if self.current is not None:
            return
        if self.host.is_partitioned or self.realm.gateway.offline_reason:
            self._schedule_reconnect()
            return
        self._epoch += 1
        if self.realm.stall_detector:
            self.realm.stall_detector.renew()
        path = self.path = NetworkPath(self, self._epoch)
        link = path.control
        for lane in path.lanes:
            await lane.start()
        shared, shared_bindings = shared_queues()
        control, control_bindings = control_queue(self.host.name)
        own, bindings, owners = [control], [*shared_bindings, *control_bindings], _Owners()
        owners[control.name] = ControlQueue(self.host.name)
        if not self.is_coordinator:
            nonce = f"{self.host.store_number:02x}{self.process.number:02x}{self._epoch:04x}"
            roster, roster_bindings = roster_queue(self.host.name, nonce)
            own, bindings = [*own, roster], [*bindings, *roster_bindings]
            owners[roster.name] = RosterQueue(self.host.name)
        exchanges = COORDINATOR_EXCHANGES if self.is_coordinator else EXCHANGES
        await link.declare(exchanges, (*shared, *own), tuple(bindings))
        inboxes = Inboxes(self.host.name, self.realm.gateway.settings.me.gid)
        session = self.current = _Session(path, owners, inboxes, [*map(_Lane, path.lanes)])
        self.realm.set_session(
            SessionPorts(
                *(self._ports(session, lane) for lane in session.lanes),
                Port[InboxRequest](self.process, lambda request: self._to_inboxes(session, request)),
                self.lose,
            )
        )
        for queue in own[1:]:
            await link.consume(queue.name, prefetch=CONTROL_PREFETCH, deliveries=session.roster[0])
        await self._open(session, control.name, is_last_try=False)

    async def _open(self, session: _Session, control: str, *, is_last_try: bool) -> None:
        """Open the session by consuming the control queue. If it is locked, retry once after two heartbeats."""
        if self.current is not session or session.path.is_cut:
            return
        try:
            await session.path.control.consume(control, prefetch=CONTROL_PREFETCH, deliveries=session.control[0])
        except ConsumerLocked as error:
            if is_last_try:
                self.lose(str(error))
            else:
                await self.realm.handle(ev.ControlLocked())
                self.schedule(2 * HEARTBEAT_S, lambda: self._open(session, control, is_last_try=True))
            return
        if self.world.faults.fires("full-queue-at-reconnect"):
            self.broker.fill_random_queue(self.world.rng.uniform(1.0, 15.0))
        await self.realm.handle(ev.SessionOpened(session.epoch, self.broker.created_at))
        if not self.is_coordinator:
            self.schedule(HEARTBEAT_S, lambda: self._heartbeat(session))

    def lose(self, reason: str, broker_detects_s: float = 0.001, client_detects_s: float = 0.001) -> None:
        """Cut the connection. Actions in progress continue, and the session ends after `client_detects_s`."""
        session = self.current
        if session is None or session.path.is_cut:
            return
        session.path.cut(broker_detects_s)
        self.schedule(client_detects_s, lambda: self._end_session(session, reason))

    async def leave(self) -> None:
        """Close gracefully, as on SIGTERM: send a final heartbeat and briefly wait for pending publishes."""
        if self.current is not None:
            await self.realm.handle(ev.Leaving())
            await self.world.pass_time(0.1)
        if self.current is not None:
            await self._end_session(self.current, "closed")

    async def _end_session(self, session: _Session, reason: str) -> None:
        """End the session in the same order as `fleettrio.daemon.fleet.session`.

        Report unwritten publishes, then the results already received, the close, and the results caused by the close.
        """
        if self.current is not session:
            return
        self.current = None
        for lane in session.lanes:
            await report_unwritten(lane.publishes, lane.window, self.realm)
        self.realm.set_session(None)
        for lane in session.lanes:
            await report_confirms(lane.broker.results, self.realm)
        await self.realm.handle(ev.SessionClosed(session.epoch, reason))
        session.path.close()
        for lane in session.lanes:
            await report_confirms(lane.broker.results, self.realm)
        await self.realm.handle(ev.SessionClosed(session.epoch, reason))
        self._schedule_reconnect()

    def _schedule_reconnect(self) -> None:
        self.schedule(self.world.rng.uniform(0.2, 2.0), self.connect)

    async def _heartbeat(self, session: _Session) -> None:
        if self.current is session:
            await self.realm.handle(ev.HeartbeatDue())
            interval_s = QUIET_HEARTBEAT_S if self.world.is_quiet else HEARTBEAT_S
            self.schedule(interval_s * self.world.rng.uniform(0.9, 1.1), lambda: self._heartbeat(session))

    # --- publishing

    def _ports(self, session: _Session, lane: _Lane) -> LanePorts:
        def enqueue(publish: do.Publish) -> None:
            if publish.envelope.kind == "REPLY" and not publish.sent:  # it goes to the gateway, and has no row
                self.world.history.record_fault("reply copy", publish.envelope.msg_id)
            lane.publishes.append(publish)
            if len(lane.publishes) == 1:
                self.schedule(self.world.short_delay(0.0001, 0.003), lambda: self._publish(session, lane))

        return LanePorts(lane.broker, Port(self.process, enqueue), lane.window)

    async def _publish(self, session: _Session, lane: _Lane) -> None:
        if self.current is not session:
            return
        batch, lane.publishes = lane.publishes[:MAX_BATCH], lane.publishes[MAX_BATCH:]
        await publish_batch(batch, lane.window, self.realm, self._signer)

    # --- consuming

    def on_frame(self) -> None:
        """Schedule one step to process this frame and any others that arrive before the step runs."""
        session = self.current
        if session is not None and not session.is_receive_scheduled:
            session.is_receive_scheduled = True
            self.schedule(self.world.short_delay(0.0001, 0.003), lambda: self._receive(session))

    async def _receive(self, session: _Session) -> None:
        """Process the publish results and deliveries that a real session's tasks wait for."""
        session.is_receive_scheduled = False
        if self.current is not session:
            return
        for lane in session.lanes:
            await report_confirms(lane.broker.results, self.realm, window=lane.window)
        if not session.is_roster_paused:
            await self._consume_roster(session)
        await self._consume(session, session.control[1], session.owners.get)
        await self._consume(session, session.intake[1], session.inboxes.owner_of)

    async def _consume_roster(self, session: _Session) -> None:
        if self.current is not session:
            return
        has_batch = session.roster[1].statistics().current_buffer_used > 0
        session.is_roster_paused = has_batch and self.world.seed % PACED_EVERY == PACED_EVERY - 1
        if session.is_roster_paused:
            self.schedule(PAUSE_S, lambda: self._consume_roster(session))
        await self._consume(session, session.roster[1], session.owners.get)

    async def _consume(
        self,
        session: _Session,
        deliveries: trio.MemoryReceiveChannel[list[RawDelivery]],
        owner_of: Callable[[str], QueueOwner | None],
    ) -> None:
        while batch := _drain(deliveries, MAX_CONSUME_BATCH):
            await Consumer(self.realm, owner_of, self._verifier, BODY_LIMIT).handle_batch(batch)

    def _to_inboxes(self, session: _Session, request: InboxRequest) -> None:
        session.inboxes_at = max(session.inboxes_at, self.world.now + self.world.short_delay())
        self.schedule(session.inboxes_at - self.world.now, lambda: self._inbox(session, request))

    async def _inbox(self, session: _Session, request: InboxRequest) -> None:
        if self.current is not session or session.path.is_cut:
            return
        match request:
            case do.OpenInbox(owner):
                await self._open_inbox(session, owner, self.world.now)
            case do.PauseInbox(gid):
                self.world.faults.fault_counts["full-inbox"] += 1
                self.world.after(self.world.short_delay(0.1, 2.0), self.world.ask_question)
                queue = session.inboxes.name_of(gid)
                session.inboxes.consumer_stopped(queue)
                await session.path.data.stop_consuming(queue)
            case do.CloseInbox(owner):  # the core refuses what remains in the queue, which is never deleted here
                await session.path.data.unbind(inbox_queue(self.host.name, owner)[1])

    async def _open_inbox(self, session: _Session, owner: InboxQueue, since: float) -> None:
        if self.current is not session or session.path.is_cut:
            return
        queue, bindings = inbox_queue(self.host.name, owner)
        session.inboxes.put(owner)
        try:
            await session.path.data.declare((), (queue,), bindings)
            if not session.inboxes.is_consumed(queue.name):
                await session.path.data.consume(
                    queue.name, prefetch=session.inboxes.prefetch(queue.name), deliveries=session.intake[0]
                )
                session.inboxes.consumer_started(queue.name)
        except ConsumerLocked as error:
            has_timed_out = self.world.now - since > LOCKED_FOR_S
            reason = "owned-elsewhere" if has_timed_out else "waiting-for-lock"
            self.schedule(self.world.rng.uniform(0.5, 5.0), lambda: self._open_inbox(session, owner, since))
            await self.realm.handle(ev.InboxFailed(owner.gid, reason, str(error)))
        else:
            await self.realm.handle(ev.InboxBound(owner.gid))


def _drain[T](channel: trio.MemoryReceiveChannel[list[T]], limit: int) -> list[T]:
    """Receive whole batches without blocking, until there are at least `limit` items or the channel is empty."""
    batch: list[T] = []
    while len(batch) < limit:
        try:
            batch += channel.receive_nowait()
        except trio.WouldBlock:
            break
    return batch
