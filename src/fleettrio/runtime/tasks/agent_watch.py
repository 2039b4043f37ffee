"""A harness that a person started at a shell's prompt: when its process ends, its agent is away, at once.

Its pane lives on, and belongs to the person again. Nobody looks there for the agent until it is started once more.

Watches the session files of agents that are in a turn: an interrupt runs no hook, and only the file tells it.
"""

from __future__ import annotations

import os
import sys

import trio

from fleettrio.core.model.events import AgentSeen
from fleettrio.core.model.requests import DetachRequested
from fleettrio.core.model.rows import Entity
from fleettrio.ids import Gid
from fleettrio.observe import get_logger
from fleettrio.panes.processes import Process
from fleettrio.runtime.executor import Executor
from fleettrio.runtime.tasks.isolation import isolated
from fleettrio.runtime.tasks.turn_end import turn_ended

__all__ = ("run_program", "run_sightings", "until_ended")

POLL_S = 1.0
"""Where the system cannot wait for a process that is not ours."""

log = get_logger("programs")

LOOK_S = 0.5


async def run_program(
    entity: Entity, executor: Executor, *, task_status: trio.TaskStatus[bool] = trio.TASK_STATUS_IGNORED
) -> None:
    """Wait for the end of `entity`'s own process, and tell it. `started()` says whether it lives.

    Cancelled, nothing was changed.
    """
    program = Process(entity.program, entity.started)
    is_alive = program.is_alive
    if is_alive:
        task_status.started(True)
    with isolated("process watcher", entity.name):
        if is_alive:
            await until_ended(program)
        now = executor.gateway.roster.entities.get(entity.gid)
        if now is not None and (now.program, now.started) == (program.pid, program.started):
            log.info("its program has ended", agent=entity.name, pid=program.pid)
            call = executor.calls.new()
            await executor.handle(DetachRequested(call, entity.gid, forget=False))
            await executor.calls.result(call)
    if not is_alive:
        task_status.started(False)


async def until_ended(process: Process) -> None:
    """Return once `process` has ended; at once when it has already. Cancelled, nothing was changed."""
    if sys.platform == "linux" and hasattr(os, "pidfd_open"):  # some builds of Python lack it
        try:
            handle = os.pidfd_open(process.pid)
        except OSError:  # it has ended, or the kernel is too old to say when it does
            handle = -1
        if handle >= 0:
            try:
                if process.is_alive:  # the very one: the handle may be of another one that got its pid
                    await trio.lowlevel.wait_readable(handle)
            finally:
                os.close(handle)
            return
    while process.is_alive:  # noqa: ASYNC110 - a process that is no child tells nobody
        await trio.sleep(POLL_S)


async def run_sightings(executor: Executor, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
    """Watch until cancelled; sleeps while no agent with a session file is in a turn. Cancelled, nothing is lost."""
    task_status.started()
    while True:
        gids = executor.agent_states.in_turns()
        if not gids:
            await executor.agent_states.told_something()
            continue
        for gid in gids:
            with isolated("session file check", gid):
                await _look(gid, executor)
        await trio.sleep(LOOK_S)


async def _look(gid: Gid, executor: Executor) -> None:
    sightings, entities = executor.agent_states, executor.gateway.roster.entities
    if gid not in entities:
        sightings.forget(gid)
        return
    await sightings.look_at_file(gid)
    state = sightings.of_harness(gid)
    if end := sightings.ended_silently(gid, executor.clock.now().wall):
        turn = end.turn or executor.gateway.current_turn(gid)
        ended = [turn_ended(gid, end.words.encode() if end.words else None, end.how, executor, turn)] if turn else []
        await executor.handle(*ended, AgentSeen(gid, "idle", looked=True))
    elif sightings.objection(gid, "idle") and gid in entities and entities[gid].status != state:
        await executor.handle(AgentSeen(gid, str(state), looked=True))
