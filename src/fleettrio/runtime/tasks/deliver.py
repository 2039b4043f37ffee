"""The delivery task of one agent: looks, writes, reports. What may be written and when is decided by the core.

From `Inject` on it runs to its end under a bounded shield: the row says `injecting`, and only this task can say what
came of it. If it breaks all the same, the row is closed as `unconfirmed`. Whatever it was asked and did not do is given
back when it ends.

Typing one line that says what waits, into the pane of a client that fetches its mail. The core decides when.
"""

from __future__ import annotations

import secrets

import trio

from fleettrio.core.model.actions import Inject, Nudge, Reserve
from fleettrio.core.model.drift import Drift
from fleettrio.core.model.events import AgentNotReady, AgentReserved, AgentSeen, Injected
from fleettrio.core.model.rows import Entity, InboxRow
from fleettrio.core.notify.nudges import Nudged
from fleettrio.errors import StoreError, first_of
from fleettrio.ids import Gid
from fleettrio.observe import failpoint, get_logger
from fleettrio.runtime.executor import Executor, LaneWork
from fleettrio.runtime.tasks.client_transport import ClientTransport
from fleettrio.runtime.tasks.drift import announce_place, drift_of
from fleettrio.runtime.tasks.framing import framed, interface_of
from fleettrio.runtime.tasks.isolation import isolated
from fleettrio.runtime.tasks.turn_end import turn_ended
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
from fleettrio.transports.text.digest import counted_by_sender
from fleettrio.transports.text.sanitise import one_line
from fleettrio.transports.tools import SHELL, Interface

__all__ = ("nudge", "nudge_text", "reserve", "run_deliver", "write")

NUDGE_WRITE_LIMIT_S = 60.0
LINE_LIMIT = 400

WRITE_LIMIT_S = 60.0
LOOK_AGAIN_S = 0.5
"""While it works or is blocked."""
LOOK_IDLE_S = 60.0
"""While nothing waits: only to see it leave."""
LOOK_AWAY_S = 1.0
"""At first while it is away; then as long again as it has been away, at most `LOOK_IDLE_S`."""
_ENDED = "its delivery task ended"

log = get_logger("deliver")


async def nudge(request: Nudge, transport: Transport, executor: Executor) -> None:
    """Type the line if the agent would take one now, and report what came of it, though cancelled meanwhile."""
    delivery = Delivery(DeliveryOutcome.UNCONFIRMED)
    try:
        with trio.CancelScope(shield=True, deadline=trio.current_time() + NUDGE_WRITE_LIMIT_S):
            delivery = await _typed(nudge_text(request, interface_of(request.gid, executor)), transport)
    finally:
        with trio.CancelScope(shield=True, deadline=trio.current_time() + NUDGE_WRITE_LIMIT_S):
            if delivery.outcome is DeliveryOutcome.SUBMITTED:
                await executor.handle(AgentSeen(request.gid, "working", looked=delivery.saw_work))
            await executor.handle(Nudged(request.gid, str(delivery.outcome)))


async def _typed(text: Text, transport: Transport) -> Delivery:
    found = await transport.reserve("idle")
    # An agent that nobody can see at rest is left alone: the line would be a surprise for whatever it is.
    if not isinstance(found, Reserved) or found.state is AgentState.WORKING:
        return Delivery(DeliveryOutcome.NOTHING_WRITTEN)
    return await transport.deliver(found, text)


def nudge_text(request: Nudge, interface: Interface = SHELL) -> Text:
    """The line, with the frame's bracket: no person typed it."""
    nonce = secrets.token_hex(4)
    counted = one_line(counted_by_sender(request.waiting), LINE_LIMIT)
    line = f"[fleettrio {nonce}] {counted}; fetch: {interface.fetch()}"
    return Text(framed=line, notice=line, short_id=nonce, nonce=nonce)


