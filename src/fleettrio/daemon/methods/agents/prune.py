"""The `prune` method: find the panes, git worktrees, projects and broker queues of agents that no longer exist.

Stopping an agent normally removes these. They remain if the daemon crashed meanwhile, the broker was unreachable or a
worktree had unsaved work. By default, `prune` only lists them.
"""

from collections.abc import Awaitable, Callable

import trio

from fleettrio import schema
from fleettrio.core.model import actions as do
from fleettrio.core.model.rows import SpawnState
from fleettrio.core.model.topology import InboxQueue, inbox_queue
from fleettrio.daemon.agents.launch.launcher import Launcher
from fleettrio.daemon.agents.spawning import describe_removal
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.runtime.session_ports import SessionPorts
from fleettrio.daemon.socket.auth.callers import Caller
from fleettrio.daemon.socket.permissions import operator_only
from fleettrio.daemon.socket.service import Connection, Handler
from fleettrio.errors import FleetTrioError
from fleettrio.ids import Gid

REAP_S = 15.0
POLL_S = 0.1


class PruneMethods:
    """The handler for `prune`."""

    def __init__(
        self,
        executor: Executor,
        launcher: Launcher,
        prune_runs: Callable[[schema.Prune], Awaitable[list[schema.Orphan]]],
    ) -> None:
        self._prune_runs = prune_runs
        self._executor = executor
        self._gateway = executor.gateway
        self._launcher = launcher
        self._former_gids = executor.store.former_gids

    def methods(self) -> dict[str, Handler]:
        return {"prune": operator_only(self.prune, "prune")}

    async def prune(self, params: schema.Prune, _caller: Caller, _connection: Connection) -> schema.Pruned:
        orphans = [*await self._panes(params.take), *await self._worktrees(params.take)]
        orphans += await self._prune_runs(params)
        orphans += await self._launcher.prune_projects(remove=params.take)
        if session := self._executor.session:
            orphans += await self._inboxes(session, params.take)
        return schema.Pruned(orphans)

    async def _panes(self, remove: bool) -> list[schema.Orphan]:
        found = []
        for spawn_id, pane in (await self._launcher.running()).items():
            if self._gateway.spawns.active_row(self._former_gids.current(spawn_id)) is not None:
                continue
            orphan = schema.Orphan("pane", pane.pane, f"process {pane.pid}, of {spawn_id}")
            if remove:
                await self._launcher.end_pane(pane)
                orphan.gone = True
            found.append(orphan)
        return found

    async def _worktrees(self, remove: bool) -> list[schema.Orphan]:
        paths = await trio.to_thread.run_sync(self._launcher.worktrees)  # first, or a new agent's could be included
        rows = (row for row in self._gateway.spawns.rows.values() if row.state is not SpawnState.ENDED)
        alive = {gid[:8] for row in rows for gid in self._former_gids.all_of(row.spawn_id)}
        spawners = {row.tree: row.host for row in self._gateway.spawns.rows.values()}
        me = self._gateway.settings.me.host
        found = []
        for path in paths:
            if path.name.rpartition("-")[2] in alive:
                continue
            orphan = schema.Orphan("worktree", str(path), "its agent no longer exists")
            for host in dict.fromkeys((me, spawners.get(str(path), me))):  # either's fetch counts; report the last
                if remove and not orphan.gone:
                    orphan.detail = describe_removal(await self._launcher.drop_worktree(path, host)) or "removed"
                    orphan.gone = path not in self._launcher.worktrees()
            found.append(orphan)
        return found

    async def _inboxes(self, session: SessionPorts, remove: bool) -> list[schema.Orphan]:
        """Find the queues of former local agents. Removing one refuses its messages and notifies their senders."""
        host, entities = self._gateway.settings.me.host, self._gateway.roster.entities
        gone = {*await self._executor.store.removed_agents(), *self._gateway.spawns.rows}
        found = []
        for gid in sorted(gone - entities.keys() - self._gateway.roster.starting.keys()):
            owner = InboxQueue(Gid(gid), broadcast=True)
            queue = inbox_queue(host, owner)[0].name
            count = await session.broker.message_count(queue)
            if count is None:
                continue
            orphan = schema.Orphan("inbox", queue, f"{count} messages queued")
            if remove:
                session.inboxes.send_nowait(do.CloseInbox(owner))
                orphan.gone = await _is_reaped(session, queue)
                orphan.detail = "removed" if orphan.gone else "it could not be emptied in time; try again"
            found.append(orphan)
        return found


async def _is_reaped(session: SessionPorts, queue: str) -> bool:
    try:
        with trio.move_on_after(REAP_S):
            while await session.broker.message_count(queue) is not None:  # noqa: ASYNC110 - no event to wait for
                await trio.sleep(POLL_S)
            return True
    except FleetTrioError:
        return False  # the session ended
    return False
