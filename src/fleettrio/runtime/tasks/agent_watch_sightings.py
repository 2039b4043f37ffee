"""Watches the session files of agents that are in a turn: an interrupt runs no hook, and only the file tells it."""

from __future__ import annotations

import trio

from fleettrio.core.model.events import AgentSeen
from fleettrio.ids import Gid
from fleettrio.runtime.executor import Performer
from fleettrio.runtime.tasks.isolation import isolated
from fleettrio.runtime.tasks.turn_end import turn_ended

__all__ = ("run_sightings",)

LOOK_S = 0.5


async def run_sightings(performer: Performer, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
    """Watch until cancelled; sleeps while no agent with a session file is in a turn. Cancelled, nothing is lost."""
    task_status.started()
    while True:
        gids = performer.sightings.in_turns()
        if not gids:
            await performer.sightings.told_something()
            continue
        for gid in gids:
            with isolated("session file check", gid):
                await _look(gid, performer)
        await trio.sleep(LOOK_S)


async def _look(gid: Gid, performer: Performer) -> None:
    sightings, entities = performer.sightings, performer.gateway.roster.entities
    if gid not in entities:
        sightings.forget(gid)
        return
    await sightings.look_at_file(gid)
    state = sightings.of_harness(gid)
    if end := sightings.ended_silently(gid, performer.clock.now().wall):
        turn = end.turn or performer.gateway.asks.briefs.turn_of(gid)
        ended = [turn_ended(gid, end.words.encode() if end.words else None, end.how, performer, turn)] if turn else []
        await performer.handle(*ended, AgentSeen(gid, "idle", looked=True))
    elif sightings.objection(gid, "idle") and gid in entities and entities[gid].status != state:
        await performer.handle(AgentSeen(gid, str(state), looked=True))
