"""The one interpreter of actions: takes a list, calls the ports in order, reports failures as events.

Rules:
1. Store actions of a list are submitted at once, synchronously: the order of lists is the order on disk. A list whose
   records may all wait for company is not held up by them.
2. Hand-overs come after the commit, never block, and never raise for a link that is gone.
3. A list that began runs to its end, whoever is cancelled meanwhile: the wait for the disk is shielded and bounded.
4. What the store cannot record goes back to the core as `StoreFailed`, and nothing after it is done.
5. A disk that neither takes nor refuses a list for 30 s ends the daemon: what it will do with that list nobody knows.
6. A delivery that makes the core fail is an `internal-error`: logged, told, rejected; the daemon goes on.

Where the hand-overs of a list go: to the broker session, to tasks, to calls that wait.

A hand-over never blocks, and never raises for a link that is gone; what could not be done comes back as an event.
Sessions and tasks register here when they begin.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Protocol, TypeVar

import msgspec
import trio

from fleettrio.broker.port import CONTENT_TYPE, BrokerSession, RawPublish
from fleettrio.clock import Clock, StallDetector
from fleettrio.core.control.rpc import RpcAnswer
from fleettrio.core.fleet.link import BrokerLink
from fleettrio.core.gateway import Gateway
from fleettrio.core.model import actions as do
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
    PublishWritten,
    RefusedArrival,
    SpawnFailed,
    StoreFailed,
    TraceRead,
)
from fleettrio.core.model.requests import CallEnded, RpcRequested
from fleettrio.core.model.rows import InboxState
from fleettrio.core.notify.nudges import Nudged
from fleettrio.errors import ProtocolMisuse, StoreError
from fleettrio.ids import Gid, HostId, MsgId, Now, Seconds, TraceId, WallMs
from fleettrio.observe import COUNTERS, FAILS, failpoint, get_logger
from fleettrio.runtime.calls import PendingCalls
from fleettrio.store.crash_guard import Hand
from fleettrio.store.store import Store
from fleettrio.transports.agent_state import AgentStateTracker
from fleettrio.transports.nonces import Echoes, Nonces
from fleettrio.transports.tools import ToolRegistry
from fleettrio.wire.fleet import Fleet
from fleettrio.wire.gids import MsgIds
from fleettrio.wire.signing import Refusal

__all__ = (
    "COMMIT_LIMIT_S",
    "INTERNAL_ERROR",
    "DeliveryWorker",
    "Executor",
    "InboxRequest",
    "LaneWork",
    "Ports",
    "SessionPorts",
    "Sink",
    "StoreRequest",
    "not_done",
)

T_contra = TypeVar("T_contra", contravariant=True)

InboxRequest = do.OpenInbox | do.PauseInbox | do.CloseInbox
LaneWork = do.Reserve | do.Inject | do.Nudge
"""What the delivery task of an agent does."""
StoreRequest = do.Load | do.LoadTrace | do.ProbeStore
_ToBroker = do.Publish | do.Republish | do.Ack | do.Reject | InboxRequest
_NO_TASK = "its delivery is only just starting"

COMMIT_LIMIT_S = 30.0
INTERNAL_ERROR = "internal-error"

log = get_logger("perform")


class Sink(Protocol[T_contra]):
    """Where work is handed to, as a memory channel takes it: at once or not at all (`trio.WouldBlock`)."""

    def send_nowait(self, value: T_contra) -> None: ...


class DeliveryWorker(Sink[LaneWork], Protocol):
    """Where the delivery task of one agent takes its work."""

    def glance(self) -> bool:
        """Whether it would deliver at this very moment, as far as that is seen without waiting. What is injected next
        is so by this look."""


class SessionPorts(msgspec.Struct, frozen=True):
    """What the current broker session takes from the executor."""

    broker: BrokerSession
    publishes: Sink[do.Publish]
    inboxes: Sink[InboxRequest]
    end: Callable[[str], None]
    reports_in_vain: bool = False
    """This host is granted `report`, and its login may not read the dead letters."""


class Ports:
    def __init__(self, gateway: Gateway, watches: Sink[do.WatchEntity], reads: Sink[StoreRequest]) -> None:
        self.gateway = gateway
        self.calls = PendingCalls()
        self.session: SessionPorts | None = None
        self.coordinator: SessionPorts | None = None
        """The session at the coordinator's broker."""
        self.lanes: dict[Gid, DeliveryWorker] = {}
        """Where each agent's delivery task takes its work; a task registers itself."""
        self.looks: trio.MemorySendChannel[do.CheckDrift] | None = None
        """Where the task that looks at work trees takes its work; it registers itself."""
        self.launches: Sink[do.Launch | do.EndAgent] | None = None
        """Where agents are started and ended; whoever does that registers here."""
        self.notices: Sink[do.Notify] | None = None
        """Where the person is told; the task that does it registers itself."""
        self._reads = reads
        to_broker = (do.Publish, do.Republish, do.Ack, do.Reject, do.OpenInbox, do.PauseInbox, do.CloseInbox)
        self._hands: dict[type[do.Action], Callable[[Any], Event | None]] = {
            **dict.fromkeys(to_broker, self._fleets),
            do.AtCoordinator: self._coordinators,
            **dict.fromkeys((do.Reserve, do.Inject, do.Nudge), self._to_lane),
            do.Resolve: self._resolve,
            do.Fail: self._fail,
            do.WatchEntity: watches.send_nowait,
            **dict.fromkeys((do.Launch, do.EndAgent), self._launch),
            **dict.fromkeys((do.Load, do.LoadTrace, do.ProbeStore), self._read),
            do.Notify: self._notify,
            do.CheckDrift: self._look,
            do.EndSession: self._end_sessions,
        }
        """What takes each action; asked for by its type, for a match looks at one class after the other."""

    def glances(self, gids: Iterable[Gid]) -> list[Event]:
        """What a glance at these agents shows. To be told at once, with what came for them."""
        lanes = ((gid, self.lanes.get(gid)) for gid in dict.fromkeys(gids))
        return [AgentFoundReady(gid) for gid, lane in lanes if lane is not None and lane.glance()]

    def hand_over(self, action: do.Action) -> Event | None:
        """Do it without blocking; returns the event that says it could not be done, if there is one."""
        return self._hands[type(action)](action)

    def _fleets(self, action: _ToBroker) -> Event | None:
        return _to_broker(action, self.session, self.gateway.link)

    def _coordinators(self, action: do.AtCoordinator) -> Event | None:
        undone = _to_broker(action.action, self.coordinator, self.gateway.coordination.link)
        return undone and FromCoordinator(undone)

    def _resolve(self, action: do.Resolve) -> None:
        self.calls.resolve(action.call, action.result)

    def _fail(self, action: do.Fail) -> None:
        self.calls.resolve(action.call, action)

    def _read(self, action: StoreRequest) -> Event | None:
        try:
            self._reads.send_nowait(action)
        except trio.WouldBlock:
            return not_done(action, "too many reads wait for the store")
        return None

    def _end_sessions(self, action: do.EndSession) -> None:
        for session in (self.session, self.coordinator):
            if session:
                session.end(action.reason)

    def _to_lane(self, action: LaneWork) -> Event | None:
        """To the agent's delivery task. Without one (it starts after the rows are loaded) nothing was written."""
        gid = action.gid if isinstance(action, do.Nudge) else action.row.gid
        if lane := self.lanes.get(gid):
            lane.send_nowait(action)
            return None
        if isinstance(action, do.Nudge):
            return Nudged(gid, "nothing-written")
        row = action.row
        if isinstance(action, do.Inject):
            return Injected(row.gid, row.msg_id, "nothing-written", "", _NO_TASK)
        return AgentNotReady(row.gid, row.msg_id, _NO_TASK, "idle", gone=False)

    def _look(self, action: do.CheckDrift) -> Event | None:
        """To the task that looks at work trees. Where nobody can look, the messages go without a note."""
        try:
            if self.looks is not None:
                self.looks.send_nowait(action)
                return None
        except trio.WouldBlock:
            pass
        return not_done(action, "nobody can look")

    def _notify(self, action: do.Notify) -> None:
        """To the task that tells the person. What it cannot take is lost, and counted."""
        try:
            if self.notices is not None:
                self.notices.send_nowait(action)
        except trio.WouldBlock:
            COUNTERS.count("notify-dropped", action.what)

    def _launch(self, action: do.Launch | do.EndAgent) -> Event | None:
        spawn_id = action.row.spawn_id
        if self.launches is None:
            is_end = isinstance(action, do.EndAgent)
            return AgentEnded(spawn_id) if is_end else SpawnFailed(spawn_id, "runtime", "nothing is started here")
        try:
            self.launches.send_nowait(action)
        except trio.WouldBlock:
            if isinstance(action, do.EndAgent):
                raise
            return SpawnFailed(spawn_id, "busy", "too many agents are being started here")
        return None


