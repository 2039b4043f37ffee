"""The delivery task of one agent: check its state, inject messages and report the results.

The core decides what is delivered and when. It can also request a nudge: one line, typed into the pane of a pull
client, that announces queued messages.

An `Inject` runs to completion under a shield with a timeout, because its row is already `injecting` and only this task
can report the outcome. If the write raises, the row is closed as `unconfirmed`. When the task ends, it reports all
queued requests as not delivered.
"""

import secrets

import msgspec
import trio

from fleettrio._util.observe import failpoint, get_logger
from fleettrio.core.model.actions import Nudge, Reserve
from fleettrio.core.model.drift import Drift
from fleettrio.core.model.events import AgentNotReady, AgentReserved, AgentSeen, HookDeliveryObserved, Injected
from fleettrio.core.model.rows import AUTO, Entity, InboxRow, Waits
from fleettrio.core.notify.nudges import Nudged
from fleettrio.daemon.agents.drift import announce_worktree, drift_of
from fleettrio.daemon.agents.framing import framed_write, interface_of
from fleettrio.daemon.agents.renewal import renew
from fleettrio.daemon.runtime.executor import DeliveryAction, Executor, not_delivered
from fleettrio.daemon.runtime.isolation import isolated
from fleettrio.daemon.turns.reports import TurnReports
from fleettrio.errors import StoreError, first_of
from fleettrio.ids import Gid, short_id
from fleettrio.transports.abilities import Diagnosable, Pasting, Polled, SessionOwner, Streaming, unwrap
from fleettrio.transports.base import (
    AgentState,
    Delivery,
    DeliveryOutcome,
    ManagedTransport,
    NotReady,
    Reserved,
    Text,
    Transport,
)
from fleettrio.transports.text.digest import briefing, summarise_queued
from fleettrio.transports.text.sanitise import one_line
from fleettrio.transports.tools import SHELL, Interface

NUDGE_WRITE_LIMIT_S = 60.0
LINE_LIMIT = 400

WRITE_LIMIT_S = 60.0
BUSY_POLL_S = 0.5
"""The polling interval while the agent is working or blocked."""
FIRST_POLL_S = 0.025
"""The first interval after a delivery to a managed program, whose reply waits for a poll. It grows to `BUSY_POLL_S`."""
IDLE_POLL_S = 60.0
"""The polling interval while the agent is idle, which only serves to notice that it has exited."""
AWAY_POLL_S = 1.0
"""The initial polling interval for an agent that is away. It grows with the time away, up to `IDLE_POLL_S`."""
_ENDED = "the agent's delivery task ended"

log = get_logger("deliver")


