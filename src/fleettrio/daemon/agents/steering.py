"""Carry out the `Steer` actions that the core has authorised. Each one ends with exactly one `Steered` event."""

from collections.abc import Mapping
from typing import Any

import trio

from fleettrio.config.paths import Paths
from fleettrio.core.agents.steering import TURN_OVER
from fleettrio.core.model.actions import Steer
from fleettrio.core.model.events import Steered
from fleettrio.daemon.agents.deliver import acp_transport
from fleettrio.daemon.agents.first_run import decide_first_run
from fleettrio.daemon.agents.peek import peek
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.runtime.isolation import isolated
from fleettrio.ids import Gid
from fleettrio.transports.steering import INTERRUPT_S, Interruptible, SteeringError
from fleettrio.transports.text.sanitise import one_line
from fleettrio.wire.bodies import APPROVE, CALL, INTERRUPT, PEEK, SteeredBody

_MAX_DETAIL = 1_000


async def run_steering(actions: trio.MemoryReceiveChannel[Steer], executor: Executor, paths: Paths) -> None:
    """Run each action in its own task, until cancelled. The core limits their number."""
    async with trio.open_nursery() as nursery:
        async for action in actions:
            nursery.start_soon(_run, action, executor, paths)


async def _run(action: Steer, executor: Executor, paths: Paths) -> None:
    with isolated("steering", action.request.agent) as outcome:
        try:
            response = SteeredBody(result=await _perform(action, executor, paths))
        except SteeringError as error:
            response = SteeredBody(reason=error.reason, detail=one_line(str(error), _MAX_DETAIL))
    if outcome.error:
        response = SteeredBody(reason="internal-error", detail=outcome.error)
    await executor.handle(Steered(action.job, response))


async def _perform(action: Steer, executor: Executor, paths: Paths) -> Mapping[str, Any]:
    request, allow = action.request, action.request.op == APPROVE
    if request.op == CALL:
        if executor.host_calls is None:
            raise SteeringError("busy", "its daemon is starting")
        return await executor.host_calls(action)
    if request.op == PEEK:
        return await peek(request.agent, request.lines, action.host, executor, paths)
    if request.op == INTERRUPT:
        await _interrupt(request.agent, request.turn, executor)
    elif acp := acp_transport(request.agent, executor):
        await acp.decide(request.request, allow=allow, incomplete=request.incomplete)
    elif not await decide_first_run(request.agent, request.request, executor, allow=allow):
        await executor.permissions.decide(request.agent, request.request, allow=allow, incomplete=request.incomplete)
    return {}


async def _interrupt(gid: Gid, turn_id: str, executor: Executor) -> None:
    def is_running() -> bool:
        turn = executor.gateway.turns.current(gid, executor.clock.now())
        return turn is not None and turn.id == turn_id

    worker = executor.workers.get(gid)
    if worker is None or not isinstance(worker.transport, Interruptible):
        raise SteeringError("not-interruptible", "its transport has no way to end a turn")
    if not is_running():
        raise SteeringError(TURN_OVER, "that turn is over")
    with trio.move_on_after(INTERRUPT_S):
        return await worker.transport.interrupt(is_running)
    raise SteeringError("not-interrupted", f"its turn did not end within {INTERRUPT_S:g} s")