def _to_broker(action: _ToBroker, session: SessionPorts | None, link: BrokerLink) -> Event | None:
    """To `session`, whose publishes `link` knows."""
    if isinstance(action, do.Publish):
        return _publish(action, session, link)
    if isinstance(action, do.Republish):
        return _relay(action, session)
    if session is None:
        return None
    if isinstance(action, do.Ack):
        session.broker.ack(action.tag)
    elif isinstance(action, do.Reject):
        session.broker.reject(action.tag)
    else:
        session.inboxes.send_nowait(action)
    return None


def _publish(action: do.Publish, session: SessionPorts | None, link: BrokerLink) -> Event | None:
    if session is None:
        return PublishNotWritten(action.id, "broker-unreachable", "the session ended")
    if link.purpose(action.id) is None:
        return None  # its session ended while the list was recorded, and it was told so: it never goes out
    try:
        session.publishes.send_nowait(action)
    except trio.WouldBlock:
        return PublishNotWritten(action.id, "busy", "too many messages wait for the broker")
    except trio.BrokenResourceError:
        return PublishNotWritten(action.id, "broker-unreachable", "the session ended")
    return None


def _relay(action: do.Republish, session: SessionPorts | None) -> Event | None:
    """Bytes that are signed already: nothing to record, nothing to wait for."""
    if session is None:
        return PublishNotWritten(action.id, "broker-unreachable", "the session ended")
    raw = RawPublish(
        id=action.id,
        exchange=action.exchange,
        routing_key=action.routing_key,
        mandatory=True,
        persistent=action.persistent,
        expiration_ms=action.expiration_ms,
        content_type=CONTENT_TYPE,
        headers=action.headers,
        body=action.body,
    )
    session.broker.publish([raw])
    return PublishWritten((action.id,))


