"""Decide what needs the operator on this host.

Items are derived from the current state, so one disappears as soon as its cause does. Only dismissals are stored. A
dismissal names an item and its `since`, so the same agent or task is listed again if it needs the operator again.
"""

import hashlib
import itertools
from collections import Counter
from collections.abc import Callable, Collection, Iterator
from functools import partial
from operator import attrgetter
from pathlib import Path

import trio

from fleettrio.core.fleet.inactive import INACTIVE
from fleettrio.core.gateway import Gateway
from fleettrio.core.inbound.control_summary import ALL
from fleettrio.core.model.endings import INTERRUPTED, end_reason
from fleettrio.core.model.notices import request_of
from fleettrio.core.model.outcome import is_given_up
from fleettrio.core.model.rows import CALL, SIZE_SEPARATOR, AgentStatus, InboxRow, InboxState, SentState
from fleettrio.core.state.clock_guard import RESTORED
from fleettrio.core.tasks.availability import needs_person
from fleettrio.daemon.agents.launch.worktree_records import unfetched_in
from fleettrio.daemon.methods.attention.runs import is_unfinished, needs_operator, run_items
from fleettrio.daemon.methods.attention.wording import PREVIEW
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.store import attention as stored
from fleettrio.daemon.views.holds import NEEDS_OPERATOR
from fleettrio.daemon.views.outages import unavailable_view
from fleettrio.ids import Gid, HostId, MsgId, short_id
from fleettrio.schema.attention import Attention, AttentionItem
from fleettrio.schema.runs import RunSummary
from fleettrio.transports.text.sanitise import one_line
from fleettrio.wire.kinds import MESSAGE_KINDS, Kind

KINDS = (
    *("unreached", "question", "blocked", "unavailable", "held", "stalled", INACTIVE),
    *("run", "unfetched", "task", "unknown", "message", "more"),
)
MAX_PER_KIND = 100
_QUICK_SCAN_S, _REST_FACTOR = 0.05, 20
"""A slower scan of the outbox is reused for this many times as long as it took, which bounds the cost of polling."""


def rank(item: AttentionItem) -> tuple[int, int]:
    """Return the sort key of an item: those that stop work come first, and then the oldest."""
    return KINDS.index(item.kind) if item.kind in KINDS else len(KINDS), item.since


