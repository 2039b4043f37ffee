"""A client's question before its first prompt, such as whether to trust the folder. No hook runs that early."""

import contextlib
import hashlib
import math
from pathlib import Path

import trio

from fleettrio.core.model.events import AgentSeen
from fleettrio.daemon.agents.client_transport import AT_QUESTION
from fleettrio.daemon.git.unsaved import linked_git_dir
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.ids import Gid
from fleettrio.schema.steering import DialogView
from fleettrio.transports.abilities import Pasting, unwrap
from fleettrio.transports.base import AgentState, Transport
from fleettrio.transports.steering import SteeringError

NEXT_SCREEN_S, SETTLE_S = 8.0, 2.0
LOADING_S = 30.0


async def first_run_question(gid: Gid, executor: Executor) -> DialogView | None:
    """Return the question on the agent's screen, if there is one."""
    terminal = None if executor.permissions.current(gid) else _terminal(gid, executor)
    text = await terminal.first_run_question() if terminal else ""
    return DialogView(request=hashlib.sha256(f"{gid}{text}".encode()).hexdigest()[:12], text=text) if text else None


async def decide_first_run(gid: Gid, request: str, executor: Executor, *, allow: bool) -> bool:
    """Answer the question if `request` names it, and return whether it does. Raises `SteeringError`.

    A client remembers an approval for the whole repository. The agents that were spawned there before it, and so still
    ask, are approved with it.
    """
    question = await first_run_question(gid, executor)
    terminal = _terminal(gid, executor)
    if question is None or terminal is None or question.request != request:
        return False
    await terminal.answer_first_run(allow=allow)
    async with trio.open_nursery() as nursery:
        for other in filter(None, (_terminal(each, executor) for each in _siblings(gid, executor) * allow)):
            nursery.start_soon(_approve_same, other, question.text)
    with trio.move_on_after(NEXT_SCREEN_S):  # so that `peek` then shows whether it has another question
        while (state := await settled_state(terminal)) is AgentState.UNKNOWN:  # noqa: ASYNC110 - no event to wait for
            await trio.sleep(0.1)
        await executor.handle(AgentSeen(gid, "away" if state is AgentState.GONE else str(state), observed=True))
        return True
    executor.agent_states.set_screen_problem(gid, AT_QUESTION)
    return True


async def settled_state(transport: Transport) -> AgentState:
    """Return a starting client's state. Claude Code shows its composer briefly before some of its questions."""
    terminal = unwrap(transport)
    started = trio.current_time()
    loading_at = -math.inf
    while (now := trio.current_time()) < started + LOADING_S:
        if isinstance(terminal, Pasting) and await terminal.is_loading():
            loading_at = trio.current_time()
        else:
            state = await transport.state()
            is_early = state is AgentState.IDLE and now < started + SETTLE_S
            is_redrawing = state is AgentState.UNKNOWN and now < loading_at + SETTLE_S
            if not (is_early or is_redrawing):
                return state
        await trio.sleep(0.2)
    return await transport.state()


async def _approve_same(terminal: Pasting, question: str) -> None:
    if (await terminal.first_run_question()).partition("\n")[0] == question.partition("\n")[0]:
        with contextlib.suppress(SteeringError):  # it stays blocked
            await terminal.answer_first_run(allow=True)


def _terminal(gid: Gid, executor: Executor) -> Pasting | None:
    transport = unwrap(worker.transport) if (worker := executor.workers.get(gid)) else None
    return transport if isinstance(transport, Pasting) else None


def _siblings(gid: Gid, executor: Executor) -> list[Gid]:
    """Return the other agents of the same profile and spawner whose worktrees belong to the same repository."""

    def kind_of(one: Gid) -> tuple[object, ...] | None:
        row = executor.gateway.spawns.active_row(one)
        git_dir = linked_git_dir(Path(row.tree)) if row and row.tree else None
        return (row.profile, row.spawner, git_dir.parent) if row and git_dir else None

    kind = kind_of(gid)
    return [other for other in executor.workers if kind and other != gid and kind_of(other) == kind]