def not_done(action: do.Action, why: str) -> Event | None:
    """What the core is told of a hand-over that was not done because its list could not be recorded."""
    match action:
        case do.Nudge(gid):
            return Nudged(gid, "nothing-written")
        case do.Publish() | do.Republish():
            return PublishNotWritten(action.id, "store", why)
        case do.AtCoordinator(do.Publish(id=publish_id) | do.Republish(id=publish_id)):
            return FromCoordinator(PublishNotWritten(publish_id, "store", why))
        case do.Load(ask):
            return LoadFailed(ask, why)
        case do.LoadTrace(ask):
            return TraceRead(ask)
        case do.Reserve(row):
            return AgentNotReady(row.gid, row.msg_id, why, "idle")
        case do.CheckDrift(gid, rows):
            return DriftChecked(gid, tuple((row.key, None) for row in rows))
    return None


class Executor(Ports):
    """Feeds the gateway and performs what it decides. One for the life of the daemon."""

    def __init__(
        self,
        gateway: Gateway,
        store: Store,
        clock: Clock,
        watches: Sink[do.WatchEntity],
        reads: Sink[StoreRequest],
    ) -> None:
        super().__init__(gateway, watches, reads)
        self.store = store
        self.clock = clock
        self.nonces = Nonces()
        self.echoes = Echoes()
        self.agent_states = AgentStateTracker()
        self.tools = ToolRegistry()
        self.link_changed_at = WallMs(0)
        """When the link to the broker last changed its state, for showing."""
        self.pulse: StallDetector | None = None
        """Knows whether this process has just stood still; the daemon sets it."""
        self._msg_ids = MsgIds()
        self._entropy = _Entropy()
        self._deadline_changed = trio.Event()
        self._handled = trio.Event()
        self.sleeping_until: Seconds | None = None

    @property
    def link(self) -> BrokerLink:
        """The state of the link to the fleet's broker."""
        return self.gateway.link

    @property
    def fleet(self) -> Fleet:
        """Whom the fleet's gateway trusts, as its fleet file says."""
        return self.gateway.fleet

    def kept_as(self, gid: Gid) -> Gid:
        """By which gid the rows of what was sent to `gid` are kept here."""
        return gid

    @property
    def hands(self) -> Sequence[Hand]:
        """Where the consumers of messages and of control note what they have in hand."""
        return self.store.in_hand.hands[:2]

    def acts_on(self, kind: str) -> bool:
        """True for control kinds that are recorded, and known again."""
        return self.gateway.is_control_request(kind)

    @property
    def may_take(self) -> bool:
        """False when a delivery in hand may be another gateway's by now: since a standstill, until the next session."""
        return self.pulse is None or not self.pulse.is_in_doubt

    def new_msg_id(self) -> MsgId:
        """An id for a message of this moment, behind all that were made before."""
        return self.new_msg_ids(1, self.clock.now().wall)[0]

    def new_msg_ids(self, count: int, wall: WallMs) -> tuple[MsgId, ...]:
        """So many of them; `wall` is the wall clock now."""
        return tuple([self._msg_ids.new(wall, self._entropy.take(10)) for _ in range(count)])

    def new_trace_id(self) -> TraceId:
        """An id for a trace that begins here."""
        return TraceId(self._entropy.take(16).hex())

    async def start(self) -> None:
        """Settle what the last process left behind."""
        now = self.clock.now()
        await self._perform(self.gateway.start(now), now)

    async def handle(self, *events: Event) -> None:
        """Decide about `events` in order and perform what was decided, as one list.

        Cancelled, the list is performed all the same; only the caller does not see its end.
        """
        now = self.clock.now()
        listed: list[do.Action] = []
        before = self.gateway.link.state
        for event in events:
            listed += self._decide(event, now)
        listed = self.gateway.settle(listed, now)
        if self.gateway.link.state is not before:
            self.link_changed_at = now.wall
        await self._perform(listed, now)

    def _decide(self, event: Event, now: Now) -> list[do.Action]:
        try:
            return self.gateway.decide(event, now)
        except _UNFORESEEN as error:
            arrived = event.event if isinstance(event, FromCoordinator) else event
            if not isinstance(arrived, Arrived):
                raise
            envelope = arrived.message.envelope
            log.exception("internal error", msg_id=envelope.msg_id, trace_id=envelope.trace_id, kind=envelope.kind)
            COUNTERS.count("refused", INTERNAL_ERROR)
            what, leaf = type(error).__name__, arrived.message.leaf
            refusal = Refusal(INTERNAL_ERROR, what, envelope, leaf, True, envelope.host, envelope.trace_id)
            refused = RefusedArrival(arrived.tag, arrived.owner, refusal)
            return self.gateway.decide(refused if arrived is event else FromCoordinator(refused), now)

    async def expire(self) -> None:
        now = self.clock.now()
        await self._perform(self.gateway.expire(now), now)

    async def call_gateway(self, host: HostId, name: str, args: Mapping[str, Any], limit_s: float = 30.0) -> Any:
        """Have the gateway of `host` (this one, too) do something by name; returns its result, a plain value.

        Raises `CallFailed`: it said no, or did not answer within `limit_s`. Cancelled, it is told that nobody waits.
        """
        call = self.calls.new()
        msg_id, trace_id = self.new_msg_id(), self.new_trace_id()
        request = RpcRequested(
            call=call, host=host, name=name, args=args, msg_id=msg_id, trace_id=trace_id, limit_s=limit_s
        )
        try:
            await self.handle(request)
            answer = await self.calls.result(call)
        except trio.Cancelled:
            with trio.CancelScope(shield=True, deadline=trio.current_time() + COMMIT_LIMIT_S):
                await self.handle(CallEnded(call, "", gone=False))
            raise
        assert isinstance(answer, RpcAnswer)
        return answer.value

    async def confirms_settled(self, link: BrokerLink | None = None) -> None:
        """Return when no publish (by `link`) waits for its verdict. Cancellation changes nothing."""
        while (link or self.link).open_count:
            await self._handled.wait()

    async def deadline_changed(self) -> None:
        """Return when something earlier than `sleeping_until` is waited for. Cancellation changes nothing."""
        await self._deadline_changed.wait()

    async def _perform(self, listed: Sequence[do.Action], now: Now) -> None:
        records, hand_overs = do.split_actions(listed)
        self._wake_sweeper()
        if records:
            can_wait = do.may_wait(records)
            try:
                with trio.CancelScope(shield=True, deadline=trio.current_time() + COMMIT_LIMIT_S) as limit:
                    ticket = self.store.submit(records, now.wall, may_wait=can_wait)
                    if not can_wait:
                        await ticket.done()
            except StoreError as error:
                with trio.CancelScope(shield=True):
                    await self._not_recorded(listed, error)
                return
            if limit.cancelled_caught:
                raise StoreError(f"the disk did not answer for {COMMIT_LIMIT_S:.0f} s", hint="look at dmesg")
            if FAILS:
                _failpoints(records)
            _alarms(records)
        follow_ups = [event for action in hand_overs if (event := self.hand_over(action))]
        self._handled.set()
        self._handled = trio.Event()
        if follow_ups:
            await self.handle(*follow_ups)

    async def _not_recorded(self, listed: Sequence[do.Action], error: StoreError) -> None:
        log.error("not recorded", reason=str(error), actions=len(listed))
        COUNTERS.count("store-failed")
        records, _ = do.split_actions(listed)
        calls = tuple(action.call for action in listed if isinstance(action, do.Resolve | do.Fail))
        failed = StoreFailed(str(error), tuple(reversed(records)), calls)
        await self.handle(failed, *(event for action in listed if (event := not_done(action, str(error)))))

    def _wake_sweeper(self) -> None:
        deadline = self.gateway.next_deadline()
        if deadline is not None and (self.sleeping_until is None or deadline < self.sleeping_until):
            self._deadline_changed.set()
            self._deadline_changed = trio.Event()
            self.sleeping_until = deadline