async def run_deliver(
    entity: Entity,
    transport: Transport,
    executor: Executor,
    *,
    task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Deliver to `entity` until cancelled. A write that began is finished and reported first."""
    lane = executor.lanes[entity.gid] = _Lane(entity.gid, transport, executor)
    task_status.started()
    try:
        await _deliver(entity, lane, transport, executor)
    finally:
        if executor.lanes.get(entity.gid) is lane:
            del executor.lanes[entity.gid]
        with trio.CancelScope(shield=True, deadline=trio.current_time() + 5):
            await _give_back(lane.work, executor)
            await transport.close()


class _Lane:
    """See `ports.Lane`."""

    def __init__(self, gid: Gid, transport: Transport, executor: Executor) -> None:
        self._gid = gid
        self._transport = transport
        self._sightings = executor.agent_states
        self._send, self.work = trio.open_memory_channel[LaneWork](4)
        self._is_at_rest = False
        self.reserved: Reserved | None = None
        """By which look what is injected next is written."""

    def send_nowait(self, value: LaneWork) -> None:
        self._is_at_rest = False
        self._send.send_nowait(value)

    async def next(self, within_s: float) -> LaneWork | None:
        """What is to be done; None when there was nothing for so long. Cancelled, nothing was taken."""
        self._is_at_rest = not self.work.statistics().current_buffer_used
        try:
            with trio.move_on_after(within_s):
                return await self.work.receive()
        finally:
            self._is_at_rest = False
        return None

    def glance(self) -> bool:
        """Only a transport that knows without waiting is asked, and only while nothing else is done for its agent."""
        if not self._is_at_rest or not isinstance(self._transport, ManagedTransport):
            return False
        if self._sightings.is_told_by_file(self._gid) or self._sightings.objection(self._gid, "idle"):
            return False
        if found := self._transport.glance():
            self.reserved = found
        return found is not None


async def _deliver(
    entity: Entity,
    lane: _Lane,
    transport: Transport,
    executor: Executor,
) -> None:
    await _see(entity.gid, transport, executor)
    await announce_place(entity.gid, executor)
    keeper = transport if isinstance(transport, ManagedTransport) else None
    while True:
        current = executor.gateway.roster.entities.get(entity.gid, entity)
        idle_s = transport.look_s if isinstance(transport, ClientTransport) else LOOK_IDLE_S
        request = await lane.next(_pause_s(current, executor, idle_s))
        if request is None:
            await _see(entity.gid, transport, executor)
        elif isinstance(request, Nudge):
            await nudge(request, transport, executor)
        elif isinstance(request, Reserve):
            lane.reserved = await reserve(request.row, transport, executor)
        elif lane.reserved is None:  # another task of this agent looked, and ended
            await executor.handle(_undone(request))
        else:
            if keeper:  # the look may have seen the previous turn end, which must not answer this message
                with trio.CancelScope(shield=True, deadline=trio.current_time() + WRITE_LIMIT_S):
                    await _tell_turns(entity.gid, keeper, executor)
            await write(request.row, lane.reserved, transport, executor)


async def _see(gid: Gid, transport: Transport, executor: Executor) -> None:
    """Look at the agent. When it begins or ends something, its work tree may be elsewhere than others were told."""
    sightings = executor.agent_states
    seen = await transport.state()
    await sightings.look_at_file(gid)
    state = sightings.judge(gid, seen, executor.clock.now().wall)
    if isinstance(transport, ManagedTransport):
        await _tell_turns(gid, transport, executor)
    status = _status(state)
    known = executor.gateway.roster.entities.get(gid)
    await executor.handle(AgentSeen(gid, status, looked=state is not AgentState.UNKNOWN))
    if known is not None and known.status != status:
        await announce_place(gid, executor)


async def _tell_turns(gid: Gid, transport: ManagedTransport, executor: Executor) -> None:
    """The turns that are over by the program's own word, with its last words."""
    for turn in transport.turns_over():
        await executor.handle(turn_ended(gid, turn.words, turn.how, executor))


def _pause_s(entity: Entity, executor: Executor, idle_s: float) -> float:
    """How long nothing needs to be looked at, unless there is something to deliver."""
    if entity.status in ("working", "blocked") or executor.gateway.is_turn_ending(entity.gid):
        return LOOK_AGAIN_S
    if entity.status == "away":
        away_s = (executor.clock.now().wall - entity.since) / 1000
        return min(max(away_s, LOOK_AWAY_S), LOOK_IDLE_S)
    return idle_s


async def _give_back(work: trio.MemoryReceiveChannel[LaneWork], executor: Executor) -> None:
    while True:
        try:
            request = work.receive_nowait()
        except (trio.WouldBlock, trio.EndOfChannel):
            return
        await executor.handle(_undone(request))


def _undone(request: LaneWork) -> AgentNotReady | Injected | Nudged:
    """Not a byte of it was written."""
    if isinstance(request, Nudge):
        return Nudged(request.gid, str(DeliveryOutcome.NOTHING_WRITTEN))
    row = request.row
    if isinstance(request, Inject):
        return Injected(row.gid, row.msg_id, str(DeliveryOutcome.NOTHING_WRITTEN), "", _ENDED)
    return AgentNotReady(row.gid, row.msg_id, _ENDED, "idle")


async def reserve(row: InboxRow, transport: Transport, executor: Executor) -> Reserved | None:
    """Look at the agent and tell the core; what was seen, when it would take the message now."""
    found: Reserved | NotReady | None = None
    drift: Drift | None = None
    is_known = False
    try:
        found = await _look(row, transport, executor)
        drift = await drift_of(row, executor) if isinstance(found, Reserved) else None
        is_known = True
    finally:
        # Not `except trio.Cancelled`: out of a transport that starts programs, cancellation comes as a group.
        if not is_known:
            with trio.CancelScope(shield=True, deadline=trio.current_time() + 5):
                await executor.handle(_undone(Reserve(row)))
    if isinstance(found, NotReady):
        unrecognised = row.gid in executor.agent_states.screen_problems
        await executor.handle(
            AgentNotReady(row.gid, row.msg_id, found.why, _status(found.state), found.gone, unrecognised)
        )
        return None
    failpoint("R3-before-injecting")
    await executor.handle(AgentReserved(row.gid, row.msg_id, drift))
    return found


async def _look(row: InboxRow, transport: Transport, executor: Executor) -> Reserved | NotReady:
    """All checks; what the harness says of itself may forbid what its screen would allow."""
    found = await transport.reserve(row.when)
    if isinstance(found, NotReady):
        return found
    await executor.agent_states.look_at_file(row.gid)
    return executor.agent_states.objection(row.gid, row.when) or found


async def write(row: InboxRow, reserved: Reserved, transport: Transport, executor: Executor) -> None:
    """Put the message in and report what came of it, though cancelled meanwhile."""
    with trio.CancelScope(shield=True, deadline=trio.current_time() + WRITE_LIMIT_S):
        try:
            with isolated("framing", row.gid) as outcome:
                text = await framed(row, executor)
            why = outcome.error
        except* StoreError as errors:
            why = f"the body cannot be read: {first_of(errors)}"
        if why:
            await executor.handle(
                Injected(row.gid, row.msg_id, str(DeliveryOutcome.NOTHING_WRITTEN), transport.name, why)
            )
            return
    failpoint("R4-injecting")
    delivery = Delivery(DeliveryOutcome.UNCONFIRMED, f"not finished within {WRITE_LIMIT_S:.0f} s")
    try:
        with trio.CancelScope(shield=True, deadline=trio.current_time() + WRITE_LIMIT_S):
            delivery = await transport.deliver(reserved, text)
            failpoint("R6-written")
    finally:
        with trio.CancelScope(shield=True, deadline=trio.current_time() + WRITE_LIMIT_S):
            await _tell(row, delivery, transport, executor)


async def _tell(row: InboxRow, delivery: Delivery, transport: Transport, executor: Executor) -> None:
    via = delivery.via or transport.name
    injected = Injected(row.gid, row.msg_id, str(delivery.outcome), via, delivery.detail)
    if delivery.outcome is DeliveryOutcome.SUBMITTED:
        await executor.handle(AgentSeen(row.gid, "working", looked=delivery.saw_work), injected)
    else:
        await executor.handle(injected)


def _status(state: AgentState) -> str:
    return {AgentState.GONE: "away", AgentState.UNKNOWN: "idle"}.get(state, str(state))
