"""The caller's open and failed tasks, from which a lead continues after it has lost its context."""

import sqlite3
import sys
from collections.abc import Sequence
from typing import Any, NamedTuple

from fleettrio.client.line_keys import given_key
from fleettrio.core.model.outcome import Outcome, may_get_reply, outcome_of
from fleettrio.core.model.requests import CallAgain
from fleettrio.core.model.rows import Key, SentRow
from fleettrio.core.state.open_requests import awaits_reply
from fleettrio.daemon.agents.activity_watch import sample_activity
from fleettrio.daemon.mcp.context import Call, ToolResult
from fleettrio.daemon.mcp.formatting import (
    HELD,
    NO_MEMBERS,
    POLL_AGAIN,
    fitting,
    has_empty_pool,
    needs_operator,
    sent_entries,
    wakes,
)
from fleettrio.daemon.store.history.own_tasks import unsettled_tasks
from fleettrio.daemon.store.history.progress import keys_between
from fleettrio.daemon.views.awaited import Awaited
from fleettrio.daemon.views.lookup import Lookup
from fleettrio.daemon.views.messages import sent_view
from fleettrio.daemon.views.reruns import may_rerun
from fleettrio.daemon.views.times import ago
from fleettrio.ids import Gid
from fleettrio.schema import MessageView

_MAX_LISTED = 100
_MAX_DELAYED = 8
_FAILED = (Outcome.ENDED, Outcome.FAILED, Outcome.EXPIRED)


class _Tasks(NamedTuple):
    open: list[SentRow]
    """Oldest first. A task is open until its sender has the reply."""
    failed: list[SentRow]
    """Newest first."""

    @property
    def counts(self) -> dict[str, int]:
        return {"open": len(self.open), "failed": len(self.failed)}

    @property
    def total(self) -> str:
        return f"Your tasks: {len(self.open)} open, {len(self.failed)} failed."


async def _load(call: Call) -> _Tasks:
    gid = Gid(call.caller.gid)
    tasks = _Tasks([], [])
    for row in await call.context.executor.store.history.read(lambda store: unsettled_tasks(store, gid), flush=True):
        if row.answered_by or may_get_reply(row):
            tasks.open.append(row)
        else:
            tasks.failed.append(row)
    tasks.failed.reverse()
    return tasks


def _views(call: Call, rows: Sequence[SentRow]) -> list[MessageView]:
    gateway = call.context.executor.gateway
    now = call.context.executor.clock.now()
    awaited = Awaited(gateway, now)
    return [awaited.view(sent_view(row, gateway, now.wall, tools=True), row, tools=True) for row in rows]


async def clear_failed(call: Call, message_id: str) -> list[SentRow]:
    """Stop listing a task that has failed, unless a recipient may still answer it. Return the rows that failed."""
    executor = call.context.executor
    rows = [row for row in await Lookup(executor).all_sent(message_id, Gid(call.caller.gid)) if not row.is_head]
    failed = [row for row in rows if row.wants_reply and outcome_of(row) in _FAILED]
    if not failed or any(map(may_get_reply, rows)):
        return []
    await executor.store.dismiss({failed[0].msg_id: 0}, executor.clock.now().wall)
    return failed


async def expect_questions(call: Call) -> None:
    """Keep questions for a caller that has open tasks and polls for their results."""
    if not wakes(call):
        await call.context.executor.handle(CallAgain(f"tasks of {call.caller.gid}", Gid(call.caller.gid)))


async def outlook(call: Call, *, is_empty: bool) -> dict[str, Any]:
    """Return the keys of a poll's result that say what is still to come, and whether to poll again."""
    tasks = await _load(call)
    data: dict[str, Any] = {"tasks": tasks.counts} if any(tasks) else {}
    steps = [tasks.total] if any(tasks) else ["You have no open tasks."]
    if tasks.failed or (tasks.open and is_empty):
        steps.append("fleet_trace() lists them.")
    views = _views(call, tasks.open[:_MAX_LISTED])
    held = [view for view in views if needs_operator(view)]
    if is_empty and (delayed := held or [view for view in views if view.wait_reason]):
        data["sent"] = sent_entries(call, delayed[:_MAX_DELAYED])
        if held:
            data["held"] = [view.short for view in held]
            steps.append(HELD.format(ids=", ".join(data["held"])))
    stranded = [view.pool for view in views if has_empty_pool(call, view)]
    if stranded:
        steps.append(NO_MEMBERS.format(pools=", ".join(sorted(set(stranded)))))
    if wakes(call):
        if is_empty:
            steps.append("No messages. You can end your turn; new messages will wake you.")
    elif len(held) + len(stranded) < len(tasks.open):
        steps.append(POLL_AGAIN)
        await expect_questions(call)
    elif is_empty:
        steps.append("No messages. Poll again only if you wait for new work.")
    return {**data, "next": call.interface.qualify(" ".join(steps))}


