"""Journal the outages of agents, and decide when the operator hears of them.

Rules:
1. Each change of an agent's availability is journalled, in the history of its open tasks if it has any.
2. A local agent's outage lasts until its model responds, however often it is tried. The operator is told at its start,
   and once more if it comes to need a person.
3. Another host's agent is reported only if it needs a person while messages from this host wait for it.
4. Neither has the client's text, which `list` shows: a notification leaves the host.
"""

from collections.abc import Iterator

from fleettrio._util.durations import format_duration
from fleettrio.core.fleet.roster import Roster
from fleettrio.core.model.actions import AppendJournal
from fleettrio.core.model.outage import Outage
from fleettrio.core.model.rows import Entity, PeerEntity
from fleettrio.core.state.outbox import Outbox
from fleettrio.core.tasks.availability import needs_person
from fleettrio.core.tasks.open_tasks import OpenTasks
from fleettrio.ids import Gid, HostId, Now
from fleettrio.states import outage_advice, outage_text

UNAVAILABLE, AVAILABLE = "unavailable", "available"
"""Journal steps (`AppendJournal.what`). Their detail is the agent's address."""


class OutageAlerts:
    """Compares agents with their previous state, which is restored from the roster."""

    def __init__(self, roster: Roster, outbox: Outbox, tasks: OpenTasks) -> None:
        self._roster = roster
        self._outbox = outbox
        self._tasks = tasks
        agents: list[Entity | PeerEntity] = [*roster.entities.values(), *roster.remote_entities.values()]
        self._reasons = {agent.gid: agent.unavailable.reason for agent in agents if agent.unavailable}
        self._told = {agent.gid: _needs_person(agent) for agent in agents if _has_outage(agent)}
        """For each outage that was reported, whether it needed a person."""

    def concerns(self, agent: Entity | PeerEntity) -> bool:
        """Return whether the other methods may have anything to do."""
        return agent.unavailable is not None or agent.gid in self._told

    def journal(self, agent: Entity | PeerEntity) -> Iterator[AppendJournal]:
        """Yield the entries for a change in an agent's availability."""
        reason = agent.unavailable.reason if agent.unavailable else ""
        before = self._reasons.pop(agent.gid, "")
        if reason:
            self._reasons[agent.gid] = reason
        if reason != before:
            what, address = UNAVAILABLE if reason else AVAILABLE, self._address(agent.gid)
            for task in (tasks := self._tasks.of(agent.gid)):
                yield AppendJournal(what, task.row.msg_id, agent.gid, task.row.trace_id, "", reason, address)
            if not tasks:
                yield AppendJournal(what, None, agent.gid, None, "", reason, address)

    def news(self, agent: Entity | PeerEntity, now: Now) -> tuple[str, bool] | None:
        """Return the text of a notification, if one is due, and whether the outage needs a person."""
        if not _has_outage(agent):
            self._told.pop(agent.gid, None)
        is_urgent, was_urgent = _needs_person(agent), self._told.get(agent.gid)
        if agent.unavailable is None or was_urgent or was_urgent is is_urgent:
            return None
        self._told[agent.gid] = is_urgent
        if isinstance(agent, PeerEntity) and not (is_urgent and self._is_awaited(agent)):
            return None
        return _describe(self._address(agent.gid), agent.unavailable, is_urgent, now), is_urgent

    def _is_awaited(self, agent: PeerEntity) -> bool:
        pools = {address for row in self._outbox.tasks.values() if row.is_queued for address in row.pool.split(",")}
        is_member = any(member.gid == agent.gid for address in pools for member in self._roster.matching(address))
        owes_reply = agent.gid in self._outbox.requests.recipients(agent.host)
        return is_member or owes_reply or any(row.gid == agent.gid for row in self._outbox.open_rows())

    def _address(self, gid: Gid) -> str:
        return self._roster.address(gid, HostId(""))


def _has_outage(agent: Entity | PeerEntity) -> bool:
    return agent.has_outage if isinstance(agent, Entity) else agent.unavailable is not None


def _needs_person(agent: Entity | PeerEntity) -> bool:
    tries = agent.outage_tries if isinstance(agent, Entity) else 0
    return agent.unavailable is not None and needs_person(agent.unavailable, tries)


def _describe(address: str, outage: Outage, is_urgent: bool, now: Now) -> str:
    why, advice = outage_text(address, outage.reason), outage_advice(address, outage.reason)
    if outage.until:
        return f"{why} for another {format_duration((outage.until - now.wall) / 1000)}; {advice}"
    if is_urgent and outage.is_transient:
        return f"{why} after several tries, so check its account; {advice}"
    return f"{why}; {advice}"
