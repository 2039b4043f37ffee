"""The `overview` method, which summarises queues, pauses and recent conversations for the operator."""

from __future__ import annotations

import functools
from collections.abc import Iterator

from fleettrio.core.control.pause import ALL, Pause
from fleettrio.core.model.rows import InboxRow, SentRow
from fleettrio.daemon.api.admin.hosts import require_operator
from fleettrio.daemon.api.auth.callers import Caller
from fleettrio.daemon.api.server.listener import Connection, Handler
from fleettrio.daemon.api.views.lookup import Lookup
from fleettrio.daemon.api.views.messages import Viewer
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.ids import Gid, HostId, WallMs
from fleettrio.schema import MessageView
from fleettrio.schema.overview import Overview, PauseView, QueueView, ShowOverview
from fleettrio.wire.gids import is_gid, is_trace_id
from fleettrio.wire.kinds import MESSAGE_KINDS, Kind

__all__ = ("OverviewMethods",)


class OverviewMethods:
    """The handler for `overview`."""

    def __init__(self, executor: Executor) -> None:
        self._gateway = executor.gateway
        self._store = executor.store
        self._lookup = Lookup(executor)
        self._viewer = Viewer(executor, self._lookup)

    def methods(self) -> dict[str, Handler]:
        return {"overview": self.overview}

    async def overview(self, params: ShowOverview, caller: Caller, _connection: Connection) -> Overview:
        require_operator(caller, "see the messages of all agents")
        conversations = await self._conversations(params.conversations)
        return Overview(
            queues=[*self._local_queues(), *self._remote_queues()],
            pauses=[self._pause_view(pause, self._gateway.settings.me.host) for pause in self._gateway.pauses],
            remote_pauses=[*self._remote_pauses()],
            loops=[*self._gateway.components.loop_guard.held_traces()],
            conversations=conversations,
        )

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

    async def _conversations(self, limit: int) -> list[MessageView]:
        received, sent = await self._store.latest_per_trace(limit)
        rows: list[InboxRow | SentRow] = [*received, *sent]
        rows.sort(key=self._recency)
        latest = sorted({row.trace_id: row for row in rows}.values(), key=self._recency, reverse=True)[:limit]
        views = await self._viewer.received([row for row in latest if isinstance(row, InboxRow)])
        for row in latest:
            if isinstance(row, SentRow):
                is_broadcast = row.kind == Kind.BROADCAST
                current = self._lookup.sent(row.msg_id, row.sender) if is_broadcast else self._lookup.refresh(row)
                views += await self._viewer.sent([await current])
        by_trace = {view.trace_id: view for view in views}
        return [by_trace[row.trace_id] for row in latest]

    def _recency(self, row: InboxRow | SentRow) -> tuple[int, str, bool]:
        """Order rows by this host's clock. Of a local message's rows, the sender's comes last: it knows of replies."""
        if isinstance(row, SentRow):
            return row.ts, row.msg_id, True
        return row.ts if row.from_host == self._gateway.settings.me.host else row.arrived_at, row.msg_id, False