async def list_tasks(call: Call, offset: int) -> ToolResult:
    """List one page of the caller's tasks, the open ones first."""
    tasks = await _load(call)
    rest = [*tasks.open, *tasks.failed][offset:]
    rows = rest[:_MAX_LISTED]
    views = _views(call, rows)
    keys = await _keys(call, [row for row in tasks.failed if may_rerun(row) and not row.files])
    activity = await last_activity(call, rows)
    entries = sent_entries(call, views)
    for row, view, entry in zip(rows, views, entries, strict=True):
        entry["begins"] = view.preview
        if row.answered_by:
            entry["says"] = call.interface.qualify("answered; fleet_poll returns the reply")
        if row.key in activity:
            entry["last_activity"] = activity[row.key]
        if row.pool and not row.is_unassigned:
            entry["pool"] = row.pool
        if row.msg_id in keys:
            entry["key"] = keys[row.msg_id]
    entries = fitting(call, entries)
    steps = [tasks.total]
    if more := len(rest) - len(entries):
        steps.append(f"{more} more: fleet_trace(offset={offset + len(entries)}).")
    if any("key" in entry for entry in entries):
        steps.append(
            "To repeat the failed tasks of a key: fleet_send with to, key and rerun_failed, but no text. "
            "For a pool's tasks, pass the pool as to, with any."
        )
    if tasks.failed:
        steps.append("fleet_cancel clears a failed task that you have given up or sent again as a new one.")
    if tasks.open:
        steps.append("fleet_poll returns the results.")
    next_step = call.interface.qualify(" ".join(steps))
    data = {"tasks": tasks.counts, "sent": entries, "more": more, "next": next_step}
    lines = [status_line(f'{entry["id"]} "{entry["begins"]}"', entry) for entry in entries]
    return ToolResult(data, "\n".join([*lines, next_step]))


def status_line(subject: str, entry: dict[str, Any]) -> str:
    """Format an entry of `fleet_trace`."""
    notes = "".join(
        f" · {key.replace('_', ' ')} {entry[key]}" for key in ("last_activity", "pool", "key") if key in entry
    )
    progress = f"\n{entry['progress']}" if "progress" in entry else ""
    return f"{subject} to {entry['to']}: {entry['says']}{notes}{progress}"


async def last_activity(call: Call, rows: Sequence[SentRow]) -> dict[Key, str]:
    """Say when the agent of each running task last showed activity. Other hosts report only a long silence."""
    executor = call.context.executor
    roster = executor.gateway.roster
    running = [row for row in rows if awaits_reply(row)]
    for gid in {row.gid for row in running if row.gid in roster.entities}:
        await sample_activity(gid, executor)
    now = executor.clock.now().wall

    def describe(row: SentRow) -> str:
        is_local = row.gid in roster.entities
        at = executor.gateway.activity.active_at(row.gid) if is_local else roster.inactive.since.get(row.gid)
        return f"{ago(at, now)} ago" if at else f"not reported since the delivery {ago(row.at, now)} ago"

    return {row.key: describe(row) for row in running}


async def _keys(call: Call, rows: Sequence[SentRow]) -> dict[str, str]:
    """Return the key of each of these tasks that has one."""
    ids = {row.msg_id for row in rows}

    def read(store: sqlite3.Connection) -> dict[str, str]:
        keys = keys_between(store, min(row.ts for row in rows), sys.maxsize)
        return {each: given_key(key) for key, _, listed in keys for each in listed if each in ids}

    return await call.context.executor.store.history.read(read) if rows else {}