class LocalItems:
    """This host's items, without their wording. `summaries` describes its runs, and blocks."""

    def __init__(self, executor: Executor, summaries: Callable[[], list[RunSummary]], worktrees: Path) -> None:
        self._worktrees = worktrees
        self._summaries = summaries
        self._executor = executor
        self._gateway = executor.gateway
        self._store = executor.store
        self._me = executor.gateway.settings.me
        self._unanswered: list[stored.Unanswered] = []
        self._former_names: dict[Gid, str] = {}
        self._scanned_commits, self._next_scan = -1, 0.0

    async def runs(self) -> list[AttentionItem]:
        return run_items(await trio.to_thread.run_sync(self._summaries))

    async def listed(self) -> Attention:
        """Return the newest items of each kind, and one that counts the others."""
        items = list[AttentionItem]()
        runs = await self.runs()
        for kind, group in itertools.groupby(sorted(await self._all(runs), key=rank), attrgetter("kind")):
            found = [*group]
            items += found[-MAX_PER_KIND:]
            if (count := len(found) - MAX_PER_KIND) > 0:
                items.append(AttentionItem(id=kind, kind="more", host=self._me.host, reason=kind, count=count))
        unread = [item for item in items if item.kind in ("question", "message")]
        bodies = await self._store.messages([(MsgId(item.msg_id), self._me.human) for item in unread])
        for item, message in zip(unread, bodies, strict=True):
            item.preview = one_line(message.body, PREVIEW) if message else ""
        return Attention(items, [*filter(is_unfinished, runs)])

    async def dismiss(self, names: Collection[str]) -> tuple[int, list[str]]:
        """Dismiss the items with these ids or kinds. Return their number, and the ids that name nothing."""
        items = await self._all(await self.runs())
        items = [item for item in items if item.id in names or item.kind in names or "all" in names]
        await self._store.dismiss({item.id: item.since for item in items}, self._executor.clock.now().wall)
        return len(items), sorted(set(names) - {"all", *KINDS, *(item.id for item in items)})

    async def _all(self, runs: list[AttentionItem]) -> list[AttentionItem]:
        unanswered = await self._unanswered_tasks()
        dismissed = await self._store.dismissed()  # second, since a delegate may retire during the scan
        tasks = [self._task(task) for task in unanswered if task.msg_id not in dismissed]
        items = [*self._agents(), *self._held(), *self._stalls(), *self._inactive(), *self._unread(), *tasks]
        items += self._restored()
        items += unknown_items(self._gateway)
        items += filter(needs_operator, runs)
        items += self._unfetched()
        return [item for item in items if dismissed.get(item.id) != item.since]

    def _agents(self) -> Iterator[AttentionItem]:
        now = self._executor.clock.now().wall
        for entity in self._gateway.roster.entities.values():
            if self._gateway.delegations.over(entity.gid):
                continue
            item = partial(AttentionItem, host=self._me.host, agent=f"{entity.name}@{self._me.host}")
            if entity.unavailable and (outage := unavailable_view(entity, self._gateway, now)):
                yield item(
                    id=_id("unavailable", entity.gid, needs_person(entity.unavailable, entity.outage_tries)),
                    kind="unavailable",
                    since=entity.outage_since,
                    target=f"{entity.name}@{self._me.host}",
                    reason=outage.reason,
                    until=outage.until or 0,
                    preview=outage.text,
                )
            elif entity.status == AgentStatus.BLOCKED:
                yield item(id=_id("blocked", entity.gid), kind="blocked", since=entity.since)

    def _held(self) -> Iterator[AttentionItem]:
        """Yield one item for each conversation in a loop, and for each pause that holds messages."""
        pauses, first, counts = self._gateway.pauses, dict[tuple[str, str], InboxRow](), Counter[tuple[str, str]]()
        for row in self._gateway.ledger.waiting():
            if (reason := pauses.hold_reason(row)) in NEEDS_OPERATOR and reason != RESTORED:
                hold = reason, pause.target if (pause := pauses.for_message(row)) else row.trace_id
                first[hold] = min(first.get(hold, row), row, key=attrgetter("seq"))
                counts[hold] += 1
        for (reason, target), row in first.items():
            yield AttentionItem(
                id=_id(reason, target),
                kind="held",
                host=self._me.host,
                since=row.arrived_at,
                agent=self._gateway.roster.address(row.gid, self._me.host),
                msg_id=row.msg_id,
                trace_id=row.trace_id,
                target=self._resume_target(target),
                reason=reason,
                count=counts[reason, target],
                preview=row.detail,
            )

    def _restored(self) -> Iterator[AttentionItem]:
        """Yield one item for all the messages that a restored store holds."""
        gateway, host = self._gateway, self._me.host
        queued = [row for row in gateway.ledger.waiting() if row.held == RESTORED]
        if count := len(queued) + len(gateway.scheduler.held()):
            yield AttentionItem(
                id=_id(RESTORED, host),
                kind="held",
                host=host,
                since=gateway.clock_guard.store_created_at,
                target=f"@{host}",
                reason=RESTORED,
                count=count,
            )

    def _resume_target(self, target: str) -> str:
        roster = self._gateway.roster
        if roster.knows(Gid(target)):
            return roster.address(Gid(target), HostId(""))
        return "" if target == ALL else f"@{target}" if roster.is_fleet_host(HostId(target)) else target

    def _stalls(self) -> Iterator[AttentionItem]:
        stalls = self._gateway.components.stalls
        for stall in stalls.lasting(self._executor.clock.now()):
            yield AttentionItem(
                id=_id("stalled", stall.subject),
                kind="stalled",
                host=self._me.host,
                since=stalls.began(stall),
                agent=stall.subject.partition(" ")[2],
                msg_id=stall.task.msg_id if stall.task else "",
                trace_id=stall.task.trace_id if stall.task else "",
                target=stall.exited,
                reason=stall.reason,
                preview=stall.cause or f"{stall.text}; {stall.advice}",
            )

    def _inactive(self) -> Iterator[AttentionItem]:
        activity = self._gateway.activity
        for gid, since in activity.inactive(self._executor.clock.now()).items():
            task = activity.oldest_task(gid)
            yield AttentionItem(
                id=_id(INACTIVE, gid),
                kind=INACTIVE,
                host=self._me.host,
                since=since,
                agent=self._gateway.roster.address(gid, HostId("")),
                trace_id=task.trace_id if task else "",
                preview=f"it waits for {task.waits_for}" if task and task.waits_for else "",
            )

    def _unfetched(self) -> Iterator[AttentionItem]:
        host = self._me.host
        for folder, since in unfetched_in(self._worktrees).items():
            agent = f"{folder.rpartition('-')[0]}@{host}"
            yield AttentionItem(id=_id("unfetched", folder), kind="unfetched", host=host, since=since, agent=agent)

    def _unread(self) -> Iterator[AttentionItem]:
        """Yield the open questions and queued messages. A notice about a task is left to that task's item."""
        for row in self._gateway.ledger.rows.values():
            if row.gid != self._me.human or request_of(row, self._me.gid):
                continue
            is_question = row.kind == Kind.ASK
            is_queued = row.state is InboxState.WAITING and row.when != CALL
            if is_question or (is_queued and not self._gateway.files.receiver.hold_reason(row)):
                yield AttentionItem(
                    id=short_id(row.msg_id),
                    kind="question" if is_question else "message",
                    host=self._me.host,
                    since=row.arrived_at,
                    agent=self._gateway.leads.correspondent(row),
                    msg_id=row.msg_id,
                    trace_id=row.trace_id,
                    until=row.expires_at if is_question else 0,
                )

    async def _unanswered_tasks(self) -> list[stored.Unanswered]:
        commits, started = self._store.commits, trio.current_time()
        if commits != self._scanned_commits and started >= self._next_scan:
            tasks = await self._store.history.read(stored.unanswered)
            tasks = [task for task in tasks if self._needs_operator(task)]
            self._former_names = await self._store.history.former_names({task.gid for task in tasks})
            self._unanswered, self._scanned_commits = tasks, commits
            took_s = trio.current_time() - started
            self._next_scan = started + _REST_FACTOR * max(0.0, took_s - _QUICK_SCAN_S)
        return self._unanswered

    def _needs_operator(self, task: stored.Unanswered) -> bool:
        """Leave a delegate's tasks to it. An agent knows of an interrupt: it asked for it, or has had a notice."""
        if end_reason(task.reason, task.detail) == INTERRUPTED:
            return task.sender == self._me.human
        return task.sender not in self._gateway.delegations.by_gid

    def _task(self, task: stored.Unanswered) -> AttentionItem:
        roster = self._gateway.roster
        former = not roster.knows(task.gid) and self._former_names.get(task.gid)
        agent = f"{former}@{task.to_host or self._me.host}" if former else roster.address(task.gid, task.to_host)
        return AttentionItem(
            id=_id(task.msg_id, task.gid) if task.kind == Kind.BROADCAST else short_id(task.msg_id),
            kind="task",
            host=self._me.host,
            since=task.at,
            agent=task.unassigned_to or agent,
            msg_id=task.msg_id,
            trace_id=task.trace_id,
            state=task.outcome,
            reason=end_reason(task.reason, task.detail),
            preview=task.about.partition(SIZE_SEPARATOR)[0],
        )


def unknown_items(gateway: Gateway) -> Iterator[AttentionItem]:
    """Yield the sent messages and requests without an outcome that the broker has lost, or that have expired."""
    for row in gateway.outbox.rows.values():
        is_lost = row.state is SentState.UNKNOWN and (is_given_up(row) or row.at >= row.expires_at)
        if is_lost and row.sender not in gateway.delegations.by_gid:
            is_message = row.kind in MESSAGE_KINDS
            yield AttentionItem(
                id=_id("unknown", *row.key),
                kind="unknown",
                host=gateway.settings.me.host,
                since=row.ts,
                agent=gateway.leads.correspondent(row) if is_message else row.to_host,
                msg_id=row.msg_id,
                trace_id=row.trace_id,
                target="" if is_message else row.kind.lower(),
                state=row.state,
                reason=row.reason,
                preview=row.about.partition(SIZE_SEPARATOR)[0],
            )


def _id(*parts: object) -> str:
    return hashlib.blake2s(repr(parts).encode(), digest_size=4).hexdigest()
