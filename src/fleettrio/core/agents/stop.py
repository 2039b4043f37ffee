"""Serve STOP requests: halt delivery to a local agent, end its program and remove it.

    any state ──STOP──► stopping ──in-flight write completes──► (program is terminated) ──► gone

Rules:
1. A host with the `stop` grant, or that manages this one, may stop any agent here. A host with the grant for a profile
   may stop the agents that it spawned from that profile. The operator cannot be stopped, and a delegate's agents
   only by those whom `core.inbound.supervision` admits.
2. Queued messages become `failed(recipient-gone)` immediately. A write in progress completes before the program is
   terminated.
3. Only programs that this host launched are terminated. An attached program keeps running, and the receipt says so.
4. The receipt is sent once all of this is done. Concurrent requests for the same agent complete together.
5. If the program cannot be terminated, the requests fail. The agent stays `stopping`, and the next request tries again.
6. A request for a member of a group fails if the agent has tasks, or belongs to another spawner or project.
7. Whoever may fetch an agent's work may have its ignored files discarded, even after it was stopped. A restart forgets
   that, and so keeps them.
"""

from collections.abc import Callable

import msgspec

from fleettrio.core.agents.call_rights import CallRights
from fleettrio.core.agents.registry import AgentRegistry
from fleettrio.core.agents.spawn import Spawns
from fleettrio.core.control.server import ControlServer
from fleettrio.core.fleet.presence import HeartbeatSender
from fleettrio.core.fleet.roster import Roster
from fleettrio.core.inbound.inbox import Inbox
from fleettrio.core.inbound.supervision import SUPERVISED, Supervision
from fleettrio.core.inbound.trust import Trust
from fleettrio.core.model.actions import Action, CloseInbox, DropEntity, EndAgent, RecordEntity, WatchEntity
from fleettrio.core.model.delegates import NOT_AUTHORISED, PROTECTED
from fleettrio.core.model.envelopes import GatewayIdentity
from fleettrio.core.model.events import AgentEnded
from fleettrio.core.model.handlers import Handlers, Refused
from fleettrio.core.model.rows import Entity, InboxRow, InboxState, SpawnState
from fleettrio.core.state.ledger import queue_owner
from fleettrio.ids import Gid, HostId, Now
from fleettrio.wire.bodies import StopBody
from fleettrio.wire.envelope import Kind
from fleettrio.wire.signing import VerifiedEnvelope

GONE = "recipient-gone"
STOPPED = "stopped"
NOT_STOPPED = "not-stopped"
KEEPS_RUNNING = "its program keeps running because it was attached, not spawned"
TRANSPORT_DETAILS = {
    "process": "its command will not be run again, but a run that has begun is not ended",
    "stream": "its program was terminated",
    "pull": "its token is no longer valid",
}
"""Receipt detail for an attached agent without a process of its own, keyed by transport."""


