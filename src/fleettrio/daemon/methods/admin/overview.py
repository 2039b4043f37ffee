"""The `overview` method, which summarises queues, pauses and recent conversations for the operator."""

import functools
from collections.abc import Iterator

from fleettrio.core.control.pause import Pause
from fleettrio.core.inbound.control_summary import ALL
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.socket.auth.callers import Caller
from fleettrio.daemon.socket.permissions import operator_only
from fleettrio.daemon.socket.service import Connection, Handler
from fleettrio.daemon.store.history.conversations import ConversationFilter
from fleettrio.daemon.views.addresses import agents_named
from fleettrio.daemon.views.conversations import Conversations
from fleettrio.daemon.views.outages import is_at_dialog
from fleettrio.ids import Gid, HostId, WallMs
from fleettrio.schema.overview import Overview, PauseView, QueueView, ShowOverview
from fleettrio.wire.gids import is_gid, is_trace_id
from fleettrio.wire.kinds import MESSAGE_KINDS


class OverviewMethods:
    """The handler for `overview`."""

    def __init__(self, executor: Executor) -> None:
        self._gateway = executor.gateway
        self._executor = executor
        self._conversations = Conversations(executor)

    def methods(self) -> dict[str, Handler]:
        return {"overview": operator_only(self.overview, "see the messages of all agents")}

    async def overview(self, params: ShowOverview, _caller: Caller, _connection: Connection) -> Overview:
        agents = await agents_named(self._executor, params.agent)
        wanted = ConversationFilter(limit=params.conversations, agents=agents, outcome=params.outcome, fold=params.fold)
        found = await self._conversations.find(wanted, quick=params.quick)
        conversations = await self._conversations.views(found, wanted.limit)
        return Overview(
            queues=[*self._local_queues(), *self._remote_queues()],
            pauses=[self._pause_view(pause, self._gateway.settings.me.host) for pause in self._gateway.pauses],
            remote_pauses=[*self._remote_pauses()],
            loops=[*self._gateway.components.loop_guard.held_traces()],
            conversations=conversations,
            folded=self._conversations.folded(found),
            scheduled=self._conversations.scheduled(wanted),
            blocked=self._blocked_tasks(),
        )

    def _blocked_tasks(self) -> dict[str, list[str]]:
        gateway = self._gateway
        requests = gateway.outbox.requests
        keys = {task.row.key for gid in gateway.roster.entities for task in gateway.tasks.of(gid)}
        for host in requests.hosts():
            if any(is_at_dialog(gid, gateway) for gid in requests.recipients(host)):
                keys.update(requests.keys(host))
        blocked: dict[str, list[str]] = {}
        for msg_id, gid in sorted(keys):
            if is_at_dialog(gid, gateway):
                blocked.setdefault(msg_id, []).append(gid)
        return blocked

    def _local_queues(self) -> Iterator[QueueView]:
        for gid in self._gateway.roster.entities:
            queue = self._gateway.ledger.queue(gid)
            if oldest := queue.oldest():
                yield QueueView(gid, queue.count, oldest.arrived_at)

    def _remote_queues(self) -> list[QueueView]:
        queues: dict[Gid, QueueView] = {}
        not_remote = ("", self._gateway.settings.me.host)
        for row in self._gateway.outbox.rows.values():
            if row.to_host in not_remote or row.kind not in MESSAGE_KINDS:
                continue
            if queue := queues.get(row.gid):
                queue.count, queue.oldest_at = queue.count + 1, min(queue.oldest_at, row.ts)
            else:
                queues[row.gid] = QueueView(row.gid, 1, row.ts)
        return [*queues.values()]

    def _remote_pauses(self) -> Iterator[PauseView]:
        roster = self._gateway.roster
        for host in sorted(roster.peer_pauses.keys() - roster.revoked_hosts):
            for entry in roster.peer_pauses[host].values():
                agent = roster.remote_entities.get(Gid(entry.target))
                if entry.target in (ALL, host) or (agent and agent.host == host):
                    at = WallMs(entry.at - roster.peers[host].offset_ms)
                    yield self._pause_view(Pause(entry.target, entry.by, at), host)

    def _pause_view(self, pause: Pause, host: HostId) -> PauseView:
        roster, target = self._gateway.roster, pause.target
        view = functools.partial(PauseView, by=pause.by, at=pause.at, host=host)
        if target == ALL:
            return view(scope="all", target="")
        if is_gid(target):
            address = roster.address(Gid(target), HostId("")) if roster.knows(Gid(target)) else target
            agent = roster.remote_entities.get(Gid(target))
            return view(scope="agent", target=address, incoming_only=agent is not None and agent.host != host)
        if is_trace_id(target):
            return view(scope="trace", target=target)
        return view(scope="host", target=f"@{target}", incoming_only=target != host)  # an agent may have the same name
