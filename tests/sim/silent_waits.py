"""Check that, once faults have stopped, each delivered task is answered, has ended or is being worked on.

A pull client may answer at any time, so its tasks count as being worked on. `tests.sim.checker` covers those that were
not delivered, and `tests.sim.tasks.checker` checks the answers and the reasons.
"""

import functools

from fleettrio.core.model.events import AgentSeen
from fleettrio.daemon.store.tables import OUTBOX
from fleettrio.transports.base import AgentState
from tests.sim.checker import TERMINAL
from tests.sim.tiers import Tier

LAPSE_S = 4.0
"""Long enough for the tasks of an agent without hooks to end after its turn, and for their senders to learn that."""
TASK_S = 40.0
"""Long enough for any simulated agent to finish a task once faults have stopped."""
_REQUESTS = f"SELECT {OUTBOX.columns} FROM outbox WHERE wants_reply AND kind = 'SEND' ORDER BY ts"  # noqa: S608


def requests_of(host):
    """Return the requests that were sent from this host, as `fleettrio show` would find them."""
    rows = map(OUTBOX.row, host.disk.execute(_REQUESTS))
    return [host.process.executor.gateway.outbox.get(row.key) or row for row in rows]


async def show_a_turn(world):
    """Show a turn on each idle screen that has shown no work. Until then, its host cannot know that it is done (P9)."""
    began_at = world.now
    for host in world.hosts:
        idle = [gid for gid, one in host.agents.items() if one.state is AgentState.IDLE and not one.reports_turns]
        unseen = [gid for gid in idle if gid in host.process.workers and not host.has_seen_work(gid)]
        for gid in unseen:
            for status in ("working", "idle"):
                seen = AgentSeen(gid, status, observed=True)
                await host.process.enter(functools.partial(host.process.executor.handle, seen))
    await world.pass_time(LAPSE_S)
    if any(
        one.is_model and one.turns and one.turns[-1].began_at > began_at
        for host in world.hosts
        for one in host.agents.values()
    ):
        await world.pass_time(TASK_S)  # that outcome has continued a model's task


def find_late_tasks(world):
    """Describe each task that is still open, although its agent has had the time to finish it since the faults."""
    history = world.history
    delivered_at = {history.find(one.number, one.agent).msg_id: one.at for one in history.injections if one.number}
    sent_at = {one.msg_id: one.sent_at for one in history.messages.values()}
    return [
        _describe(host, row, "after the faults")
        for host, row in _open_tasks(world)
        if not world.exemptions.apply(
            "task ends in time",
            late_delivery=delivered_at.get(row.msg_id, 0.0) > history.settled_at - TASK_S,
            lost_receipt=history.had_fault("lost receipt", (row.to_host, host.name), since=sent_at.get(row.msg_id, 0)),
            lost_reply=history.had_fault("lost reply", row.msg_id),
        )
    ]


def find_silent_waits(world):
    """Describe each expired request that has not ended. Below tier C, one may show what it waits for instead."""
    waiting = [(host, row) for host, row in _open_tasks(world) if world.tier is Tier.C or not row.waits_for]
    waiting += [
        (host, row)
        for host in world.hosts
        for row in requests_of(host)
        if row.state not in TERMINAL and not (row.state in ("unknown", "held") and row.reason)
    ]
    return [_describe(host, row, "for ever") for host, row in waiting]


def _open_tasks(world):
    agents = {gid for host in world.hosts for gid in host.agents}
    return [
        (host, row)
        for host in world.hosts
        for row in requests_of(host)
        if row.gid in agents and row.state in ("injected", "unconfirmed") and not (row.answered_by or row.answer)
    ]


def _describe(host, row, when):
    name = next((one.name for one in host.world.history.messages.values() if one.msg_id == row.msg_id), "a request")
    return f"T0 {host.name} waits {when} for {name}: " + " ".join(filter(None, (row.state, row.reason, row.waits_for)))
