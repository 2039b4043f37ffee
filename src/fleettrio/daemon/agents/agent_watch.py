"""Detect changes in an agent's state that no hook reports.

`watch_program` marks an agent as away as soon as a harness that was started from a shell exits. The pane then belongs
to the user again, and is not inspected until the harness is restarted.

`watch_session_files` polls the session files of agents that are in a turn, because an interrupt runs no hook, nor do
some errors.
"""

import os
import sys

import msgspec
import trio

from fleettrio._util.files import read_tail
from fleettrio._util.observe import get_logger
from fleettrio.core.model.events import AgentSeen
from fleettrio.core.model.requests import DetachRequested
from fleettrio.core.model.rows import Entity
from fleettrio.daemon.runtime.calls import NEW_CALL
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.runtime.isolation import isolated
from fleettrio.daemon.turns.evidence import TURN_BYTES, end_checked_turn, find_transcript, with_transcript
from fleettrio.ids import Gid
from fleettrio.integrations.harnesses import integration_of
from fleettrio.integrations.harnesses.dialect import EventType, HookEvent
from fleettrio.integrations.harnesses.reports import Report
from fleettrio.panes.processes import Process

POLL_S = 1.0
"""The polling interval on systems that cannot wait for a process other than a child."""

log = get_logger("programs")

FILE_POLL_S = 0.5


async def watch_program(
    entity: Entity, executor: Executor, *, task_status: trio.TaskStatus[bool] = trio.TASK_STATUS_IGNORED
) -> None:
    """Wait for the agent's process to exit, then detach the agent. Safe to cancel.

    The value passed to `task_status.started()` is whether the process is still alive.
    """
    program = Process(entity.program, entity.started)
    is_alive = program.is_alive
    if is_alive:
        task_status.started(True)
    with isolated("process watcher", entity.name):
        if is_alive:
            await wait_for_exit(program)
        current = executor.gateway.roster.entities.get(entity.gid)
        if current is not None and (current.program, current.started) == (program.pid, program.started):
            log.info("agent process exited", agent=entity.name, pid=program.pid)
            await executor.request(DetachRequested(NEW_CALL, entity.gid, forget=False))
            executor.permissions.forget(entity.gid)
    if not is_alive:
        task_status.started(False)


async def wait_for_exit(process: Process) -> None:
    """Wait until `process` has exited. Safe to cancel."""
    if sys.platform == "linux" and hasattr(os, "pidfd_open"):  # some builds of Python lack it
        try:
            handle = os.pidfd_open(process.pid)
        except OSError:  # the process has exited, or the kernel has no pidfd support
            handle = -1
        if handle >= 0:
            try:
                if process.is_alive:  # otherwise the pid was reused, and the handle refers to another process
                    await trio.lowlevel.wait_readable(handle)
            finally:
                os.close(handle)
            return
    while process.is_alive:  # noqa: ASYNC110 - only child processes can be waited for
        await trio.sleep(POLL_S)


async def watch_session_files(
    executor: Executor, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
) -> None:
    """Poll session files until cancelled. Sleep while no agent that has one is in a turn."""
    task_status.started()
    while True:
        gids = executor.agent_states.in_turns()
        if not gids:
            await executor.agent_states.wait_for_hook()
            continue
        for gid in gids:
            with isolated("session file check", gid):
                await _check_session_file(gid, executor)
        await trio.sleep(FILE_POLL_S)


async def _check_session_file(gid: Gid, executor: Executor) -> None:
    states, entities = executor.agent_states, executor.gateway.roster.entities
    if gid not in entities:
        executor.permissions.forget(gid)
        states.forget(gid)
        return
    await executor.permissions.refresh(gid)  # rereads the file
    if gid in entities and entities[gid].status == "away":  # a program that was killed leaves its last report behind
        states.forget_hook(gid, entities[gid].since)
    elif end := states.ended_silently(gid, executor.clock.now().wall):
        if gid in entities and (turn := end.turn or executor.gateway.current_turn(gid)):
            await _end_silent_turn(entities[gid], end, turn, executor)
        else:
            await executor.handle(AgentSeen(gid, "idle", observed=True))
    elif (busy := states.not_ready(gid, "idle")) and gid in entities and entities[gid].status != busy.state:
        await executor.handle(AgentSeen(gid, str(busy.state), observed=True))


async def _end_silent_turn(entity: Entity, report: Report, turn: str, executor: Executor) -> None:
    """End a turn whose last hook was missed. Only a session file that is the transcript has an output."""
    gid = entity.gid
    kind = EventType.TURN_ENDED if report.output else EventType.FAILED
    end = HookEvent(kind=kind, name="", turn=turn, final_output=report.output, outage=report.outage)
    if report.output or report.outage:
        integration = integration_of(entity.harness)
        dialect = integration.dialect
        path = str(executor.agent_states.session_file(gid) or "")
        if integration.session_file and integration.session_file.find:
            path = await find_transcript(entity, dialect, executor)
        tail = await trio.to_thread.run_sync(read_tail, path, TURN_BYTES)
        known = executor.gateway.background_work(gid)
        end = msgspec.structs.replace(end, transcript=path)
        end = await trio.to_thread.run_sync(with_transcript, end, dialect, tail, report.at / 1000, known)
        await executor.handle(*(end.work.events(gid, turn, starts_turn=False) if end.work else ()))
    end = msgspec.structs.replace(end, problem=report.problem)  # it comes from the transcript, and needs no check
    await end_checked_turn(gid, end, report.how, turn, executor, AgentSeen(gid, "idle", observed=True))
