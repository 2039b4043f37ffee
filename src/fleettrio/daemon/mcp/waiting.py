"""Wait for the replies to sent messages, or for their delivery, and format the outcome."""

import json
from collections.abc import Iterator, Sequence
from typing import Any

import trio

from fleettrio.client.tracker import Tracker
from fleettrio.daemon.mcp.context import Call, ToolResult
from fleettrio.daemon.mcp.formatting import (
    HELD,
    MIN_MESSAGE_BUDGET,
    NO_MEMBERS,
    all_failed,
    budget_for,
    has_empty_pool,
    messages_result,
    needs_operator,
    report,
    sent_entries,
    timeout_result,
    wakes,
)
from fleettrio.daemon.mcp.own_tasks import expect_questions
from fleettrio.errors import is_failure
from fleettrio.ids import Gid
from fleettrio.schema import InboxMessage, MessageView, Waited
from fleettrio.wire.envelope import Kind

_REPLY_OVERHEAD = 600
"""An estimate of the size of a reply's frame."""
_MAX_WAITING = 8
"""The number of a batch's messages for which a result says what they wait for."""


async def wait_for(call: Call, ids: list[str], until: str, wait_s: float, *, gathers: bool = False) -> ToolResult:
    """Wait for the first reply or, with `gathers`, for as many as fit in the result. A question or hold ends it."""
    progress = _Progress(call, until, gathers=gathers)

    async def attempt(limit_s: float) -> bool:
        deadline = trio.current_time() + limit_s
        while True:
            awaited = progress.tracker.ids or ids
            limit_s = max(0.0, deadline - trio.current_time())
            most = max(1, progress.room // MIN_MESSAGE_BUDGET) if gathers else None
            progress.add(await call.request("wait", ids=awaited, until=until, limit_s=limit_s, max_answers=most))
            if progress.is_over or trio.current_time() >= deadline:
                return progress.is_over

    await call.checkpoint({"re": ids, "wait_s": wait_s, **({"all": True} if gathers else {})}, until)
    await call.poll_with_progress(wait_s, attempt)
    if until == "answer" and progress.tracker.pending:
        await expect_questions(call)
    return await progress.result()


def own_task_warnings(call: Call, sent: Sequence[MessageView]) -> list[str]:
    """Warn a model that has not waited if its own task does not stay open for the replies to `sent`."""
    ids = sorted({view.short for view in sent if not view.exit_code and not view.answered_by})
    if not ids or not _turn_answers_a_task(call):
        return []
    poll = call.interface.qualify(f"fleet_poll(re={json.dumps(ids)})")
    return [f"if you end your turn now, your last message answers your own task; to wait for the reply first: {poll}"]


def _turn_answers_a_task(call: Call) -> bool:
    tasks = call.context.executor.gateway.tasks.of(Gid(call.caller.gid))
    return any(task.is_in_turn and not task.pending.has_work for task in tasks)


def _with_total(result: ToolResult, views: Sequence[MessageView]) -> ToolResult:
    failed = sum(is_failure(view.exit_code) for view in views)
    answered = sum(bool(view.answered_by) and not view.exit_code for view in views)
    total = f"{answered} of {len(views)} answered, {failed} failed"
    return ToolResult({**result.data, "total": total}, f"{result.text}\n{total}", result.is_error)


class _Progress:
    """The accumulated results of the `wait` calls of one tool call."""

    def __init__(self, call: Call, until: str, *, gathers: bool) -> None:
        self.tracker = Tracker(until)
        self.room = budget_for(call)
        """The space that is left in the result."""
        self._call = call
        self._gathers = gathers
        self._messages: list[InboxMessage] = []
        """The replies and questions that were offered to this call."""
        self._cursor = 0
        self.is_over = False
        """Whether to return now, although there may be time left."""

    def add(self, waited: Waited) -> None:
        self.tracker.add_waited(waited)
        self._messages += [*waited.answers, *waited.questions]
        self.room -= sum(len(answer.body) + _REPLY_OVERHEAD for answer in waited.answers)
        self._cursor = max(self._cursor, waited.cursor)
        has_enough = self.room < MIN_MESSAGE_BUDGET if self._gathers else bool(waited.answers)
        pending = self.tracker.pending
        self.is_over = has_enough or bool(waited.questions) or not pending or any(map(needs_operator, pending))

    async def result(self) -> ToolResult:
        """Format the outcome: replies, questions that must be answered first, holds, or a timeout.

        Replies that were read before are repeated only if nothing is new or pending. Otherwise `sent` has their ids.
        """
        views, pending, messages = self.tracker.outcomes, self.tracker.pending, self._messages
        if not messages and not pending:
            messages = self.tracker.replies[: self.room // (2 * MIN_MESSAGE_BUDGET)]  # leaves room for `sent`
            if not messages:
                return report(self._call, views)
        listed, unlisted = self._noteworthy(messages) if self._gathers else (views, 0)
        sent: dict[str, Any] = {"sent": sent_entries(self._call, listed)}
        steps = []
        if unlisted:
            steps.append(f"{unlisted} more are delayed or have progress; poll an id by itself for its status.")
        if free := [view for view in pending if not needs_operator(view)]:
            steps += self._pending_steps(free, has_messages=bool(messages))
        if held := sorted({view.short for view in pending if needs_operator(view)}):
            sent["held"] = held
            steps.append(HELD.format(ids=", ".join(held)))
        next_step = self._call.interface.qualify(" ".join(steps))
        if messages:
            extra = {**sent, "next": next_step} if steps else sent
            result = await messages_result(self._call, messages, self._cursor, extra)
            result = ToolResult(result.data, result.text, all_failed(views) and not pending)
        else:
            result = timeout_result(sent, next_step)
        if self._gathers and self.tracker.until == "answer":
            result = _with_total(result, views)
        return result

    def _noteworthy(self, messages: Sequence[InboxMessage]) -> tuple[list[MessageView], int]:
        """Return the sent messages that need a status beside `messages`, and how many more did not fit."""
        omitted = {reply.msg_id for reply in self.tracker.replies} - {message.msg_id for message in messages}
        noteworthy = [
            view
            for view in self.tracker.outcomes
            if view.exit_code or (view.state == "held" and view.reason) or view.answered_by in omitted
        ]
        waiting = [
            view for view in self.tracker.pending if (view.wait_reason or view.progress) and view not in noteworthy
        ]
        return noteworthy + waiting[:_MAX_WAITING], len(waiting[_MAX_WAITING:])

    def _pending_steps(self, pending: Sequence[MessageView], *, has_messages: bool) -> Iterator[str]:
        """Say what to do about pending messages that do not need the operator."""
        done = "Scheduled" if all(view.state == "scheduled" for view in pending) else "Sent"
        yield "More replies are pending." if has_messages else f"{done}. Do not resend."
        if pools := sorted({view.pool for view in pending if has_empty_pool(self._call, view)}):
            yield NO_MEMBERS.format(pools=", ".join(pools))
        yield self._next_step(pending)

    def _next_step(self, pending: Sequence[MessageView]) -> str:
        ids = sorted({view.short for view in pending})
        if self.tracker.until != "answer":
            return f"To check later, call fleet_trace with id {', '.join(ids)}."
        poll = f"fleet_poll(re={json.dumps(ids)}{', all=true' if self._gathers else ''})"
        if not wakes(self._call) or any(view.kind == Kind.ASK for view in pending):
            return f"To keep waiting: {poll}"
        if _turn_answers_a_task(self._call):
            return f"If you end your turn, your last message answers your own task. To keep waiting: {poll}"
        tasks = self._call.context.executor.gateway.tasks.of(Gid(self._call.caller.gid))
        stays = "your own task stays open, and " if any(task.is_in_turn for task in tasks) else ""
        return (
            f"You can end your turn: {stays}any outcome, a reply or a failure, will wake you. Or keep waiting: {poll}"
        )
