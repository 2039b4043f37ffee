"""Feed events to the core and execute the actions that it returns.

Each batch of events yields one list of actions: store writes, and side effects that are dispatched to a broker session,
a task or a pending call. Failures go back to the core as events.

Invariants:
1. A list's store writes are submitted synchronously, so lists reach the disk in the order they were decided. If all of
   its writes may wait for the next group commit, the list proceeds without waiting for them.
2. Side effects are dispatched after the commit, except a `Publish` that shares it. They never block, and never raise
   because a link is down. A receipt also waits for earlier lists, whose outcomes it may report.
3. A list that has started runs to completion even if the caller is cancelled: the wait for the disk is shielded and has
   a timeout.
4. A failed write is reported to the core as `StoreFailed`, and the list's side effects are skipped, except for
   results that do not depend on it.
5. A commit that neither succeeds nor fails within 30 s stops the daemon, because its outcome is unknown.
6. An incoming message that makes the core raise is logged, reported to its sender and rejected as `internal-error`. The
   daemon keeps running.
"""

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from typing import Any, Protocol

import trio

from fleettrio._util.entropy import random_bytes
from fleettrio._util.observe import COUNTERS, FAILPOINT_ARMED, failpoint, get_logger, is_debug_logged, log_context
from fleettrio.core.fleet.encryption import Encryption
from fleettrio.core.fleet.link import BrokerLink
from fleettrio.core.gateway import Gateway
from fleettrio.core.model import actions as do
from fleettrio.core.model.broker_software import BrokerSoftware
from fleettrio.core.model.calls import without_commit
from fleettrio.core.model.events import (
    AgentEnded,
    AgentFoundReady,
    AgentNotReady,
    Arrived,
    DriftChecked,
    Event,
    FromCoordinator,
    Injected,
    LoadFailed,
    PublishNotWritten,
    RefusedArrival,
    SpawnFailed,
    Spooled,
    Steered,
    StoreFailed,
    TraceRead,
)
from fleettrio.core.model.rows import InboxState
from fleettrio.core.model.unchecked import unchecked
from fleettrio.core.notify.nudges import Nudged
from fleettrio.daemon.clock import Clock, StallDetector
from fleettrio.daemon.runtime.calls import PendingCalls, Requester
from fleettrio.daemon.runtime.files.task import FileTask
from fleettrio.daemon.runtime.outcomes import OutcomeStats
from fleettrio.daemon.runtime.permissions import PermissionRequests
from fleettrio.daemon.runtime.sealing import seal_recorded
from fleettrio.daemon.runtime.session_ports import BrokerAction, SessionPorts, Sink, publish, settle, to_broker
from fleettrio.daemon.store.crash_guard import InFlightSlot
from fleettrio.daemon.store.handoff import Ticket
from fleettrio.daemon.store.store import Store
from fleettrio.errors import ProtocolMisuse, StoreError
from fleettrio.ids import BRIDGE_EPOCH, Gid, MsgId, Now, Seconds, TraceId, WallMs
from fleettrio.transports.agent_state import AgentStateTracker
from fleettrio.transports.base import Transport
from fleettrio.transports.nonces import Nonces, PromptConfirmations
from fleettrio.transports.tools import ToolRegistry
from fleettrio.wire.bodies import SteeredBody
from fleettrio.wire.fleet import Fleet
from fleettrio.wire.gids import MsgIds
from fleettrio.wire.kinds import RECEIPT_KINDS
from fleettrio.wire.sealing import Sealer

DeliveryAction = do.Reserve | do.Inject | do.Nudge
"""The actions that an agent's delivery task executes."""
BridgeAction = do.Publish | do.Ack | do.Reject
StoreRequest = do.Load | do.LoadTrace | do.ProbeStore
_CORE_BUGS = (ArithmeticError, AssertionError, AttributeError, LookupError, TypeError, ValueError, ProtocolMisuse)
_NO_TASK = "the agent's delivery task is still starting"

INTERNAL_ERROR = "internal-error"

log = get_logger("perform")


class DeliveryWorker(Sink[DeliveryAction], Protocol):
    """The work queue of one agent's delivery task."""

    transport: Transport

    def check_ready_nowait(self) -> bool:
        """Return whether the agent is known to be ready right now, without blocking.

        A successful check also serves as the reservation for the next `Inject`.
        """


