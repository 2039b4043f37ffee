"""Keep the open tasks of the local agents, apply `core.tasks.states` to them and record the results.

Invariants:
1. A task's ledger row holds all that a restarted daemon needs: its turn, its pending work and its progress.
2. An automatic reply is committed together with its task's row.
3. `ended` is a delivery receipt, resent until the broker confirms it (`core.state.receipt_queue`). So are a task's
   progress and what it waits for.
4. A turn does not end twice, so a result that cannot be stored is kept until the store recovers.
"""

from collections.abc import Callable, Collection, Iterator
from typing import Any

import msgspec

from fleettrio._util.answers import shorten
from fleettrio.core.model.actions import Action, AutoReply, RecordInbox
from fleettrio.core.model.depth import HopContext
from fleettrio.core.model.endings import END_DETAILS, END_REASONS, ERROR, FAILURES, INTERRUPTED, WORKER_FAILED
from fleettrio.core.model.rows import Answer, InboxRow, InboxState, Key
from fleettrio.core.model.timers import Timers
from fleettrio.core.state.ledger import Ledger
from fleettrio.core.state.receipt_queue import MAX_SINGLE_DETAIL, ReceiptQueue
from fleettrio.core.state.recent import Recent
from fleettrio.core.tasks.pending import Pending
from fleettrio.core.tasks.states import TRANSITIONS, TaskState, Trigger
from fleettrio.ids import Gid, MsgId, Now

MAX_OPEN_TASKS = 1024
"""For each agent. A batch keeps 500 open."""
LAPSE_TIMER, WAKE_TIMER = "turn-over", "wake"
_CLOSED = (TaskState.ANSWERED, TaskState.ENDED)
_BETWEEN_TURNS = (TaskState.WAITING, TaskState.OVERDUE)
_ENDS_WITHOUT_TURN = frozenset(END_DETAILS[how] for how in ("unproven", "session", "detached", "overflow"))
"""The ends that a task can reach although it was never delivered."""
_HAS_RESULT = (InboxState.INJECTING, InboxState.INJECTED, InboxState.UNCONFIRMED)


class Task(msgspec.Struct, eq=False):
    """An open task."""

    row: InboxRow
    state: TaskState
    pending: Pending
    progress: str = ""
    """The final messages of its earlier turns."""
    turn: str = ""
    worked: bool = False
    """The agent was seen working since the delivery."""
    hop: HopContext | None = None
    """The depth and trace of its first turn, once that has ended."""
    is_ending: bool = False
    """It lapses unless the agent is seen working."""
    is_overtaken: bool = False
    """No turn has reported it, and a later message has started a turn."""
    late_carrier: MsgId | None = None
    """Its `Pending.carrier`, if the end of background work has started a turn first. It will start another one."""
    is_reminded: bool = False
    new_doubts: list[str] = []
    """The part of `Pending.doubtful` that comes from the running turn."""
    sending: dict[int, bool] = {}
    """The calls that are sending its requests, each with whether it is doubtful."""

    @property
    def is_in_turn(self) -> bool:
        """Whether the end of a turn can settle it."""
        return Trigger.FINISH in TRANSITIONS[self.state]

    @property
    def is_between_turns(self) -> bool:
        return self.state in _BETWEEN_TURNS

    @property
    def may_have_turn(self) -> bool:
        """Whether the client could be working on it in a turn that no hook has reported."""
        pending = self.pending
        has_cause = pending.work or pending.finished or pending.outage or pending.carrier or pending.doubtful
        return self.state is TaskState.DELIVERED or (self.is_between_turns and bool(has_cause))


def was_received(row: InboxRow) -> bool:
    """Return whether a turn had reported a stored task. A request is no proof: the operator may have caused it."""
    pending = Pending.decode(row.pending)
    has_result = row.answer and row.detail not in _ENDS_WITHOUT_TURN
    return bool(row.turn_id or has_result or pending.withheld or pending.is_between_turns or pending.carrier)


