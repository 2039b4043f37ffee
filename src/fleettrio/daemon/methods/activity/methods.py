"""The handlers for `activity` and `requests`."""

import collections
import sqlite3
from collections.abc import Callable, Hashable, Sequence
from functools import partial
from typing import NamedTuple

import trio

from fleettrio import schema
from fleettrio.daemon.methods.activity.batches import Batch, Batches, stored_batches
from fleettrio.daemon.methods.activity.traffic import TrafficLog
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.socket.auth.callers import Caller
from fleettrio.daemon.socket.permissions import identity_of, operator_only
from fleettrio.daemon.socket.service import Connection, Handler
from fleettrio.daemon.store.history.progress import Count, count_messages, count_pool_tasks
from fleettrio.daemon.views.conversations import Conversations
from fleettrio.ids import Gid, WallMs
from fleettrio.schema.activity import Activity, BatchView, PoolView, Progress, Requests, RequestsOf, ShowActivity

_PERIOD_MS = 24 * 3_600_000
_MAX_RECIPIENTS = 5
_REST_FACTOR = 20
"""A count is reused for this many times as long as it took, which bounds the cost of polling on a large host."""
_MAX_REUSE_S = 60.0
"""While the store is unchanged, a count changes only when a message expires."""


class _Counted(NamedTuple):
    counts: list[Count]
    commits: int
    at: float
    took_s: float


class ActivityMethods:
    """Counts on request, from the store. A send only adds its ids to its batch."""

    def __init__(self, executor: Executor, traffic: TrafficLog) -> None:
        self._executor = executor
        self._gateway = executor.gateway
        self._store = executor.store
        self._traffic = traffic
        self._conversations = Conversations(executor)
        self._batches = Batches()
        self._restore_before: WallMs | None = executor.clock.now().wall
        """When the daemon started, until the batches of earlier runs have been restored."""
        self._counted: dict[Hashable, _Counted] = {}
        self._counting = trio.Lock()

    def methods(self) -> dict[str, Handler]:
        purpose = "see the messages of all agents"
        return {"activity": operator_only(self.activity, purpose), "requests": operator_only(self.requests, purpose)}

    async def requests(self, params: RequestsOf, _caller: Caller, _connection: Connection) -> Requests:
        return Requests(await self._conversations.requests(params.ids))

    def noting_batches(self, send_many: Handler) -> Handler:
        """Wrap `send_many`. Each tool call is a batch of its own, because an MCP connection lasts a whole session."""

        async def handler(params: schema.SendMany, caller: Caller, connection: Connection) -> schema.SentMany:
            sent: schema.SentMany = await send_many(params, caller, connection)
            session = "" if caller.uses_tools else connection.session
            self._batches.note(identity_of(caller), session, params.messages[0].key, sent.results)
            return sent

        return handler

    def on_disconnect(self, connection: Connection) -> None:
        self._batches.close(connection.session)

    async def activity(self, _params: ShowActivity, _caller: Caller, _connection: Connection) -> Activity:
        async with self._counting:
            now = self._executor.clock.now().wall
            pools, batches = await self._pools(now), await self._recent_batches(now)
        return Activity(
            pools=sorted(pools, key=lambda view: -view.progress.updated_at),
            batches=sorted(batches, key=lambda view: -view.progress.updated_at),
            traffic=self._traffic.samples(),
        )

    async def _pools(self, now: WallMs) -> list[PoolView]:
        since = min([now - _PERIOD_MS, *(row.ts for row in self._gateway.outbox.tasks.values())])
        by_pool = collections.defaultdict(list)
        for count in await self._count("pools", lambda: partial(count_pool_tasks, since=max(0, since), now=now)):
            by_pool[count.pool].append(count)
        return [PoolView(pool, self._members(pool), self._progress(counts)) for pool, counts in by_pool.items()]

    def _members(self, pool: str) -> list[str]:
        members = self._gateway.pools.members.of(pool.split(","), Gid(""))
        return sorted(f"{member.name}@{member.host}" for member in members)

    async def _recent_batches(self, now: WallMs) -> list[BatchView]:
        if self._restore_before is not None:
            query = partial(stored_batches, since=now - _PERIOD_MS, before=self._restore_before)
            self._batches.restore(await self._store.history.read(query))
            self._restore_before = None
        recent = [*self._batches.recent]
        self._counted = {key: self._counted[key] for key in ("pools", *recent) if key in self._counted}
        views = [await self._batch(batch, now) for batch in recent]
        return [view for view in views if view.progress.updated_at >= now - _PERIOD_MS]

    async def _batch(self, batch: Batch, now: WallMs) -> BatchView:
        counts = await self._count(batch, lambda: partial(count_messages, ids=batch.ids_as_json, now=now))
        roster, progress = self._gateway.roster, self._progress(counts)
        progress.failed += batch.refused
        return BatchView(
            id=batch.first_id,
            sender=roster.address(batch.sender, self._gateway.settings.me.host),
            to=sorted({count.pool or roster.address(count.gid, count.host) for count in counts})[:_MAX_RECIPIENTS],
            is_open=bool(batch.session),
            progress=progress,
        )

    async def _count(
        self, key: Hashable, make_query: Callable[[], Callable[[sqlite3.Connection], list[Count]]]
    ) -> list[Count]:
        """Run a query, or return its previous result."""
        commits, started = self._store.commits, trio.current_time()
        if last := self._counted.get(key):
            reuse_s = _MAX_REUSE_S if last.commits == commits else min(_REST_FACTOR * last.took_s, _MAX_REUSE_S)
            if started < last.at + reuse_s:
                return last.counts
        counts = await self._store.history.read(make_query())
        self._counted[key] = _Counted(counts, commits, started, trio.current_time() - started)
        return counts

    def _progress(self, counts: Sequence[Count]) -> Progress:
        stages, running_on = collections.Counter[str](), collections.Counter[str]()
        for count in counts:
            stages[count.stage] += count.messages
            if count.stage == "running":
                running_on[self._gateway.roster.address(count.gid, count.host)] += count.messages
        return Progress(
            **stages,
            running_on=dict(sorted(running_on.items())),
            started_at=min((count.started_at for count in counts), default=0),
            updated_at=max((count.updated_at for count in counts), default=0),
        )