class Executor(Requester):
    """The I/O layer around the gateway: passes events in and executes the resulting actions. One per daemon.

    Each sink feeds the task that executes its type of action. Without `drift_checks`, drift is not checked;
    without `launches`, spawn requests fail; without `notifications`, the operator is not notified. Broker sessions and
    delivery workers come and go, so they register themselves through methods.
    """

    def __init__(
        self,
        gateway: Gateway,
        store: Store,
        clock: Clock,
        watches: Sink[do.WatchEntity],
        reads: Sink[StoreRequest],
        *,
        drift_checks: Sink[do.CheckDrift] | None = None,
        launches: Sink[do.Launch | do.EndAgent] | None = None,
        notifications: Sink[do.Notify] | None = None,
        steering: Sink[do.Steer] | None = None,
        files: FileTask | None = None,
        stall_detector: StallDetector | None = None,
        agent_states: AgentStateTracker | None = None,
        calls: PendingCalls | None = None,
    ) -> None:
        self.gateway = gateway
        self.store = store
        self.clock = clock
        self.stall_detector = stall_detector
        self.calls = calls or PendingCalls()
        self.nonces = Nonces()
        self.echoes = PromptConfirmations()
        self.agent_states = agent_states or AgentStateTracker()
        self.tools = ToolRegistry()
        self.permissions = PermissionRequests(self.agent_states)
        self.outcomes = OutcomeStats()
        self.link_changed_at = WallMs(0)
        """When the broker link last changed state. Used only for display."""
        self.session: SessionPorts | None = None
        """The open session with the fleet's broker."""
        self.coordinator: SessionPorts | None = None
        """The open session with the coordinator's broker."""
        self.software = self.coordinator_software = BrokerSoftware()
        """The software of each broker at the latest login. Used only for diagnoses."""
        self._bridge: Sink[BridgeAction] | None = None
        self._spooled_replies: Callable[[], Awaitable[bool]] | None = None
        self.host_calls: Callable[[do.Steer], Awaitable[Mapping[str, bytes]]] | None = None
        """Performs a host call, once the API has started."""
        self._files = files
        self._scrub_due = trio.Event()
        self.workers: dict[Gid, DeliveryWorker] = {}
        """The registered delivery worker of each agent."""
        self._reads = reads
        self._drift_checks = drift_checks
        self._launches = launches
        self._steering = steering
        self._notifications = notifications
        self._logs_states = is_debug_logged()
        self._msg_ids = MsgIds()
        self._sealer = Sealer()
        self._after_commit: list[do.Action] | None = None
        """The side effects of the newest list that is waiting for its commit."""
        self._deadline_changed = trio.Event()
        self._handled = trio.Event()
        self._sleeping_until: Seconds | None = None
        to_fleet = (do.Republish, do.OpenInbox, do.PauseInbox, do.CloseInbox)
        self._dispatchers: dict[type[do.Action], Callable[[Any], Event | None]] = {
            **dict.fromkeys(to_fleet, self._to_fleet),
            do.Publish: self._publish,
            **dict.fromkeys((do.Ack, do.Reject), self._settle),
            do.AtCoordinator: self._to_coordinator,
            **dict.fromkeys((do.Reserve, do.Inject, do.Nudge), self._to_worker),
            do.Resolve: self._resolve,
            do.Fail: self._fail,
            do.WatchEntity: watches.send_nowait,
            **dict.fromkeys((do.Launch, do.EndAgent), self._launch),
            **dict.fromkeys((do.Load, do.LoadTrace, do.ProbeStore), self._read),
            do.Notify: self._notify,
            do.Scrub: lambda _: self._scrub_due.set(),
            do.Steer: self._steer,
            do.CheckDrift: self._check_drift,
            do.EndSession: self._end_sessions,
            **dict.fromkeys(do.FileAction.__args__, self._to_files),
        }
        """Keyed by action type, because a lookup is faster than a `match` that tries each class in turn."""

    @property
    def link(self) -> BrokerLink:
        """The state of the link to the fleet's broker."""
        return self.gateway.link

    @property
    def fleet(self) -> Fleet:
        """The trusted hosts, as listed in the fleet file."""
        return self.gateway.fleet

    @property
    def encryption(self) -> Encryption:
        return self.gateway.encryption

    @property
    def files(self) -> FileTask:
        """The task that stores attached files."""
        assert self._files is not None
        return self._files

    def files_bytes(self) -> int:
        """Return the space that attached files use, including what is reserved for those that are arriving."""
        return self._files.blobs.usage.total() if self._files else 0

    def storage_gid(self, gid: Gid) -> Gid:
        """Return the gid under which messages addressed to `gid` are stored."""
        return gid

    @property
    def in_flight_slots(self) -> Sequence[InFlightSlot]:
        """The crash guard slots of the inbox consumer and the control consumer, in that order."""
        return self.store.crash_guard.slots[:2]

    def is_control_request(self, kind: str) -> bool:
        """Return whether messages of this kind are control requests, which are stored and deduplicated."""
        return self.gateway.is_control_request(kind)

    @property
    def may_consume(self) -> bool:
        """False from a process stall until the next session: in-flight deliveries may have gone to another gateway."""
        return self.stall_detector is None or not self.stall_detector.is_in_doubt

    def set_session(self, session: SessionPorts | None) -> None:
        """Dispatch the fleet's broker actions to `session` from now on. None means that no session is open."""
        self.session = session

    def set_coordinator_session(self, session: SessionPorts | None) -> None:
        """Dispatch the coordinator's broker actions to `session` from now on."""
        self.coordinator = session

    def set_software(self, software: BrokerSoftware) -> None:
        self.software = software

    def set_coordinator_software(self, software: BrokerSoftware) -> None:
        self.coordinator_software = software

    def set_bridge(self, bridge: Sink[BridgeAction]) -> None:
        """Dispatch the actions for bridged hosts to `bridge`. If there are such hosts, call this before `start`."""
        self._bridge = bridge

    def set_reply_spool(self, send: Callable[[], Awaitable[bool]]) -> None:
        """Make `send_spooled_replies` call `send`."""
        self._spooled_replies = send

    def set_host_calls(self, perform: Callable[[do.Steer], Awaitable[Mapping[str, bytes]]]) -> None:
        self.host_calls = perform

    async def send_spooled_replies(self) -> bool:
        """Send the replies that agents have saved, and return whether none is left. Call this before a turn ends."""
        return self._spooled_replies is None or await self._spooled_replies()

    def register_worker(self, gid: Gid, worker: DeliveryWorker) -> None:
        """Dispatch the agent's deliveries to `worker`, replacing any earlier worker."""
        self.workers[gid] = worker

    def unregister_worker(self, gid: Gid, worker: DeliveryWorker) -> None:
        """Remove `worker`, unless another one has already replaced it."""
        if self.workers.get(gid) is worker:
            del self.workers[gid]

    def new_msg_id(self) -> MsgId:
        """Return a new message id that sorts after all earlier ones."""
        return self.new_msg_ids(1, self.clock.now().wall)[0]

    def new_msg_ids(self, count: int, wall: WallMs) -> tuple[MsgId, ...]:
        """Return `count` new message ids for the current wall-clock time, `wall`."""
        return tuple([self._msg_ids.new(wall, random_bytes(10)) for _ in range(count)])

    def new_trace_id(self) -> TraceId:
        return TraceId(random_bytes(16).hex())

    async def start(self) -> None:
        """Recover the work that the previous daemon left unfinished."""
        now = self.clock.now()
        await self._perform(self.gateway.start(now), now)

    async def handle(self, *events: Event) -> None:
        """Pass `events` to the core in order and execute the resulting actions as one list.

        The list is executed even if the caller is cancelled.
        """
        now = self.clock.now()
        actions: list[do.Action] = []
        before = self.gateway.link.state
        for event in events:
            actions += self._decide(event, now)
        actions = self.gateway.settle(actions, now)
        if self.gateway.link.state is not before:
            self.link_changed_at = now.wall
        await self._perform(actions, now)

    def _decide(self, event: Event, now: Now) -> list[do.Action]:
        try:
            return self.gateway.decide(event, now)
        except _CORE_BUGS as error:
            arrived = event.event if isinstance(event, FromCoordinator) else event
            if not isinstance(arrived, Arrived):
                raise
            envelope = arrived.message.envelope
            log.exception("internal error", msg_id=envelope.msg_id, trace_id=envelope.trace_id, kind=envelope.kind)
            refusal = arrived.message.refusal(INTERNAL_ERROR, type(error).__name__)
            refused = RefusedArrival(arrived.tag, arrived.owner, refusal)
            return self.gateway.decide(refused if arrived is event else FromCoordinator(refused), now)

    async def expire(self) -> None:
        """Fire the core's timers that are due."""
        now = self.clock.now()
        await self._perform(self.gateway.expire(now), now)

    async def confirms_settled(self, link: BrokerLink | None = None) -> None:
        """Wait until every publish on `link` (by default the fleet's) has a result. Safe to cancel."""
        await self.wait_until(lambda: not (link or self.link).pending_count)

    async def wait_until(self, condition: Callable[[], bool]) -> None:
        """Wait until `condition` holds, checking it after each list of actions. Safe to cancel."""
        while not condition():
            await self._handled.wait()

    async def wait_for_scrub(self) -> None:
        """Wait for the next `Scrub`, unless there was one since the last call. Safe to cancel."""
        await self._scrub_due.wait()
        self._scrub_due = trio.Event()

    async def wait_for_deadline(self) -> None:
        """Sleep until the core's earliest timer is due, including timers added meanwhile. Safe to cancel."""
        while True:
            deadline = self._sleeping_until = self.gateway.next_deadline()
            with trio.move_on_at(float("inf") if deadline is None else deadline) as sleep:
                await self._deadline_changed.wait()
            if sleep.cancelled_caught:
                return

    async def _perform(self, actions: Sequence[do.Action], now: Now) -> None:
        records, effects = do.split_actions(actions)
        self._wake_sweeper()
        follow_ups: list[Event] = []
        can_wait = do.may_wait(records)
        if can_wait and self._after_commit is not None:
            self._after_commit += filter(_is_receipt, effects)
            effects = [action for action in effects if not _is_receipt(action)]
        if records:
            if not can_wait and do.Publish in map(type, effects):
                seal_recorded(records, effects, self.encryption, self._sealer, now)
            try:
                ticket, error = self.store.submit(records, now.wall, may_wait=can_wait), None
            except StoreError as refused:
                error = refused
            if not (error or can_wait):
                error = await self._wait_for_commit(ticket, effects, follow_ups)
            if error:
                await self._report_store_failure(records, effects, error, follow_ups)
                return
            if FAILPOINT_ARMED:
                _failpoints(records)
            _log_alarms(records)
            if self._logs_states:
                _log_states(records)
            self.outcomes.record(records, now.wall)
        follow_ups += filter(None, map(self.dispatch, effects))
        self._handled.set()
        self._handled = trio.Event()
        if follow_ups:
            await self.handle(*follow_ups)

    async def _wait_for_commit(
        self, ticket: Ticket, effects: list[do.Action], follow_ups: list[Event]
    ) -> StoreError | None:
        """Return the commit's error, if any. Meanwhile, `effects` may lose a publish and gain receipts."""
        self._after_commit = effects
        if effects and type(first := effects[0]) is do.Publish and first.shares_commit:
            follow_ups += filter(None, [self.dispatch(effects.pop(0))])
            await trio.lowlevel.cancel_shielded_checkpoint()  # the publisher adds its rows to the group
        elif len(effects) == 1 and type(only := effects[0]) is do.Resolve and not only.is_urgent:
            await ticket.linger()
        error = await ticket.failure()
        if self._after_commit is effects:
            self._after_commit = None
        return error

    async def _report_store_failure(
        self, records: list[do.StoreAction], effects: list[do.Action], error: StoreError, follow_ups: list[Event]
    ) -> None:
        log.error("store write failed", reason=str(error), actions=len(records) + len(effects))
        COUNTERS.count("store-failed")
        calls: list[int] = []
        for action in effects:
            if kept := without_commit(action):
                self.dispatch(kept)
            elif isinstance(action, do.Resolve | do.Fail):
                calls.append(action.call)
        failed = StoreFailed(str(error), tuple(reversed(records)), tuple(calls))
        await self.handle(failed, *follow_ups, *filter(None, (_skipped(action, str(error)) for action in effects)))

    def _wake_sweeper(self) -> None:
        deadline = self.gateway.next_deadline()
        if deadline is not None and (self._sleeping_until is None or deadline < self._sleeping_until):
            self._deadline_changed.set()
            self._deadline_changed = trio.Event()
            self._sleeping_until = deadline

    def readiness_events(self, gids: Iterable[Gid]) -> list[Event]:
        """Return an `AgentFoundReady` event for each of these agents that is ready right now.

        Handle the events immediately, in the same batch as the messages for those agents.
        """
        workers = ((gid, self.workers.get(gid)) for gid in dict.fromkeys(gids))
        return [AgentFoundReady(gid) for gid, worker in workers if worker is not None and worker.check_ready_nowait()]

    def dispatch(self, action: do.Action) -> Event | None:
        """Dispatch a side effect without blocking, and return the follow-up event for the core, if any."""
        return self._dispatchers[type(action)](action)

    def _to_fleet(self, action: BrokerAction) -> Event | None:
        return to_broker(action, self.session, self.gateway.link)

    def _publish(self, action: do.Publish) -> Event | None:
        if not action.bridge_to:
            return publish(action, self.session, self.gateway.link)
        assert self._bridge is not None
        try:
            self._bridge.send_nowait(action)
        except trio.WouldBlock:
            return Spooled(action.id, "bridge-unavailable", "too many messages are being written at once")
        return None

    def _settle(self, action: do.Ack | do.Reject) -> None:
        if self._bridge is not None and action.tag.epoch == BRIDGE_EPOCH:
            self._bridge.send_nowait(action)
        elif self.session is not None:
            settle(action, self.session)

    def _to_coordinator(self, action: do.AtCoordinator) -> Event | None:
        follow_up = to_broker(action.action, self.coordinator, self.gateway.coordination.link)
        return follow_up and FromCoordinator(follow_up)

    def _to_files(self, action: do.FileAction) -> None:
        self.files.send_nowait(action)

    def _resolve(self, action: do.Resolve) -> None:
        self.calls.resolve(action.call, action.result)

    def _fail(self, action: do.Fail) -> None:
        self.calls.resolve(action.call, action)

    def _read(self, action: StoreRequest) -> Event | None:
        try:
            self._reads.send_nowait(action)
        except trio.WouldBlock:
            return _skipped(action, "too many store reads are pending")
        return None

    def _end_sessions(self, action: do.EndSession) -> None:
        for session in (self.session, self.coordinator):
            if session:
                session.end(action.reason)

    def _to_worker(self, action: DeliveryAction) -> Event | None:
        """Queue work for the agent's delivery task, which may not exist yet: it starts after the rows are loaded."""
        gid = action.gid if isinstance(action, do.Nudge) else action.row.gid
        if worker := self.workers.get(gid):
            worker.send_nowait(action)
            return None
        return not_delivered(action, _NO_TASK)

    def _check_drift(self, action: do.CheckDrift) -> Event | None:
        """Queue a drift check. If that is not possible, the messages get a note that says so."""
        try:
            if self._drift_checks is not None:
                self._drift_checks.send_nowait(action)
                return None
        except trio.WouldBlock:
            pass
        return _skipped(action, "drift checks are unavailable")

    def _steer(self, action: do.Steer) -> None:
        assert self._steering is not None
        self._steering.send_nowait(action)

    def _notify(self, action: do.Notify) -> None:
        """Queue an operator notification, or drop and count it if the queue is full."""
        try:
            if self._notifications is not None:
                self._notifications.send_nowait(action)
        except trio.WouldBlock:
            COUNTERS.count("notify-dropped", action.what)

    def _launch(self, action: do.Launch | do.EndAgent) -> Event | None:
        spawn_id = action.row.spawn_id
        if self._launches is None:
            if isinstance(action, do.EndAgent):
                return AgentEnded(spawn_id)
            return SpawnFailed(spawn_id, "runtime", "this host does not spawn agents")
        try:
            self._launches.send_nowait(action)
        except trio.WouldBlock:
            if isinstance(action, do.EndAgent):
                raise
            return SpawnFailed(spawn_id, "busy", "too many agents are already starting on this host")
        return None


