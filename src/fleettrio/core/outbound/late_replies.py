"""Give a pool task one result, although a member that it has left may still reply.

Rules:
1. Such a *late reply* is held while the task may still get another answer, since a model that was told to drop a task
   may only be acknowledging that. The hold ends once no member has worked on the task for `MAX_HOLD_S`.
2. If the task is answered, the late reply is `superseded`, and remains in the history.
3. Otherwise it is the answer: the task's row moves back to its author, and the reply is delivered as usual.
"""

from collections.abc import Callable

import msgspec

from fleettrio.core.fleet.roster import Roster
from fleettrio.core.inbound.gate import Hold
from fleettrio.core.model.actions import Action
from fleettrio.core.model.handlers import TimerHandlers
from fleettrio.core.model.outcome import may_get_reply
from fleettrio.core.model.rows import InboxRow, InboxState, SentRow, SentState
from fleettrio.core.model.timers import Timers
from fleettrio.core.outbound.handoffs import back_at, handoffs_of, leaving
from fleettrio.core.outbound.pool_members import Members
from fleettrio.core.state.ledger import Ledger
from fleettrio.core.state.outbox import Outbox
from fleettrio.ids import MsgId, Now, Seconds, short_id
from fleettrio.wire.kinds import Kind

MAX_HOLD_S, CHECK_S = 600.0, 10.0
_TIMER = "late-reply"
_HELD = Hold("another member may still answer the task", allows_overtaking=True)


class LateReplies:
    """Decides whether each late reply is delivered."""

    def __init__(
        self,
        roster: Roster,
        members: Members,
        outbox: Outbox,
        ledger: Ledger,
        timers: Timers,
        *,
        is_suspended: Callable[[], bool],
    ) -> None:
        self._roster = roster
        self._outbox = outbox
        self._ledger = ledger
        self._timers = timers
        self._members = members
        self._worked_at: dict[MsgId, Seconds] = {}
        """For each task with a held reply, when the hold began or a member was last seen working on it."""
        self._is_suspended = is_suspended
        self.timer_handlers: TimerHandlers = {_TIMER: lambda name, now: self._review(MsgId(name[0]), now)}

    def start(self, now: Now) -> None:
        """Review the late replies that are queued, at start-up and after a store failure."""
        for row in self._ledger.waiting():
            self.check(row, now)

    def check(self, row: InboxRow, now: Now) -> Hold | None:
        """Hold a late reply until it has been reviewed. A delivery policy for `core.inbound.gate`."""
        if row.re is None or (task := self._outbox.task(row.re)) is None or not _is_late(row, task):
            return None
        self._timers.set_if_unset((_TIMER, task.msg_id), now.mono)
        return _HELD

    def on_changed(self, task: SentRow, now: Now) -> None:
        if self._held(task):
            self._timers.set((_TIMER, task.msg_id), now.mono)
        if task.handoffs and not task.answered_by and self._has_reply(task):  # it has returned to that reply's author
            self._timers.set(("offer", task.sender), now.mono)

    def instead_of_ending(self, before: SentRow, task: SentRow, now: Now) -> list[Action] | None:
        """Let a late reply answer a task that would now end without an answer. Return None if there is none."""
        held = [] if may_get_reply(task) or task.answered_by else self._held(task)
        return self._accept(held[0], before, task, now) if held else None

    def _review(self, msg_id: MsgId, now: Now) -> list[Action]:
        task, worked_at = self._outbox.task(msg_id), self._worked_at.pop(msg_id, now.mono)
        if task is None or self._is_suspended() or not (held := self._held(task)):
            return []
        if task.answered_by:
            detail = f"by {short_id(task.answered_by)}"
            ended = [self._ledger.finish_undelivered(row, now, InboxState.SUPERSEDED, detail=detail) for row in held]
            return [*(action for actions in ended for action in actions), *self._ledger.check_full(task.sender, now)]
        if self._has_reply(task):  # it is about to be answered
            return []
        worked_at = now.mono if self._members.is_working_on(task, now) else worked_at
        if may_get_reply(task) and now.mono < worked_at + MAX_HOLD_S:
            self._worked_at[msg_id] = worked_at
            self._timers.set((_TIMER, msg_id), Seconds(now.mono + CHECK_S))
            return []
        return self._accept(held[0], task, task, now)

    def _accept(self, reply: InboxRow, before: SentRow, task: SentRow, now: Now) -> list[Action]:
        author = next(handoff for handoff in reversed(handoffs_of(task)) if handoff.gid == reply.sender)
        row = back_at(leaving(task, self._roster.address(task.gid, task.to_host)), author)
        if not task.is_unassigned:
            self._members.on_task_left(task, now)
        self._timers.set(("offer", task.sender), now.mono)
        row = msgspec.structs.replace(row, state=SentState.INJECTED, at=now.wall)
        return self._outbox.move(before, row, now, left=task)

    def _has_reply(self, task: SentRow) -> bool:
        return task.sender in self._roster.entities and task.key in self._ledger.queue(task.sender).replies

    def _held(self, task: SentRow) -> list[InboxRow]:
        if not task.handoffs or task.sender not in self._roster.entities:
            return []
        return [row for row in self._ledger.queue(task.sender) if row.re == task.msg_id and _is_late(row, task)]


def _is_late(row: InboxRow, task: SentRow) -> bool:
    is_reply = row.kind == Kind.REPLY and row.gid == task.sender and row.sender != task.gid
    return is_reply and any(handoff.gid == row.sender for handoff in handoffs_of(task))
