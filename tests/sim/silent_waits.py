"""Check in every run that, once faults have stopped, each delivered task is answered, has ended or is being worked on.

A pull client may answer at any time, so its tasks count as being worked on. `tests.sim.checker` covers those that were
not delivered, and `tests.sim.tasks.checker` checks the answers and the reasons.
"""

import functools

from fleettrio.core.model.events import AgentSeen
from fleettrio.daemon.store.tables import OUTBOX
from fleettrio.transports.base import AgentState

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


def find_silent_waits(world, *, is_final):
    """Describe each sender that waits in vain. With `is_final`, every host has reconnected since the faults stopped."""
    history, hosts = world.history, {host.name: host for host in world.hosts}
    delivered_at = {history.find(one.number, one.agent).msg_id: one.at for one in history.injections if one.number}
    sent_at = {one.msg_id: one.sent_at for one in history.messages.values()}
    violations = []
    for host, row in [(each, row) for each in world.hosts for row in requests_of(each)]:
        agent = hosts[row.to_host].agents.get(row.gid)
        if agent is None or row.state not in ("injected", "unconfirmed") or row.answered_by or row.answer:
            continue
        is_late = delivered_at.get(row.msg_id, 0.0) > history.settled_at - TASK_S
        may_be_delayed = row.to_host != host.name and not is_final
        since = sent_at.get(row.msg_id, 0.0)
        if not world.exemptions.apply(
            "task ends" if is_final else "task ends in time",
            clone=history.had_fault("clone", host.name, row.to_host),
            late_delivery=is_late and not (is_final and agent.reports_turns),
            lost_receipt=may_be_delayed and history.had_fault("lost receipt", (row.to_host, host.name), since=since),
            lost_reply=may_be_delayed and history.had_fault("lost reply", row.msg_id),
            large_skew=may_be_delayed and history.had_fault("large skew", host.name, row.to_host, since=since),
        ):
            number = next((one.number for one in history.messages.values() if one.msg_id == row.msg_id), "?")
            when = "for ever" if is_final else "after the faults"
            violations.append(
                f"T0 {host.name} waits {when} for #{number} to {agent.party.address}: "
                + " ".join(filter(None, (row.state, row.reason, row.waits_for)))
            )
    return violations