def _is_receipt(action: do.Action) -> bool:
    inner = action.action if type(action) is do.AtCoordinator else action
    return type(inner) is do.Publish and inner.envelope.kind in RECEIPT_KINDS


def not_delivered(action: DeliveryAction, reason: str) -> Event:
    """Return the event that tells the core that nothing was written to the agent for `action`."""
    if isinstance(action, do.Nudge):
        return Nudged(action.gid, "nothing-written")
    row = action.row
    if isinstance(action, do.Inject):
        return Injected(row.gid, row.msg_id, "nothing-written", "", reason)
    return AgentNotReady(row.gid, row.msg_id, reason, "idle")


def _skipped(action: do.Action, reason: str) -> Event | None:
    """Return the event that tells the core that `action` was skipped, or None if the core needs no such event."""
    match action:
        case do.Nudge() | do.Reserve():
            return not_delivered(action, reason)
        case do.Publish() if action.bridge_to:
            return Spooled(action.id, "store", reason)
        case do.Publish() | do.Republish():
            return PublishNotWritten(action.id, "store", reason)
        case do.AtCoordinator(do.Publish(id=publish_id) | do.Republish(id=publish_id)):
            return FromCoordinator(PublishNotWritten(publish_id, "store", reason))
        case do.Load(ask):
            return LoadFailed(ask, reason)
        case do.Steer(job):
            return Steered(job, SteeredBody(reason="store", detail=reason))
        case do.LoadTrace(ask):
            return TraceRead(ask)
        case do.CheckDrift(gid, rows):
            note = unchecked("the daemon could not start the check")
            return DriftChecked(gid, tuple((row.key, note if row.has_causal else None) for row in rows))
    return None