class OpenTasks:
    """The tasks that a turn may still answer."""

    def __init__(
        self,
        ledger: Ledger,
        receipts: ReceiptQueue,
        timers: Timers,
        send_reply: Callable[[InboxRow, AutoReply, Now], list[Action]],
        withdraw: Callable[[InboxRow], None],
    ) -> None:
        self._withdraw = withdraw
        self._ledger = ledger
        self._receipts = receipts
        self._timers = timers
        self._send_reply = send_reply
        self._tasks: dict[Gid, dict[MsgId, Task]] = {}
        self._rolled_back: dict[Key, RecordInbox] = {}
        self._replied = Recent[Task]()
        """The tasks as they were before their explicit replies, whose commits may yet fail."""
        self.changed: dict[Gid, None] = {}
        """The agents whose pending work may have changed in this batch."""

    def __bool__(self) -> bool:
        return bool(self._tasks)

    def __iter__(self) -> Iterator[Task]:
        return iter([task for tasks in self._tasks.values() for task in tasks.values()])

    def of(self, gid: Gid) -> Collection[Task]:
        """Return an agent's tasks, oldest first."""
        return [*self._tasks[gid].values()] if gid in self._tasks else ()

    def get(self, gid: Gid, msg_id: MsgId) -> Task | None:
        return self._tasks[gid].get(msg_id) if gid in self._tasks else None

    def sent_by(self, gid: Gid, sender: Gid) -> MsgId | None:
        """Return an agent's task from `sender`, preferring one of its running turn."""
        tasks = [task for task in self.of(gid) if task.row.sender == sender]
        return min(tasks, key=lambda task: task.is_between_turns).row.msg_id if tasks else None

    def row(self, task: Task) -> InboxRow:
        """Return the latest version of a task's row."""
        return self._ledger.get(task.row.key) or task.row

    def open(self, row: InboxRow, state: TaskState = TaskState.INJECTING) -> Task:
        """Return the task of `row`, which starts in `state` if it is new."""
        tasks = self._tasks.setdefault(row.gid, {})
        if (task := tasks.get(row.msg_id)) is None:
            task = tasks[row.msg_id] = Task(row, state, Pending.decode(row.pending), row.progress)
        task.row = row
        self._ledger.put(row)
        return task

    def trim(self, gid: Gid, now: Now) -> list[Action]:
        """End the oldest task of an agent that has too many, first among those that are overdue."""
        if len(self._tasks.get(gid, ())) <= MAX_OPEN_TASKS:
            return []
        oldest = min(self.of(gid), key=lambda task: task.state is not TaskState.OVERDUE)
        return self.end(oldest, Trigger.ABORT, "overflow", now)

    def forget(self, task: Task) -> None:
        gid, msg_id = task.row.gid, task.row.msg_id
        if (tasks := self._tasks.get(gid)) and tasks.pop(msg_id, None) and not tasks:
            del self._tasks[gid]
        self._cancel_timers(task)

    def advance(self, task: Task, trigger: Trigger) -> bool:
        """Apply a trigger, and return whether it concerns the task."""
        if (state := TRANSITIONS[task.state].get(trigger)) is None:
            return False
        task.state = state
        task.pending.is_between_turns = task.is_between_turns
        if state in _CLOSED:
            self.forget(task)
        elif trigger is not Trigger.BIND:
            self._cancel_timers(task)
        return True

    def _cancel_timers(self, task: Task) -> None:
        task.is_ending = False
        self._timers.cancel((LAPSE_TIMER, task.row.gid, task.row.msg_id))
        self._timers.cancel((WAKE_TIMER, task.row.gid, task.row.msg_id))

    # --- recording

    def save(self, task: Task, now: Now, turn: str | None = None) -> list[Action]:
        """Store a task's pending work and progress. `turn` is the one that may answer it after a restart."""
        row = self.row(task)
        if row.state not in _HAS_RESULT:
            return []
        pending = task.pending.encode()
        turn = row.turn_id if turn is None else turn
        waits_for = (task.pending.summary() or "the agent's next turn") if task.state is TaskState.WAITING else ""
        is_news = waits_for != row.waits_for or task.progress != row.progress
        if not is_news and pending == row.pending and turn == row.turn_id:
            return []
        actions = self._write(
            row, now, is_news=is_news, turn_id=turn, pending=pending, waits_for=waits_for, progress=task.progress
        )
        task.row = self.row(task)
        return actions

    def answer(self, task: Task, reply: AutoReply, now: Now) -> list[Action]:
        """Send the final message of a task's last turn as its reply."""
        self.advance(task, Trigger.FINISH)
        return [*self.withdraw_notice(task, now), *self._record_answer(self.row(task), reply, now)]

    def end(self, task: Task, trigger: Trigger, how: str, now: Now) -> list[Action]:
        """Tell a task's sender to expect no answer. `how` is a key of `END_DETAILS`, or else the text."""
        if (outage := task.pending.withdrawal) and how in ("interrupt", "unreported"):
            return self._end(task, trigger, outage.reason, f"it was withdrawn: {outage.text or outage.reason}", now)
        return self._end(task, trigger, END_REASONS.get(how, ""), END_DETAILS.get(how, how), now)

    def fail(self, task: Task, trigger: Trigger, reason: str, problem: str, now: Now) -> list[Action]:
        """End a task because of an error that the client has described."""
        detail = shorten(f"{END_DETAILS[ERROR]}: {problem or reason}", MAX_SINGLE_DETAIL)
        return self._end(task, trigger, reason, detail, now)

    def _end(self, task: Task, trigger: Trigger, reason: str, detail: str, now: Now) -> list[Action]:
        if not self.advance(task, trigger):
            return []
        if reason in FAILURES or reason == INTERRUPTED:
            self._withdraw(task.row)
        pending = task.pending.encode() if task.state is TaskState.OVERDUE and task.pending.work else ""
        ended = self._record_end(self.row(task), reason, detail, now, pending=pending, progress=task.progress)
        task.row = self.row(task)
        return [*self.withdraw_notice(task, now), *ended]

    def replied(self, row: InboxRow, now: Now) -> list[Action]:
        """Record that the agent sent a reply itself."""
        row = self._ledger.get(row.key) or row
        actions = list[Action]()
        is_early = row.state is InboxState.INJECTING and row.wants_reply and not row.answer
        if is_early and (early := self.open(row)).state is TaskState.INJECTING:
            self.advance(early, Trigger.DELIVER)  # which holds even if the reply cannot be stored
            early.worked = True
        if task := self.get(row.gid, row.msg_id):
            self._replied.put(row.key, msgspec.structs.replace(task))
            self.advance(task, Trigger.REPLY)
            actions = self.withdraw_notice(task, now)
        return actions if row.answer is Answer.REPLIED else [*actions, *self._record_answer(row, None, now)]

    def failed_by_worker(self, row: InboxRow, detail: str | None, now: Now) -> list[Action]:
        """Record that the agent reported a failure. Without `detail`, the reason that its sender was given stands."""
        actions: list[Action] = []
        if task := self.get(row.gid, row.msg_id):
            self.advance(task, Trigger.ABORT)
            actions = self.withdraw_notice(task, now)
        if detail is None:
            return [*actions, *self._write(row, now, pending="", waits_for="")]
        end: dict[str, Any] = {"answer": Answer.ENDED, "reason": WORKER_FAILED, "detail": detail, "at": now.wall}
        end["state"] = InboxState.INJECTED if row.state is InboxState.UNCONFIRMED else row.state
        return [*actions, *self._write(row, now, is_news=True, pending="", waits_for="", **end)]

    def withdraw_notice(self, task: Task, now: Now) -> list[Action]:
        """Take back the message that was to start a task's next turn, unless it has been written."""
        notice = task.pending.notice  # which stays set until its row ends, because a write may put it back
        return self._ledger.withdraw_notice((notice, task.row.gid), now) if notice else []

    def _record_answer(self, row: InboxRow, reply: AutoReply | None, now: Now) -> list[Action]:
        if row.state not in _HAS_RESULT:
            return []
        was_ended = row.answer and row.state is InboxState.INJECTED
        changes: dict[str, Any] = {"reason": "", "detail": ""} if was_ended else {}
        answer = Answer.AUTO if reply else Answer.REPLIED
        marked = self._write(row, now, reply=reply, answer=answer, pending="", waits_for="", **changes)
        return [*marked, *self._send_reply(row, reply, now)] if reply else marked

    def _record_end(self, row: InboxRow, reason: str, detail: str, now: Now, **changes: Any) -> list[Action]:
        if row.state not in _HAS_RESULT:
            return []
        if row.answer:  # its sender knows already
            return self._write(row, now, waits_for="", **changes) if row.pending or row.waits_for else []
        if row.state is not InboxState.UNCONFIRMED or reason in FAILURES:  # otherwise the doubt is the reason
            changes |= {"detail": detail, "reason": reason}
        return self._write(row, now, is_news=True, answer=Answer.ENDED, waits_for="", at=now.wall, **changes)

    def _write(
        self, row: InboxRow, now: Now, *, is_news: bool = False, reply: AutoReply | None = None, **changes: Any
    ) -> list[Action]:
        """Change a task's row. With `is_news` its sender gets a receipt, at once or for the delivery's result."""
        is_news = is_news and row.state is not InboxState.INJECTING
        notified = row.notified and not (is_news and self._receipts.is_remote(row.from_host))
        changed = msgspec.structs.replace(row, notified=notified, **changes)
        self._ledger.put(changed)
        if changed.pending or row.pending:
            self.changed[row.gid] = None
        if is_news:
            return [RecordInbox(changed, row), *self._receipts.enqueue(changed, now)]
        if not notified and row.state is not InboxState.INJECTING:
            self._receipts.add_pending(changed)
        return [RecordInbox(changed, row, may_wait=bool(reply), reply=reply)]  # committed with the reply that follows

    # --- store failures

    def undo(self, action: RecordInbox) -> None:
        """Keep a result that could not be stored. The call of an explicit reply fails, so its task is reopened."""
        row, before = action.row, action.before
        is_reply = before is not None and row.answer is Answer.REPLIED and before.answer is not Answer.REPLIED
        if is_reply and (replied := self._replied.get(row.key)):
            replied.pending.is_between_turns, replied.is_ending = replied.is_between_turns, False
            self._tasks.setdefault(row.gid, {})[row.msg_id] = replied
        if before is not None and before.pending and (task := self.get(row.gid, row.msg_id)):
            # What finished a request was rolled back too, and happens again.
            task.pending.requests = Pending.decode(before.pending).requests | task.pending.requests
        if before is not None and row.answer is not before.answer and (action.reply or row.answer is Answer.ENDED):
            self._rolled_back.setdefault(row.key, action)  # the latest change is undone first

    def on_store_recovered(self, now: Now) -> list[Action]:
        """Record the results that were kept."""
        kept = self._rolled_back
        self._rolled_back = {}
        actions: list[Action] = []
        for key, action in kept.items():
            row = self._ledger.get(key) or action.before
            lost = action.row
            assert row is not None
            if not action.reply:
                task = {"pending": lost.pending, "progress": lost.progress}
                actions += self._record_end(row, lost.reason, lost.detail, now, **task)
            elif row.answer in (Answer.NONE, Answer.ENDED):
                actions += self._record_answer(row, action.reply, now)
        return actions
