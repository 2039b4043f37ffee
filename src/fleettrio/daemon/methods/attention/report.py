"""The `report` method: every task of a period, on this host and the hosts that it manages.

A task is listed once, from its sender's record. A recipient's record stands in only if the sender's host is not asked.
The duration is the recipient's if possible, because the sender's host may have slept until long after the outcome.
Every host pages in the order of the tasks' ids, so one position continues all of them.
"""

from functools import partial

from msgspec.structs import replace

from fleettrio.core.model.endings import end_reason
from fleettrio.daemon.methods.attention.managed import LIMIT_S, ManagedHosts
from fleettrio.daemon.methods.attention.wording import PREVIEW
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.socket.auth.callers import Caller
from fleettrio.daemon.socket.service import Connection
from fleettrio.daemon.store.history import tasks as stored
from fleettrio.daemon.views.outages import is_at_dialog
from fleettrio.ids import Gid, HostId
from fleettrio.schema.attention import Report, ShowReport, TaskReport
from fleettrio.transports.text.sanitise import one_line


class Reports:
    """The handler for `report`."""

    def __init__(self, executor: Executor, managed: ManagedHosts) -> None:
        self._executor = executor
        self._roster = executor.gateway.roster
        self._here = executor.gateway.settings.me.host
        self._managed = managed

    async def report(self, params: ShowReport, _caller: Caller, _connection: Connection) -> Report:
        if params.senders is not None:
            return await self._local(params, params.senders)
        requests = dict.fromkeys(self._managed.hosts(), replace(params, senders=[]))
        pages, unreached = await self._managed.ask(requests, "report", Report, 3 * LIMIT_S)
        pages[self._here] = await self._local(params, [])
        found: dict[str, TaskReport] = {}
        received: dict[str, TaskReport] = {}
        for host, page in pages.items():
            for task in page.tasks:
                origin = task.sender.rpartition("@")[2]
                records = received if origin != host and origin in pages else found
                records[_position(task)] = replace(task, host=host)
        positions = sorted({*found, *received})
        listed = positions[: params.limit]
        tasks = [self._completed(found[each], received.get(each)) for each in listed if each in found]
        has_more = len(positions) > len(listed) or any(page.after for page in pages.values())
        return Report(tasks, listed[-1] if listed and has_more else "", unreached)

    def _completed(self, task: TaskReport, received: TaskReport | None) -> TaskReport:
        timed = received if received and received.outcome == task.outcome else task
        is_blocked = task.outcome == "delivered" and is_at_dialog(Gid(task.gid), self._executor.gateway)
        return replace(task, duration_ms=timed.duration_ms, is_blocked=is_blocked)

    async def _local(self, params: ShowReport, senders: list[str]) -> Report:
        archive, (msg_id, _, gid) = self._executor.store.history, params.after.partition(" ")
        query = partial(stored.tasks, since=params.since, after=(msg_id, gid), skipped=[self._here, *senders])
        rows = await archive.read(partial(query, limit=params.limit + 1), flush=True)
        parties = {party for row in rows for party in (row.sender, row.gid)}
        former = await archive.former_names([party for party in parties if not self._roster.knows(party)])
        tasks = [self._task(row, former) for row in rows[: params.limit]]
        return Report(tasks, _position(tasks[-1]) if len(rows) > len(tasks) else "")

    def _task(self, row: stored.Task, former: dict[Gid, str]) -> TaskReport:
        def address(gid: Gid, host: HostId) -> str:
            return f"{former[gid]}@{host}" if gid in former else self._roster.address(gid, host)

        ended_at = self._executor.clock.now().wall if row.outcome == "delivered" else row.at
        return TaskReport(
            msg_id=row.msg_id,
            gid=row.gid,
            host=self._here,
            sender=address(row.sender, row.from_host or self._here),
            agent=row.unassigned_to or address(row.gid, row.to_host or self._here),
            outcome=row.outcome,
            reason=end_reason(row.reason, row.detail),
            detail=one_line(row.detail, PREVIEW),
            sent_at=row.ts,
            duration_ms=None if row.delivered_at is None else max(0, ended_at - row.delivered_at),
            request=one_line(row.request, PREVIEW),
            answer=one_line(row.answer, PREVIEW),
            answered_by=row.answered_by,
        )


def _position(task: TaskReport) -> str:
    return f"{task.msg_id} {task.gid}"
