"""Wait for the replies to sent messages, or for their delivery, and format the outcome."""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Any

import trio

from fleettrio.client.rivals import view_key, without_losers
from fleettrio.core.inbound.push import SCREEN
from fleettrio.daemon.api.mcp.context import Call, ToolResult
from fleettrio.daemon.api.mcp.formatting import (
    MIN_MESSAGE_BUDGET,
    budget_for,
    messages_result,
    report,
    sent_entries,
    timeout_result,
    wakes,
    with_warnings,
)
from fleettrio.daemon.api.views.holds import NEEDS_OPERATOR
from fleettrio.errors import is_failure
from fleettrio.schema import InboxMessage, MessageView, Waited
from fleettrio.wire.envelope import Kind

__all__ = ("Progress", "wait_for")

_HELD = "Held until an operator acts: {ids}. Do not resend or poll for it; tell the user why, as given in its status."
_REPLY_OVERHEAD = 600
"""An estimate of the size of a reply's frame."""


async def wait_for(call: Call, ids: list[str], until: str, wait_s: float, *, gathers: bool = False) -> ToolResult:
    """Wait for the first reply or, with `gathers`, for as many as fit in the result. A question or hold ends it."""
    progress = Progress(call, until, gathers=gathers)

    async def attempt(limit_s: float) -> bool:
        deadline = trio.current_time() + limit_s
        while True:
            awaited = sorted({view.msg_id for view in progress.pending}) or ids
            limit_s = max(0.0, deadline - trio.current_time())
            most = max(1, progress.room // MIN_MESSAGE_BUDGET) if gathers else None
            progress.add(await call.request("wait", ids=awaited, until=until, limit_s=limit_s, max_answers=most))
            if progress.is_over or trio.current_time() >= deadline:
                return progress.is_over

    await call.checkpoint({"re": ids, "wait_s": wait_s, **({"all": True} if gathers else {})}, until)
    await call.poll_with_progress(wait_s, attempt)
    return await progress.result()


class Progress:
    """The accumulated results of the `wait` calls of one tool call."""

    def __init__(self, call: Call, until: str = "answer", *, gathers: bool = False) -> None:
        self.room = budget_for(call)
        """The space that is left in the result."""
        self._call = call
        self._until = until
        self._gathers = gathers
        self._views: dict[tuple[str, str], MessageView] = {}
        self._messages: list[InboxMessage] = []
        self._cursor = 0
        self._is_done = False
        self._has_question = False

    def add(self, waited: Waited) -> None:
        self._views |= {view_key(view): view for view in waited.messages}
        self._messages += [*waited.answers, *waited.questions]
        self.room -= sum(len(answer.body) + _REPLY_OVERHEAD for answer in waited.answers)
        self._cursor = max(self._cursor, waited.cursor)
        self._is_done = waited.done and not (self._gathers and waited.answers)
        self._has_question = bool(waited.questions)

    @property
    def views(self) -> list[MessageView]:
        """The latest statuses, without those of the copies that lost a claim."""
        return without_losers(self._views.values())

    @property
    def pending(self) -> list[MessageView]:
        return [view for view in self.views if not (view.answered_by or is_failure(view.exit_code) or view.is_head)]

    @property
    def is_over(self) -> bool:
        """Whether to return now, although there may be time left."""
        pending = self.pending
        is_full = self.room < MIN_MESSAGE_BUDGET
        return self._is_done or self._has_question or is_full or not pending or any(map(_needs_operator, pending))

    async def result(self) -> ToolResult:
        """Format the outcome: replies, questions that must be answered first, holds, or a timeout."""
        views, pending = self.views, self.pending
        if not self._messages and (self._is_done or not pending):
            return report(self._call, views)
        noteworthy = [view for view in views if view.exit_code or (view.state == "held" and view.reason)]
        sent: dict[str, Any] = {"sent": sent_entries(self._call, noteworthy if self._gathers else views)}
        steps = []
        if free := [view for view in pending if not _needs_operator(view)]:
            steps.append(f"{'More replies are pending' if self._messages else 'Sent. Do not resend'}.")
            steps.append(self._next_step(free))
        if held := sorted({view.short for view in pending if _needs_operator(view)}):
            sent["held"] = held
            steps.append(_HELD.format(ids=", ".join(held)))
        next_step = self._call.interface.qualify(" ".join(steps))
        if self._messages:
            extra = {**sent, "next": next_step} if steps else sent
            result = await messages_result(self._call, self._messages, self._cursor, extra)
        else:
            result = timeout_result(sent, next_step)
        return with_warnings(result, (view.encryption_warning for view in views))

    def _next_step(self, pending: Sequence[MessageView]) -> str:
        ids = sorted({view.short for view in pending})
        if self._until != "answer":
            return f"To check later, call fleet_trace with id {', '.join(ids)}."
        poll = f"fleet_poll(re={json.dumps(ids)}{', all=true' if self._gathers else ''})"
        if wakes(self._call) and not any(view.kind == Kind.ASK for view in pending):
            return f"You can end your turn; replies will wake you. Or keep waiting: {poll}"
        return f"To keep waiting: {poll}"


def _needs_operator(view: MessageView) -> bool:
    return view.state == "held" and view.reason in (*NEEDS_OPERATOR, SCREEN)
