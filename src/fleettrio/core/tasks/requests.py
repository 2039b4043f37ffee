"""Follow the requests that a model makes for its tasks, until it has received their results.

Rules:
1. A request belongs to the tasks of the turn in which it was sent. A scheduled message belongs to none.
2. It keeps them open if its recipient can be woken, or if the agent has waited for it. An operator or a pull client may
   never answer a mere note. A warning to them never counts: an ACP adapter's permission request is one, and `approve`
   settles that without a reply.
3. A request to the task's own sender counts only if that sender has gone idle since it sent the task. Otherwise it may
   be blocked in a wait for the task, and neither would ever continue.
4. A request is finished when its reply, or the notice that none will come, has left the agent's inbox. If there is no
   such message, as when a call has returned the outcome, it is finished at once.

This module reads the actions of each batch, because a request can be made and end in many places.
"""

from collections.abc import Callable, Iterable, Sequence

from fleettrio.core.control.pause import PAUSED
from fleettrio.core.fleet.roster import Roster
from fleettrio.core.inbound.loop_guard import LOOP
from fleettrio.core.model.actions import Action, RecordInbox, RecordSent, Resolve, StoreMessage
from fleettrio.core.model.calls import NO_CALL, Accepted
from fleettrio.core.model.notices import request_of
from fleettrio.core.model.outcome import may_get_reply
from fleettrio.core.model.rows import InboxRow, InboxState, SentRow, SentState
from fleettrio.core.state.clock_guard import RESTORED
from fleettrio.core.state.ledger import Ledger
from fleettrio.core.state.outbox import Outbox
from fleettrio.core.tasks.open_tasks import OpenTasks, Task
from fleettrio.core.tasks.pending import Request
from fleettrio.ids import Gid, MsgId
from fleettrio.wire.envelope import Kind, decode_envelope

_Owners = tuple[list[Task], list[Task]]
_UNREAD = (InboxState.WAITING, InboxState.INJECTING)
_MISSED = (InboxState.UNCONFIRMED, InboxState.FAILED, InboxState.EXPIRED)


def _held(reason: str) -> str:
    return reason if reason in (LOOP, PAUSED, RESTORED) else ""


def name_of(row: SentRow) -> str:
    """Return a request's key in `Pending.requests`. It has the gid only in a broadcast, since other rows can move."""
    return f"{row.msg_id} {row.gid}" if row.kind == Kind.BROADCAST else row.msg_id


def request_for(task: Task, row: InboxRow) -> str:
    """Return the key of the task's request that `row` is the result of, or ""."""
    names = (row.re, f"{row.re} {row.sender}", row.subject) if row.re and task.pending.requests else ()
    return next((name for name in names if name in task.pending.requests), "")


