"""Task questions: those that a model asks the sender of one of its open tasks. They need no listener.

Rules:
1. The asker's host names the task in the question's `turnId`.
2. The recipient's host keeps the question for an operator or a model, provided that it sent the task and has no reply.
   A script gets it only while it is listening.
3. A model is woken once for each question, by a notice from its gateway. The notice is withdrawn with the question.
4. A question that is asked again keeps its `turnId`, so an answer to any copy goes to the open one.
"""

from collections.abc import Callable, Iterable, Sequence

from fleettrio.core.fleet.roster import Roster
from fleettrio.core.inbound.push import UNAVAILABLE_STATUSES
from fleettrio.core.model.actions import Action
from fleettrio.core.model.depth import HopContext
from fleettrio.core.model.notices import queued_notice
from fleettrio.core.model.rows import InboxRow, Key, SentRow
from fleettrio.core.state.ledger import Ledger
from fleettrio.core.state.loader import RowLoader
from fleettrio.ids import Gid, MsgId, Now, TurnId, short_id

_PREFIX = "task:"
_OWN_CHARS = 16
"""How much of the question's own id fits beside the task's."""


def with_task(turn_id: TurnId, task: MsgId) -> TurnId:
    """Return the `turnId` of a question about `task`."""
    return TurnId(f"{_PREFIX}{task}:{turn_id[:_OWN_CHARS]}")


def task_of(question: InboxRow) -> MsgId | None:
    """Return the task that a question claims to be about."""
    return MsgId(question.turn_id.split(":")[1]) if question.turn_id.startswith(_PREFIX) else None


def open_copy(question: InboxRow, open_questions: Iterable[InboxRow]) -> InboxRow:
    """Return the newest open copy of a task question, or else `question`."""
    identity = (question.kind, question.sender, question.turn_id)
    copies = [row for row in open_questions if task_of(row) and (row.kind, row.sender, row.turn_id) == identity]
    return max(copies, key=lambda row: row.seq, default=question)


class TaskQuestions:
    """Decides which incoming questions are kept, and wakes the models that they are for."""

    def __init__(
        self,
        human: Gid,
        roster: Roster,
        ledger: Ledger,
        loader: RowLoader,
        *,
        notify: Callable[[Gid, str, str, HopContext, Now], list[Action]],
    ) -> None:
        self._human = human
        self._roster = roster
        self._ledger = ledger
        self._loader = loader
        self._notify = notify
        self._notices: dict[Key, Key] = {}

    def may_keep(self, question: InboxRow) -> bool:
        """Return whether a question is kept without a listener, should its task be confirmed."""
        entity = self._roster.entities.get(question.gid)
        can_be_woken = entity is not None and entity.is_model and entity.status not in UNAVAILABLE_STATUSES
        return task_of(question) is not None and (can_be_woken or question.gid == self._human)

    def attend(self, question: InboxRow, otherwise: Callable[[InboxRow, Now], list[Action]], now: Now) -> list[Action]:
        """Keep an open question and wake its recipient, or else pass it to `otherwise`."""

        def on_loaded(_: Sequence[InboxRow | None], sent: Sequence[SentRow | None], now: Now) -> list[Action]:
            row, task = self._ledger.rows.get(question.key), sent[0]
            if row is None:
                return []
            if task is None or task.sender != row.gid or not task.wants_reply or task.answered_by:
                return otherwise(row, now)
            return [] if row.gid == self._human or row.key in self._notices else self._wake(row, task, now)

        if (task := task_of(question)) is None or not self.may_keep(question):
            return otherwise(question, now)
        return self._loader.look_up((), ((task, question.sender),), on_loaded, now)

    def _wake(self, question: InboxRow, task: SentRow, now: Now) -> list[Action]:
        asker, short = self._roster.address(question.sender, question.from_host), short_id(question.msg_id)
        text = (
            f"{asker} cannot continue your task {short_id(task.msg_id)} until you answer its question:"
            f' read it with fleet_read(id="{short}"), then call fleet_answer with that id'
            f" (without these tools: `fleettrio show {short} --framed`, then `fleettrio answer {short} 'TEXT'`)"
        )
        step = HopContext(max(1, question.depth), question.trace_id)
        queued = self._notify(question.gid, f"question {question.msg_id}", text, step, now)
        if notice := queued_notice(queued):
            self._notices[question.key] = notice.key
        return queued

    def ended(self, question: Key, now: Now) -> list[Action]:
        """Withdraw the notice of a question that is no longer open, unless it has been written."""
        key = self._notices.pop(question, None)
        return self._ledger.withdraw_notice(key, now) if key else []
