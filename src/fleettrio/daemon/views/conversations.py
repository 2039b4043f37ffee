"""Build the operator's list of conversations."""

import itertools
from collections.abc import Iterator
from functools import partial

import msgspec

from fleettrio.core.model.rows import InboxRow, SentRow
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.store.history.conversations import ConversationFilter, ConversationFinder, Found, first_requests
from fleettrio.daemon.views.addresses import restore_names
from fleettrio.daemon.views.lookup import Lookup
from fleettrio.daemon.views.messages import Viewer, sent_view
from fleettrio.ids import HostId
from fleettrio.schema import MessageView
from fleettrio.schema.overview import ShowOverview
from fleettrio.wire.kinds import Kind


class Conversations:
    """Finds conversations, and shows each by its latest matching message."""

    def __init__(self, executor: Executor) -> None:
        self._executor = executor
        self._gateway = executor.gateway
        self._lookup = Lookup(executor)
        self._viewer = Viewer(executor, self._lookup)
        self._finder = ConversationFinder(executor.gateway.settings.me.host)

    async def find(self, wanted: ConversationFilter, *, quick: bool = False) -> Found:
        query = partial(self._finder.find, wanted=wanted, now_s=self._executor.clock.now().mono, quick=quick)
        return await self._executor.store.history.read(query)

    async def bulk_routes(self) -> frozenset[str]:
        """Return the routes that the unfiltered list folds."""
        return (await self.find(ConversationFilter(limit=ShowOverview().conversations, fold=True))).bulk

    async def views(self, found: Found, limit: int) -> list[MessageView]:
        """Return one view for each conversation, newest first."""
        # Of a local message's rows, only the sender's has the outcome. The recipient's is newer for a pool's task.
        sent = {row.msg_id for row in found.rows if isinstance(row, SentRow)}
        rows = [row for row in found.rows if isinstance(row, SentRow) or row.msg_id not in sent]
        rows.sort(key=self._recency)
        latest = sorted({row.trace_id: row for row in rows}.values(), key=self._recency, reverse=True)[:limit]
        views = await self._viewer.received([row for row in latest if isinstance(row, InboxRow)])
        for row in latest:
            if isinstance(row, SentRow):
                is_broadcast = row.kind == Kind.BROADCAST
                current = self._lookup.sent(row.msg_id, row.sender) if is_broadcast else self._lookup.refresh(row)
                views += await self._viewer.sent([await current])
        await restore_names(self._executor, views)
        by_trace = {view.trace_id: view for view in views}
        return [by_trace[row.trace_id] for row in latest]

    async def requests(self, ids: list[str]) -> list[MessageView]:
        """Return the request that each of these replies goes back to, at most one for each conversation."""
        rows = await self._executor.store.history.read(partial(first_requests, ids=ids))
        return await self.views(Found(rows, [], frozenset()), len(rows))

    def folded(self, found: Found) -> list[str]:
        """Return the address of each folded requester, or its gid if it has been removed."""
        roster = self._gateway.roster
        return [roster.address(gid, HostId("")) if roster.knows(gid) else gid for gid in found.folded]

    def scheduled(self, wanted: ConversationFilter) -> list[MessageView]:
        """Return the matching scheduled sends, earliest first. One with several recipients is listed once."""

        def matches() -> Iterator[MessageView]:
            for rows in self._gateway.scheduler.requests():
                views = [sent_view(row, self._gateway, self._executor.clock.now().wall) for row in rows]
                if not wanted.agents or wanted.agents & {rows[0].sender, *(view.gid for view in views)}:
                    yield msgspec.structs.replace(views[0], recipient=", ".join(view.recipient for view in views))

        return [*itertools.islice(matches(), wanted.limit)] if wanted.outcome in ("", "pending") else []

    def _recency(self, row: InboxRow | SentRow) -> tuple[int, str]:
        """Order rows by this host's clock."""
        if isinstance(row, SentRow):
            return row.ts, row.msg_id
        return row.ts if row.from_host == self._gateway.settings.me.host else row.arrived_at, row.msg_id
