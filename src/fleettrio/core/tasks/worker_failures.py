"""End a task whose worker reports that it has failed, in place of a reply.

Like a reply, the report acknowledges the message, and no later turn answers it. The model that makes it knows that the
task is over, so nothing is withdrawn. Repeating it changes nothing.
"""

from __future__ import annotations

from fleettrio.core.fleet.roster import Roster
from fleettrio.core.inbound.inbox import Inbox
from fleettrio.core.model.actions import Action, Fail, Resolve
from fleettrio.core.model.handlers import Handlers
from fleettrio.core.model.requests import FailureReported
from fleettrio.core.model.rows import DELIVERED_STATES, Answer, InboxRow, InboxState
from fleettrio.core.state.receipt_queue import MAX_SINGLE_DETAIL
from fleettrio.core.tasks.open_tasks import OpenTasks
from fleettrio.errors import FAILED, USAGE
from fleettrio.ids import Now, short_id
from fleettrio.wire.envelope import Kind

__all__ = ("WorkerFailures",)

_RECEIVED = DELIVERED_STATES | {InboxState.INJECTING, InboxState.UNCONFIRMED, InboxState.OFFERED}
_CUT = " […] "


class WorkerFailures:
    """Handles `FailureReported`. Its result is a tuple of warnings."""

    def __init__(self, roster: Roster, inbox: Inbox, tasks: OpenTasks) -> None:
        self._roster = roster
        self._inbox = inbox
        self._tasks = tasks
        self.handlers: Handlers = {FailureReported: self.report}

    def report(self, event: FailureReported, now: Now) -> list[Action]:
        ledger = self._inbox.ledger
        row = ledger.get(event.original.key) or event.original
        if error := _refusal(event.call, row):
            return [error]
        has_ended = row.answer is Answer.ENDED and row.state is not InboxState.UNCONFIRMED
        actions = self._inbox.confirm_by_reply(row, now)
        if row.wants_reply:
            detail = None if has_ended else _fit(event.text)
            actions += self._tasks.failed_by_worker(ledger.get(row.key) or row, detail, now)
        return [*actions, Resolve(event.call, self._warnings(row))]

    def _warnings(self, row: InboxRow) -> tuple[str, ...]:
        short, host = short_id(row.msg_id), row.from_host
        if not row.wants_reply:
            return (f"{short} wants no reply, so its sender is not told of the failure",)
        is_earlier_release = not self._roster.is_local(host) and self._roster.body_limit_of(host) is None
        if row.state is InboxState.DRAINED and not row.answer and is_earlier_release:
            return (f"{host} may run an earlier release, which ignores the failure of an acknowledged message",)
        return ()


def _refusal(call: int, row: InboxRow) -> Fail | None:
    short = short_id(row.msg_id)
    if row.kind == Kind.ASK:
        hint = "answer it, and say what went wrong"
        return Fail(call, USAGE, "usage", f"{short} is a question, and only a task can fail", hint)
    if row.answer in (Answer.REPLIED, Answer.AUTO):
        return Fail(call, FAILED, "already-answered", f"{short} has been answered", "send a correction as a reply")
    if row.state not in _RECEIVED and not (row.state is InboxState.WAITING and row.repeat):
        text = f"{short} has not been delivered, so it cannot fail"
        return Fail(call, FAILED, "not-taken", text, "fleettrio inbox --take", tool_hint="call fleet_poll first")
    return None


def _fit(text: str) -> str:
    """Keep both ends of a long text, since a traceback has its cause last."""
    part = (MAX_SINGLE_DETAIL - len(_CUT)) // 2
    return text if len(text) <= MAX_SINGLE_DETAIL else text[:part] + _CUT + text[-part:]