async def run_deliver(
    entity: Entity,
    transport: Transport,
    executor: Executor,
    *,
    task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Deliver to `entity` until cancelled. A write in progress is finished and reported first."""
    worker = _Worker(entity.gid, transport, executor)
    executor.register_worker(entity.gid, worker)
    task_status.started()
    try:
        await _deliver(entity, worker, transport, executor)
    finally:
        executor.unregister_worker(entity.gid, worker)
        with trio.CancelScope(shield=True, deadline=trio.current_time() + 5):
            await _fail_queued(worker.work, executor)
            await transport.close()


def acp_transport(gid: Gid, executor: Executor) -> SessionOwner | None:
    """Return the agent's transport if it is an ACP agent that has not been detached."""
    worker = executor.workers.get(gid)
    return worker.session if isinstance(worker, _Worker) else None


def program_problem(gid: Gid, executor: Executor) -> str:
    """Return why the program that the daemon runs for the agent has failed or is held, or an empty string."""
    worker = executor.workers.get(gid)
    return worker.diagnosable.problem if isinstance(worker, _Worker) and worker.diagnosable else ""


class _Worker:
    """The `DeliveryWorker` of one agent: its work queue and its latest reservation."""

    def __init__(self, gid: Gid, transport: Transport, executor: Executor) -> None:
        self._gid = gid
        self.transport = transport
        self.managed = transport if isinstance(transport, ManagedTransport) else None  # these checks are slow
        self.session = transport if isinstance(transport, SessionOwner) else None
        self.diagnosable = transport if isinstance(transport, Diagnosable) else None
        self.turns = TurnReports(gid, transport, executor)
        self._executor = executor
        self._states = executor.agent_states
        self._send, self.work = trio.open_memory_channel[DeliveryAction](4)
        self._is_idle = False
        self.reserved: Reserved | None = None
        """The reservation that the next `Inject` uses."""

    def send_nowait(self, value: DeliveryAction) -> None:
        self._is_idle = False
        self._send.send_nowait(value)

    async def next(self, within_s: float) -> DeliveryAction | None:
        """Return the next request, or None after `within_s` seconds. Safe to cancel."""
        self._is_idle = not self.work.statistics().current_buffer_used
        try:
            with trio.move_on_after(within_s):
                return await self.work.receive()
        finally:
            self._is_idle = False
        return None

    async def reserve(self, row: InboxRow) -> None:
        """Run the full readiness check for `row`, and keep the result for the next `Inject`."""
        self.reserved = await reserve(row, self.transport, self._executor, self.turns)

    def check_ready_nowait(self) -> bool:
        """Reserve the agent if this worker is idle and the transport can confirm readiness without blocking."""
        if not self._is_idle or not self.managed:
            return False
        if self._executor.gateway.open_task_count(self._gid):  # store their answers before a row becomes `injecting`
            return False
        if self._states.has_session_file(self._gid) or self._states.not_ready(self._gid, "idle"):
            return False
        if found := self.managed.glance():
            self.reserved = found
        return found is not None


async def _deliver(
    entity: Entity,
    worker: _Worker,
    transport: Transport,
    executor: Executor,
) -> None:
    await _finish_paste(entity.gid, transport, executor)
    await _report_state(entity.gid, worker, executor)
    await announce_worktree(entity.gid, executor)
    busy_s = BUSY_POLL_S
    polled = transport if isinstance(transport, Polled) else None
    while True:
        current = executor.gateway.roster.entities.get(entity.gid, entity)
        idle_s = polled.poll_interval_s if polled else IDLE_POLL_S
        request = await worker.next(_poll_interval_s(current, executor, busy_s, idle_s))
        if request is None:
            busy_s = min(1.25 * busy_s, BUSY_POLL_S)
            await _report_state(entity.gid, worker, executor)
        elif isinstance(request, Nudge):
            await nudge(request, transport, executor)
        elif isinstance(request, Reserve):
            await worker.reserve(request.row)
        elif worker.reserved is None:  # the reservation was made by an earlier task for this agent
            await executor.handle(not_delivered(request, _ENDED))
        else:
            if worker.managed:  # Report finished turns first, so that their output does not answer this message.
                with trio.CancelScope(shield=True, deadline=trio.current_time() + WRITE_LIMIT_S):
                    await worker.turns.report()
                busy_s = FIRST_POLL_S
            if await write(request.row, worker.reserved, transport, executor) is DeliveryOutcome.UNCONFIRMED:
                await _report_state(entity.gid, worker, executor)  # it may be working all the same


async def _finish_paste(gid: Gid, transport: Transport, executor: Executor) -> None:
    """Complete a delivery whose daemon died between the paste and Enter."""
    terminal = unwrap(transport)
    if isinstance(terminal, Pasting) and (row := executor.gateway.take_crashed_write(gid)):
        delivery = await terminal.finish_paste(short_id(row.msg_id))
        if delivery.outcome is DeliveryOutcome.SUBMITTED:
            working = _seen(gid, "working", delivery.saw_work, executor)
            await executor.handle(*working, HookDeliveryObserved(gid, (row.msg_id,)))


async def _report_state(gid: Gid, worker: _Worker, executor: Executor) -> None:
    """Report the agent's state. If it changed, also check whether the agent's worktree has moved."""
    states = executor.agent_states
    seen = await worker.transport.state()
    await states.refresh_file(gid)
    state = states.resolve(gid, seen, executor.clock.now().wall)
    await worker.turns.report(is_poll=True)
    status = _status(state)
    known = executor.gateway.roster.entities.get(gid)
    await executor.handle(
        *_seen(gid, status, state is not AgentState.UNKNOWN, executor, program_problem(gid, executor))
    )
    if known is not None and known.status != status:
        await announce_worktree(gid, executor)


def _poll_interval_s(entity: Entity, executor: Executor, busy_s: float, idle_s: float) -> float:
    """Return how long to wait for work before checking the agent's state again."""
    if entity.status in ("working", "blocked") or executor.gateway.is_turn_ending(entity.gid):
        return min(busy_s, idle_s)
    if entity.transport == "stream" and entity.waits is Waits.WORK:  # only its output shows when it continues
        return min(BUSY_POLL_S, idle_s)
    if entity.status == "away":
        away_s = (executor.clock.now().wall - entity.since) / 1000
        return min(max(away_s, AWAY_POLL_S), IDLE_POLL_S if idle_s >= AWAY_POLL_S else idle_s)
    return idle_s


async def _fail_queued(work: trio.MemoryReceiveChannel[DeliveryAction], executor: Executor) -> None:
    while True:
        try:
            request = work.receive_nowait()
        except trio.WouldBlock, trio.EndOfChannel:
            return
        await executor.handle(not_delivered(request, _ENDED))


async def reserve(
    row: InboxRow, transport: Transport, executor: Executor, turns: TurnReports | None = None
) -> Reserved | None:
    """Check whether the agent can accept the message, report that to the core, and return the reservation if so."""
    found: Reserved | NotReady | None = None
    drift: Drift | None = None
    is_checked = False
    try:
        found = await _check_ready(row, transport, executor, turns)
        entity = executor.gateway.roster.entities.get(row.gid)
        if row.fresh or (entity and entity.fresh):
            found = await renew(row, found, transport, executor) or found
        drift = await drift_of(row, executor) if isinstance(found, Reserved) else None
        is_checked = True
    finally:
        # Not `except trio.Cancelled`: a transport that runs subprocesses raises it inside an exception group.
        if not is_checked:
            with trio.CancelScope(shield=True, deadline=trio.current_time() + 5):
                await executor.handle(not_delivered(Reserve(row), _ENDED))
    if isinstance(found, NotReady):
        unrecognised = row.gid in executor.agent_states.screen_problems
        await executor.handle(
            AgentNotReady(row.gid, row.msg_id, found.why, _status(found.state), found.gone, unrecognised)
        )
        return None
    failpoint("R3-before-injecting", msg_id=row.msg_id)
    is_busy = found.state is AgentState.WORKING or executor.agent_states.not_ready(row.gid, "idle") is not None
    await executor.handle(AgentReserved(row.gid, row.msg_id, drift, is_busy))
    return found


async def _check_ready(
    row: InboxRow, transport: Transport, executor: Executor, turns: TurnReports | None
) -> Reserved | NotReady:
    """Run all readiness checks. The state that the harness reports overrides a screen that looks ready."""
    found = await transport.reserve(row.when)
    if turns:  # if the program has exited, `away` would end its task without a result
        await turns.report()
    if isinstance(found, NotReady):
        return found
    await executor.agent_states.refresh_file(row.gid)
    return executor.agent_states.not_ready(row.gid, row.when) or found


async def write(row: InboxRow, reserved: Reserved, transport: Transport, executor: Executor) -> DeliveryOutcome:
    """Inject the message, and report the outcome even if cancelled."""
    with trio.CancelScope(shield=True, deadline=trio.current_time() + WRITE_LIMIT_S):
        try:
            with isolated("framing", row.gid) as outcome:
                text = await framed_write(row, executor)
                if row.wants_reply and isinstance(transport, Streaming):
                    text = _as_task(text, row, transport, executor)
            error = outcome.error
        except* StoreError as errors:
            error = f"the body cannot be read: {first_of(errors)}"
        if error:
            await executor.handle(
                Injected(row.gid, row.msg_id, str(DeliveryOutcome.NOTHING_WRITTEN), transport.name, error)
            )
            return DeliveryOutcome.NOTHING_WRITTEN
    failpoint("R4-injecting", msg_id=row.msg_id)
    delivery = Delivery(DeliveryOutcome.UNCONFIRMED, f"not finished within {WRITE_LIMIT_S:.0f} s")
    try:
        with trio.CancelScope(shield=True, deadline=trio.current_time() + WRITE_LIMIT_S):
            delivery = await transport.deliver(reserved, text)
            failpoint("R6-written", msg_id=row.msg_id)
    finally:
        with trio.CancelScope(shield=True, deadline=trio.current_time() + WRITE_LIMIT_S):
            await _report_delivery(row, delivery, transport, executor)
    return delivery.outcome


def _as_task(text: Text, row: InboxRow, transport: Streaming, executor: Executor) -> Text:
    """Add who awaits the reply, and the rules for answering if the model has yet to be told them."""
    if isinstance(transport, SessionOwner):
        text = msgspec.structs.replace(text, asker=row.sender)
    if not transport.take_briefing():
        return text
    rules = briefing(text.nonce, replies_automatically=executor.gateway.spawns.reply_mode(row.gid) == AUTO)
    return msgspec.structs.replace(text, framed=f"{rules}\n{text.framed}")


async def _report_delivery(row: InboxRow, delivery: Delivery, transport: Transport, executor: Executor) -> None:
    via = delivery.via or transport.name
    injected = Injected(row.gid, row.msg_id, str(delivery.outcome), via, delivery.detail)
    if delivery.outcome is DeliveryOutcome.SUBMITTED:
        await executor.handle(*_seen(row.gid, "working", delivery.saw_work, executor), injected)
    else:
        await executor.handle(injected)


async def nudge(request: Nudge, transport: Transport, executor: Executor) -> None:
    """Type a nudge if the agent is ready, and report the outcome even if cancelled."""
    delivery = Delivery(DeliveryOutcome.UNCONFIRMED)
    try:
        with trio.CancelScope(shield=True, deadline=trio.current_time() + NUDGE_WRITE_LIMIT_S):
            delivery = await _type_if_idle(nudge_text(request, interface_of(request.gid, executor)), transport)
    finally:
        with trio.CancelScope(shield=True, deadline=trio.current_time() + NUDGE_WRITE_LIMIT_S):
            if delivery.outcome is DeliveryOutcome.SUBMITTED:
                await executor.handle(*_seen(request.gid, "working", delivery.saw_work, executor))
            await executor.handle(Nudged(request.gid, str(delivery.outcome)))


async def _type_if_idle(text: Text, transport: Transport) -> Delivery:
    found = await transport.reserve("idle")
    # Leave a busy agent alone: the line would interrupt whatever it is doing.
    if not isinstance(found, Reserved) or found.state is AgentState.WORKING:
        return Delivery(DeliveryOutcome.NOTHING_WRITTEN)
    return await transport.deliver(found, text)


def nudge_text(request: Nudge, interface: Interface = SHELL) -> Text:
    """Format a nudge. The frame marker shows the agent that the user did not type it."""
    nonce = secrets.token_hex(4)
    counted = one_line(summarise_queued(request.waiting), LINE_LIMIT)
    line = f"[fleettrio {nonce}] {counted}; fetch: {interface.fetch()}"
    return Text(framed=line, notice=line, short_id=nonce, nonce=nonce)


def _seen(gid: Gid, status: str, observed: bool, executor: Executor, problem: str = "") -> list[AgentSeen]:
    """Report a status, unless the agent has since become a plain pull client: nothing would ever correct it."""
    entity = executor.gateway.roster.entities.get(gid)
    is_unwatched = entity is not None and entity.transport == "pull" and not entity.target
    return [] if is_unwatched else [AgentSeen(gid, status, observed, problem)]


def _status(state: AgentState) -> str:
    return {AgentState.GONE: "away", AgentState.UNKNOWN: "idle"}.get(state, str(state))