def _log_alarms(records: Sequence[do.Action]) -> None:
    """Log journal entries that are marked as alarms. Refusals are logged where they occur, with more detail."""
    for entry in records:
        if type(entry) is do.AppendJournal and entry.alarm and entry.what != "refused":
            with log_context(trace_id=entry.trace_id or "", msg_id=entry.msg_id or ""):
                log.error(entry.what, reason=entry.reason, detail=entry.detail, peer=entry.peer)


def _log_states(records: Sequence[do.Action]) -> None:
    """Log each state that a message reaches. Omit `detail`, which may quote an agent's output."""
    for record in records:
        if isinstance(record, do.StoreMessage | do.RecordInbox | do.RecordSent):
            row, before = record.row, None if isinstance(record, do.StoreMessage) else record.before
            if before is None or (before.state, before.reason) != (row.state, row.reason):
                event = "outbound message" if isinstance(record, do.RecordSent) else "inbound message"
                with log_context(trace_id=row.trace_id, msg_id=row.msg_id):
                    log.debug(event, state=row.state.value, reason=row.reason, kind=str(row.kind), recipient=row.gid)


def _failpoints(records: Sequence[do.Action]) -> None:
    """Trigger the fail points at which `tests/faults` kills the daemon after a commit."""
    for action in records:
        if isinstance(action, do.StoreMessage):
            failpoint("R2-committed", msg_id=action.row.msg_id)
        elif isinstance(action, do.RecordInbox) and action.reply:
            failpoint("T3-answer-recorded", msg_id=action.row.msg_id)
        elif isinstance(action, do.RecordSpawn) and action.before is None:
            failpoint("P1-recorded")
        elif isinstance(action, do.RecordInbox) and action.row.state is InboxState.READY and not action.row.notified:
            failpoint("P5-announced")
        elif isinstance(action, do.RecordInbox) and action.row.state is InboxState.INJECTED and not action.row.notified:
            failpoint("R7-recorded", msg_id=action.row.msg_id)
        elif isinstance(action, do.RecordInbox) and action.before and action.before.state is not action.row.state:
            if action.row.state is InboxState.OFFERED:
                failpoint("W1-offered")
            elif action.row.state is InboxState.DRAINED:
                failpoint("W2-result-stored")