class _Entropy:
    """Random bytes of the system, asked for in advance: it takes as long to give a few as to give many."""

    _AT_ONCE = 4_096

    def __init__(self) -> None:
        self._bytes, self._at = b"", 0

    def take(self, size: int) -> bytes:
        """`size` bytes (at most `_AT_ONCE`) that nobody had before."""
        if self._at + size > len(self._bytes):
            self._bytes, self._at = os.urandom(self._AT_ONCE), 0
        begin, self._at = self._at, self._at + size
        return self._bytes[begin : self._at]


_UNFORESEEN = (ArithmeticError, AssertionError, AttributeError, LookupError, TypeError, ValueError, ProtocolMisuse)


def _alarms(records: Sequence[do.Action]) -> None:
    """What a person must see is in the log, too. Refusals are logged where they are met, with more about them."""
    for note in records:
        if type(note) is do.AppendJournal and note.alarm and note.what != "refused":
            log.error(note.what, reason=note.reason, detail=note.detail, peer=note.peer)


def _failpoints(records: Sequence[do.Action]) -> None:
    """The windows after a commit in which `tests/faults` makes the daemon die."""
    for action in records:
        if isinstance(action, do.StoreMessage):
            failpoint("R2-committed")
        elif isinstance(action, do.RecordSpawn) and action.before is None:
            failpoint("P1-recorded")
        elif isinstance(action, do.RecordInbox) and action.row.state is InboxState.READY and not action.row.notified:
            failpoint("P5-announced")
        elif isinstance(action, do.RecordInbox) and action.row.state is InboxState.INJECTED and not action.row.notified:
            failpoint("R7-recorded")