class Requests:
    """Maintains `Pending.requests`. `working_on` returns the tasks for which an agent is acting, and may be."""

    def __init__(
        self, roster: Roster, ledger: Ledger, outbox: Outbox, tasks: OpenTasks, working_on: Callable[[Gid], _Owners]
    ) -> None:
        self._roster = roster
        self._ledger = ledger
        self._outbox = outbox
        self._tasks = tasks
        self._working_on = working_on
        self._noted: list[SentRow] = []

    def is_for_task(self, sender: Gid, msg_id: MsgId) -> bool:
        """Return whether a local agent sent a message for one of its open tasks."""
        return any(msg_id in task.pending.requests for task in self._tasks.of(sender))

    def on_noted(self, row: SentRow) -> None:
        """Have the next `observe` read what the recipient's host has said about a message that is still queued."""
        if any(name_of(row) in task.pending.requests for task in self._tasks.of(row.sender)):
            self._noted.append(row)

    def on_sending(self, call: int, row: SentRow) -> None:
        """Note which tasks a call is for. Another turn may be running by the time that it returns."""
        sender = self._roster.entities.get(row.sender) if row.wants_reply else None
        if sender and sender.is_model and row.kind in (Kind.SEND, Kind.BROADCAST):
            owners, others = self._working_on(row.sender)
            for task in (*owners, *others):
                task.sending[call] = task in others

    def undo_sent(self, action: RecordSent) -> None:
        """Forget a request that could not be stored."""
        for task in self._tasks.of(action.row.sender) if action.before is None else ():
            task.pending.requests.pop(name_of(action.row), None)

    def observe(self, actions: Sequence[Action]) -> list[Task]:
        """Apply a batch of actions, and return the tasks that it changed."""
        changed: list[Task] = []
        outcomes, self._noted = self._noted, []
        for action in actions:
            if type(action) is RecordInbox or type(action) is StoreMessage:
                if action.row.re or action.row.intent == "warning":
                    changed += self._on_message(action.row)
            elif type(action) is RecordSent:
                if action.row.state is SentState.DEFERRED and action.before is None:  # the prompt of a spawn
                    self.on_sending(NO_CALL, action.row)
                    changed += self._on_sent(NO_CALL, (action.row,), is_awaited=True)
                elif action.row.wants_reply:
                    outcomes.append(action.row)
            elif type(action) is Resolve and type(action.result) is Accepted and action.result.rows:
                changed += self._on_sent(action.call, action.result.rows)
        for row in outcomes:  # last, because the message with the result may follow the outcome
            changed += self._on_outcome(row)
        return changed

    def _on_sent(self, call: int, rows: Sequence[SentRow], *, is_awaited: bool = False) -> list[Task]:
        tasks = [(task, task.sending.pop(call)) for task in self._tasks.of(rows[0].sender) if call in task.sending]
        changed: list[Task] = []
        for sent in rows if tasks else ():
            row = self._outbox.latest(sent)
            reply = self._ledger.queue(sent.sender).replies.get(sent.key)
            if row.state is SentState.SCHEDULED or row.is_head or row.recalling or not (reply or may_get_reply(row)):
                continue
            for task, is_doubtful in tasks:
                envelope = decode_envelope(row.header)
                if envelope.intent == "warning" and not self._counts(task, row, is_awaited=False):
                    continue
                counts = self._counts(task, row, is_awaited=is_awaited or bool(envelope.call))
                to = row.pool or self._roster.address(row.gid, row.to_host)
                request = Request(to, counts, reply[0] if reply else None, row.gid, self._why_held(row))
                if task.pending.requests.setdefault(name_of(row), request) is request and is_doubtful:
                    task.pending.doubtful.append(name_of(row))
                    task.new_doubts.append(name_of(row))
                changed.append(task)
        return changed

    def _why_held(self, row: SentRow) -> str:
        return _held(self._outbox.progress_note(row.key) or row.reason)

    def _counts(self, task: Task, row: SentRow, *, is_awaited: bool) -> bool:
        if row.pool:
            members = (target for address in row.pool.split(",") for target in self._roster.matching(address))
            return is_awaited or any(member.takes == "push" and member.gid != row.sender for member in members)
        recipient = self._roster.find(row.gid)
        can_be_woken = recipient is not None and recipient.takes == "push"
        if recipient and can_be_woken and row.gid == task.row.sender:
            return recipient.status == "idle" and recipient.since >= task.row.ts and not self._tasks.of(row.gid)
        return can_be_woken or (is_awaited and row.gid != task.row.sender)

    def on_wait(self, rows: Iterable[SentRow]) -> None:
        """Note that an agent waits for the replies to these messages. The end of its turn stores the change."""
        for row in rows if self._tasks else ():
            for task in self._tasks.of(row.sender):
                request = task.pending.requests.get(name_of(row))
                if request and task.is_in_turn and row.gid != task.row.sender:
                    request.counts = True

    def _on_message(self, row: InboxRow) -> list[Task]:
        changed: list[Task] = []
        for task in self._tasks.of(row.gid):
            pending, name = task.pending, request_for(task, row)
            if not name and row.msg_id != pending.notice:
                continue
            changed.append(task)
            if row.state is InboxState.INJECTING and task.is_between_turns and task.hop:  # or it never had a turn
                pending.carrier = row.msg_id if not name or pending.is_continued_by(name) else pending.carrier
            if not name:
                pending.notice = pending.notice if row.state in _UNREAD else None
                del pending.missed[: pending.missed_in_notice if row.state is InboxState.INJECTED else 0]
            elif row.state in _UNREAD:
                pending.requests[name].result, pending.requests[name].held = row.msg_id, _held(row.held)
            elif self._is_outdated(row, pending.requests[name]):
                request = pending.requests[name]
                request.result = None if request.result == row.msg_id else request.result
            elif pending.requests.pop(name).counts:
                pending.reminders = 0
                pending.missed += [name.partition(" ")[0]] if row.state in _MISSED else []
        return changed

    def _is_outdated(self, row: InboxRow, request: Request) -> bool:
        """Return whether `row` is a superseded reply, or a notice that was withdrawn because a reply may come."""
        if row.state is InboxState.SUPERSEDED:
            return True
        if row.state is not InboxState.RECALLED or (key := request_of(row, row.sender)) is None:
            return False
        sent = self._outbox.get(key)
        return request.result not in (None, row.msg_id) or (sent is not None and may_get_reply(sent))

    def _on_outcome(self, row: SentRow) -> list[Task]:
        name = name_of(row)
        if not (tasks := [task for task in self._tasks.of(row.sender) if name in task.pending.requests]):
            return []
        row = self._outbox.latest(row)
        changed: list[Task] = []
        for task in tasks:
            request = task.pending.requests[name]
            held = request.held if request.result else self._why_held(row)
            if not (request.result or may_get_reply(row)):
                del task.pending.requests[name]
                changed.append(task)
            elif (request.gid, request.held) != (row.gid, held):
                request.gid, request.held = row.gid, held
                changed.append(task)
        return changed