class Stops:
    """Handles STOP requests for the agents on this host."""

    def __init__(
        self,
        me: GatewayIdentity,
        roster: Roster,
        inbox: Inbox,
        presence: HeartbeatSender,
        control_server: ControlServer,
        spawns: Spawns,
        registry: AgentRegistry,
        trust: Trust,
        call_rights: CallRights,
        supervision: Supervision,
        *,
        has_tasks: Callable[[Gid], bool],
    ) -> None:
        self._me = me
        self._roster = roster
        self._inbox = inbox
        self._presence = presence
        self._control_server = control_server
        self._spawns = spawns
        self._registry = registry
        self._trust = trust
        self._call_rights = call_rights
        self._supervision = supervision
        self._has_tasks = has_tasks
        self._discarding: set[Gid] = set()
        self._not_stopped: set[Gid] = set()
        control_server.register(Kind.STOP, self._on_request, self._resume_request)
        self.handlers: Handlers = {AgentEnded: self._ended}

    def start(self, now: Now) -> list[Action]:
        """Resume the stops that the previous process left unfinished."""
        local = self._roster.entities
        stopping = [row for row in self._spawns.rows.values() if row.state is SpawnState.STOPPING]
        actions: list[Action] = [EndAgent(spawn) for spawn in stopping if spawn.spawn_id not in local]
        for entity in [entity for entity in local.values() if entity.status == "stopping"]:
            actions += self.on_write_finished(entity.gid, now)
        return actions

    def recovered(self, now: Now) -> list[Action]:
        """Resume unfinished stops once the store accepts writes again."""
        requests = [row for row in self._inbox.rows.values() if row.kind == Kind.STOP]
        return [*self.start(now), *(action for row in requests for action in self._resume_request(row, now))]

    def on_write_finished(self, gid: Gid, now: Now) -> list[Action]:
        """End a `stopping` agent, unless a write to it is still in flight."""
        entity = self._roster.entities.get(gid)
        if entity is None or entity.status != "stopping" or self._has_write_in_flight(gid):
            return []
        closed = self._inbox.close(gid, GONE, now)  # a message is requeued if none of it was written
        if spawn := self._spawns.active_row(gid):
            return [*closed, EndAgent(spawn, gid in self._discarding)]
        return [*closed, *self._remove(gid, _stop_detail(entity), now, may_be_running=entity.outlives_detach)]

    # --- request handling

    def _on_request(self, message: VerifiedEnvelope, row: InboxRow, now: Now) -> list[Action]:
        body = StopBody.from_bytes(message.body)
        host, by, gid = HostId(message.envelope.host), Gid(message.envelope.sender), body.gid
        if gid != Gid(message.envelope.spawn_id or ""):
            raise Refused("malformed", "header and body name different agents")
        if gid in (self._me.human, self._me.gid):
            raise Refused("not-an-agent", "")
        if not self.is_authorised(host, gid):
            raise Refused("not-authorised", f"{host} has no stop grant and did not spawn this agent")
        if gid in self._spawns.delegations.by_gid:
            return self._control_server.finish(row, now, InboxState.FAILED, reason="not-an-agent", detail=PROTECTED)
        if body.as_member and (why := self.why_skipped(gid, host, by, body.project)):
            return self._control_server.finish(row, now, InboxState.FAILED, reason=why[0], detail=why[1])
        if self._supervision.bars(gid, host, by):
            return self._control_server.finish(row, now, InboxState.FAILED, reason=NOT_AUTHORISED, detail=SUPERVISED)
        spawn = self._spawns.rows.get(gid)
        if body.discard_ignored and spawn and spawn.tree:
            if not self._call_rights.may_fetch(gid, host, by):
                raise Refused("not-authorised", "only the agent's spawner or an operator can discard its files")
            self._discarding.add(gid)
        if spawn and (gid in self._not_stopped or (gid in self._discarding and not spawn.state.is_in_use)):
            self._not_stopped.discard(gid)
            return [EndAgent(spawn, gid in self._discarding)]
        if gid in self._roster.starting:
            return self._stop_starting(gid, now)
        entity = self._roster.entities.get(gid)
        if entity is None:
            text = f"no such agent on {self._me.host}"
            return self._control_server.finish(row, now, InboxState.FAILED, reason=GONE, detail=text)
        return [] if entity.status == "stopping" else self._stop(entity, now)

    def is_authorised(self, host: HostId, gid: Gid) -> bool:
        """Return whether `host` may stop the agent."""
        if self._trust.is_managed_by(host) or "stop" in (grants := self._trust.grants(host)):
            return True
        spawn = self._spawns.rows.get(gid)
        return spawn is not None and spawn.host == host and f"spawn:{spawn.profile}" in grants

    def why_skipped(self, gid: Gid, host: HostId, by: Gid, project: str) -> tuple[str, str] | None:
        """Return the reason code and text if the entity `by`, in `project`, may stop this agent only by name."""
        entity, spawn = self._roster.entities.get(gid), self._spawns.rows.get(gid)
        if spawn is None or (spawn.host, spawn.spawner or by) != (host, by):
            return "other-spawner", "you did not spawn it"
        if entity and project and entity.repo not in ("", project):
            return "other-project", "it works in another project"
        queued = (row for row in self._inbox.ledger.queue(gid).in_order() if row.wants_reply) if entity else ()
        return ("open-tasks", "it has open tasks") if self._has_tasks(gid) or any(queued) else None

    def _stop_starting(self, gid: Gid, now: Now) -> list[Action]:
        spawn = self._spawns.rows[gid]
        if spawn.state is SpawnState.STOPPING:
            return []
        failed = self._spawns.fail_requests(gid, STOPPED, now, self._roster.starting[gid].name)
        changed = self._spawns.change(gid, now, state=SpawnState.STOPPING, reason=STOPPED)
        return [*changed, *failed, EndAgent(self._spawns.rows[gid])]

    def _stop(self, entity: Entity, now: Now) -> list[Action]:
        gid = entity.gid
        stopping = self._roster.put(msgspec.structs.replace(entity, status="stopping", since=now.wall))
        return [
            *self._spawns.change(gid, now, state=SpawnState.STOPPING, reason=STOPPED),
            RecordEntity(stopping),
            WatchEntity(stopping, present=False),
            *self._presence.announce(gid, now),
            *self._spawns.fail_requests(gid, STOPPED, now, entity.name),
            *self._inbox.close(gid, GONE, now),
            *self.on_write_finished(gid, now),
        ]

    def _has_write_in_flight(self, gid: Gid) -> bool:
        return any(row.gid == gid and row.state is InboxState.INJECTING for row in self._inbox.rows.values())

    def _ended(self, event: AgentEnded, now: Now) -> list[Action]:
        gid, finish = event.spawn_id, self._control_server.finish
        self._discarding.discard(gid)
        if not event.may_be_running:
            self._not_stopped.discard(gid)
            return self._remove(gid, event.note, now)
        self._not_stopped.add(gid)
        return [
            action
            for row in self._open_requests(gid)
            for action in finish(row, now, InboxState.FAILED, reason=NOT_STOPPED, detail=event.note)
        ]

    def _remove(self, gid: Gid, detail: str, now: Now, *, may_be_running: bool = False) -> list[Action]:
        actions = self._spawns.change(gid, now, state=SpawnState.ENDED, reason=STOPPED, detail=detail)
        if self._roster.drop_starting(gid) is not None:
            actions.append(DropEntity(gid))
        elif entity := self._roster.entities.get(gid):
            actions += [
                *self._registry.remove(entity, now, may_be_running=may_be_running),
                CloseInbox(queue_owner(entity)),
                *self._presence.announce_removal(entity, now),
            ]
        for row in self._open_requests(gid):
            actions += self._control_server.finish(row, now, InboxState.DONE, detail=detail)
        return actions

    def _open_requests(self, gid: Gid) -> list[InboxRow]:
        return [row for row in self._inbox.rows.values() if row.kind == Kind.STOP and row.to == gid]

    def _resume_request(self, row: InboxRow, now: Now) -> list[Action]:
        """Resume an open STOP request: complete it if the agent is gone, otherwise leave it waiting."""
        gid = Gid(row.to)
        if gid in self._roster.starting or gid in self._roster.entities:
            return []
        spawn = self._spawns.rows.get(gid)
        return self._control_server.finish(row, now, InboxState.DONE, detail=spawn.detail if spawn else "")


def _stop_detail(entity: Entity) -> str:
    """Describe what stopping means for an agent that this host did not spawn."""
    return KEEPS_RUNNING if entity.pid else TRANSPORT_DETAILS.get(entity.transport, KEEPS_RUNNING)
