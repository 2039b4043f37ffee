"""Start the new conversation that a fresh task needs. `core.tasks.conversations` decides whether that is allowed.

1. This is part of the readiness check, so the task is still queued: after a crash at any point, it all happens again.
2. A program that the daemon runs is restarted without its session.
3. A client in a terminal gets its harness's `new_command`. Its hook must then report a new session. One that reports a
   session only with its first prompt must show `new_screen`. Otherwise its conversation counts as unknown.
4. Its transcript is searched first, because the hook of the operator's prompt may have been missed.
"""

import functools

import trio

from fleettrio._util.observe import failpoint
from fleettrio.core.model.events import ConversationChecked, ConversationReplaced, WithdrawalsRead
from fleettrio.core.model.rows import Conversation, Entity, InboxRow
from fleettrio.daemon.agents.client_transport import awaits_tools
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.turns.evidence import check_conversation
from fleettrio.errors import ConfigError
from fleettrio.ids import Gid
from fleettrio.panes.herdr import HerdrError
from fleettrio.panes.terminal import TerminalError
from fleettrio.transports.abilities import CommandRunner, Renewable, SessionOwner, Typable, unwrap
from fleettrio.transports.base import AgentState, NotReady, Reserved, Transport
from fleettrio.transports.conversations import shows_new, type_new_command
from fleettrio.transports.harness import Harness, load_harness, not_ready
from fleettrio.transports.steering import SteeringError

CONFIRM_S, REDRAW_S, POLL_S = 30.0, 2.0, 0.1
_STARTING = NotReady(AgentState.IDLE, "a new conversation is starting")


async def renew(row: InboxRow, found: Reserved | NotReady, transport: Transport, executor: Executor) -> NotReady | None:
    """Prepare the conversation if `row` needs a new one. `found` is the result of the other readiness checks.

    Return why the agent is not ready, or None if `found` stands. After any change, everything is checked again.
    """
    gid = row.gid
    if (isinstance(found, NotReady) and found.state is not AgentState.IDLE) or not _entity_for(row, executor):
        return None
    inner = unwrap(transport)
    why: NotReady | None = None
    try:
        if isinstance(inner, Renewable):
            why = await _restart(row, inner, executor)
        elif isinstance(inner, Typable):
            why = await _clear(row, inner, transport, executor)
        else:
            await executor.handle(ConversationChecked(gid, is_empty=False))
    except (ConfigError, HerdrError, OSError, SteeringError, TerminalError) as error:
        return NotReady(AgentState.UNKNOWN, str(error))
    entity = executor.gateway.roster.entities.get(gid)
    if entity and entity.withdrawn and entity.conversation is Conversation.EMPTY:
        await executor.handle(WithdrawalsRead(gid, entity.withdrawn))
    return why


def _entity_for(row: InboxRow, executor: Executor) -> Entity | None:
    """Return the recipient if only its conversation keeps `row` from being delivered at this moment."""
    is_due = executor.gateway.needs_new_conversation(row, executor.clock.now())
    is_idle = not executor.agent_states.not_ready(row.gid, "idle")
    return executor.gateway.roster.entities.get(row.gid) if is_due and is_idle else None


async def _restart(row: InboxRow, transport: Renewable, executor: Executor) -> NotReady | None:
    if executor.gateway.roster.entities[row.gid].conversation is not Conversation.FLEET:
        is_early = isinstance(transport, SessionOwner) and awaits_tools(row.gid, executor)
        return NotReady(AgentState.IDLE, "the agent's program is still loading the fleet tools") if is_early else None
    with trio.CancelScope(shield=True):  # ending a program takes bounded time
        if await transport.end_conversation():
            failpoint("R3-conversation-cleared", msg_id=row.msg_id)
            await _report_empty(row.gid, executor)
    return _STARTING


async def _clear(row: InboxRow, terminal: Typable, transport: Transport, executor: Executor) -> NotReady | None:
    gid = row.gid
    harness = load_harness(executor.gateway.roster.entities[gid].harness)
    known = executor.gateway.roster.entities[gid]
    if known.conversation in (Conversation.FLEET, Conversation.EMPTY):
        await check_conversation(known, executor)
    view = await terminal.view() if harness.new_screen else None
    if (entity := _entity_for(row, executor)) is None or awaits_tools(gid, executor):
        return NotReady(AgentState.IDLE, "the agent's client is not ready for a new conversation")
    state = entity.conversation
    has_hooks = bool(entity.session or not view)
    if state is Conversation.FLEET and has_hooks and harness.new_command:
        confirm = functools.partial(_confirm, entity, terminal, harness, CONFIRM_S, executor)
        if (why := await type_new_command(terminal, harness)) is None:
            failpoint("R3-conversation-cleared", msg_id=row.msg_id)
            return await confirm()
        if why.state is not AgentState.IDLE or not isinstance(transport, CommandRunner):
            return why
        # This gets past a draft, or a suggestion that looks like one.
        return _STARTING if await transport.run_command(harness.new_command, confirm) else why
    if view and (why := not_ready(view.state, view.draft, "idle")):
        return why
    if view and state and shows_new(view, harness):
        if state is Conversation.EMPTY and not entity.session:
            return None
        await _report_empty(gid, executor)
        return _STARTING
    if state is Conversation.FLEET or (view and state is Conversation.EMPTY):  # the operator may have resumed another
        return await _confirm(entity, terminal, harness, REDRAW_S, executor)
    return None


async def _confirm(before: Entity, terminal: Typable, harness: Harness, limit_s: float, executor: Executor) -> NotReady:
    """Wait until a hook reports another state of the conversation, or the screen shows a new one."""
    gid = before.gid
    entities = executor.gateway.roster.entities
    deadline = trio.current_time() + limit_s
    while True:
        is_new = harness.new_screen is not None and shows_new(await terminal.view(), harness)
        if gid not in entities or entities[gid].conversation is not before.conversation:
            return _STARTING
        if is_new or trio.current_time() >= deadline:
            await (_report_empty(gid, executor) if is_new else executor.handle(ConversationChecked(gid, False)))
            return _STARTING
        await trio.sleep(POLL_S)


async def _report_empty(gid: Gid, executor: Executor) -> None:
    await executor.handle(ConversationReplaced(gid), ConversationChecked(gid, is_empty=True))
