"""Track delivered messages that expect a reply, and answer them automatically when the agent does not.

Such a message is called a task. Each task is bound to the agent turn that received it and settled when that turn ends.

    injected ──REPLY──► answered
        ├──its turn completes with a final message──► answered (auto)
        └──its turn ends in any other way──► ended (no answer: …) ──a later REPLY──► answered

Rules:
1. A task is bound to a turn by evidence from the harness (`HookDeliveryObserved`), never by timing. The binding is
   stored with the row. `TurnEnded` settles only the tasks of the turn that it names.
2. The final message is sent as an automatic reply only if the turn completed, the operator typed nothing in it, and the
   reply mode is `auto`. A reply that goes to several tasks says so. Mode `nag` reminds the agent once of each task;
   `manual` does nothing. The final message belongs to the host whose message came first in the turn. Any other host
   gets it only if it may peek at the agent.
3. If no end is reported, the task ends without an answer: `GRACE_S` after the agent became idle or began another turn.
   An agent without hooks must have been seen working first, since many programs never show that they work; it then has
   to stay idle for `SETTLED_S`.
4. `ended` is a delivery receipt, resent until the broker confirms it (`core.state.receipt_queue`).
5. If the end of a task cannot be stored, the task ends when the store recovers, without an automatic reply.
"""

from __future__ import annotations

import itertools
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable

import msgspec

from fleettrio._util.answers import fit_answer, shorten
from fleettrio.core.agents.turns import Turn, Turns
from fleettrio.core.fleet.links import Links
from fleettrio.core.fleet.roster import Roster
from fleettrio.core.inbound.inbox import Inbox
from fleettrio.core.model.actions import Action, RecordInbox, RecordSent, Resolve
from fleettrio.core.model.calls import Unanswered
from fleettrio.core.model.depth import Depths
from fleettrio.core.model.envelopes import GatewayIdentity, message, sent_row
from fleettrio.core.model.events import AgentSeen, PromptTyped, TurnEnded, TurnSeen
from fleettrio.core.model.handlers import Handlers, TimerHandlers
from fleettrio.core.model.requests import ReplyReminderRequested
from fleettrio.core.model.rows import AUTO, Answer, Entity, InboxRow, InboxState, Key, SentState
from fleettrio.core.model.timers import Timers
from fleettrio.core.outbound.backlog import Backlog
from fleettrio.core.state.ledger import Ledger
from fleettrio.core.state.outbox import Outbox
from fleettrio.core.state.receipt_queue import MAX_SINGLE_DETAIL, ReceiptQueue
from fleettrio.core.state.recent import Recent
from fleettrio.ids import Gid, HostId, MsgId, Now, Seconds
from fleettrio.wire.envelope import Kind, default_lifetime_ms, encode_envelope
from fleettrio.wire.signing import VerifiedEnvelope

__all__ = ("END_DETAILS", "GRACE_S", "SHARED_REPLY_HEADER", "AutoReplier", "ReplyTracker")

SETTLED_S = 2.0
"""How long an agent without hooks must stay idle. A screen can look idle briefly between two steps of a turn."""
GRACE_S = 10.0
"""How long a hook event may be late."""
MAX_OPEN_TASKS = 256
"""Open tasks tracked per agent."""
MAX_TYPED_TURNS = 8
NAG = "nag"
SHARED_REPLY_HEADER = b"[shared reply: the agent received %d messages in this turn and ended it with the text below]\n"
_DONE = "done"
END_DETAILS = {
    _DONE: "the turn completed",
    "interrupt": "the turn was interrupted",
    "error": "the turn ended in an error",
    "typed": "the operator typed during the turn",
    "joined": "the message joined another host's turn, whose final message is private; send it again with --when idle",
    "session": "the agent's session ended",
    "unreported": "the turn was interrupted, or its end was not reported",
    "unproven": "no turn reported receiving the message",
}
"""Status text for a task that got no answer, keyed by how its turn ended."""

SendReply = Callable[[InboxRow, bytes, MsgId, Now], list[Action]]
"""Send a final message as the reply to a task, under this msgId."""


class _Task(msgspec.Struct):
    row: InboxRow
    worked: bool
    """The agent was seen working since the delivery."""
    turn: str = ""
    joined: HostId | None = None
    """The host of the earlier message whose turn it has joined."""
    is_ending: bool = False
    is_reminded: bool = False


class _Agent(msgspec.Struct):
    tasks: dict[MsgId, _Task] = msgspec.field(default_factory=dict)
    turn: str = ""
    """The running turn, if the harness named one."""
    typed: list[str] = msgspec.field(default_factory=list)
    """The latest turns in which the operator typed."""
    has_hooks: bool = False
    is_working: bool = False


class ReplyTracker:
    """Binds each task to an agent turn and settles it when the agent replies or the turn ends."""

    def __init__(
        self,
        ledger: Ledger,
        receipts: ReceiptQueue,
        timers: Timers,
        turns: Turns,
        *,
        reply_mode: Callable[[Gid], str],
        confirm_polled: Callable[[Gid, str, Now], list[Action]],
        auto_reply: SendReply,
        may_peek: Callable[[HostId], bool],
    ) -> None:
        self._ledger = ledger
        self._receipts = receipts
        self._timers = timers
        self._turns = turns
        self._agents = defaultdict[Gid, _Agent](_Agent)
        self._settled_early = Recent[tuple[Answer, str]](MAX_OPEN_TASKS)
        """Answer and reason of tasks that were settled before their transport reported the delivery."""
        self._rolled_back: dict[Key, InboxRow] = {}
        """The rows that may have an outcome in `_settled_early` when the store recovers."""
        self._reply_mode = reply_mode
        self._confirm_polled = confirm_polled
        self._auto_reply = auto_reply
        self._may_peek = may_peek
        self.handlers: Handlers = {
            TurnSeen: self._turn_seen,
            TurnEnded: self._turn_ended,
            ReplyReminderRequested: self._remind,
        }
        self.timer_handlers: TimerHandlers = {
            "turn-over": lambda name, now: self._lapse(Gid(name[0]), MsgId(name[1]), now)
        }

    def start(self, rows: Iterable[InboxRow], entities: Collection[Entity]) -> None:
        """Restore the open tasks. Their turns may still be running."""
        for entity in entities:
            self._agents[entity.gid].is_working = entity.shown and entity.status in ("working", "blocked")
        unanswered = (row for row in rows if row.state is InboxState.INJECTED and row.wants_reply and not row.answer)
        tasks = sorted(unanswered, key=lambda row: row.at)
        self._turns.start(tasks, entities)
        for row in tasks:
            self._task(row).turn = row.turn_id
            if row.turn_id:
                agent = self._agents[row.gid]
                agent.turn, agent.has_hooks = row.turn_id, True

    def is_ending(self, gid: Gid) -> bool:
        """Return whether a task will lapse unless the agent is seen working."""
        return any(task.is_ending for task in self._agents[gid].tasks.values())

    def count(self, gid: Gid) -> int:
        """Return the number of open tasks."""
        return len(self._agents[gid].tasks)

    def turn_of(self, gid: Gid) -> str:
        """Return the running turn, or "" if none is known."""
        return self._agents[gid].turn

    def unbound(self, gid: Gid) -> list[InboxRow]:
        """Return the open tasks that no turn has reported receiving."""
        return [task.row for task in self._agents[gid].tasks.values() if not task.turn]

    def in_progress(self, gid: Gid) -> list[InboxRow]:
        """Return the open tasks that the agent may be working on."""
        return [task.row for task in self._agents[gid].tasks.values() if not task.is_ending]

    def is_typed_in(self, gid: Gid, turn: Turn) -> bool:
        """Return whether the operator has typed in a turn."""
        return turn.name in self._agents[gid].typed

    def awaits_turn(self, gid: Gid, msg_id: MsgId) -> bool:
        """Return whether a delivered task has yet to be reported by a hook."""
        task = self._agents[gid].tasks.get(msg_id)
        return task is not None and not task.turn and self._agents[gid].has_hooks

    # --- delivery

    def on_delivered(self, row: InboxRow, now: Now, turn: str = "") -> list[Action]:
        """Track a message after its delivery, or after evidence that `turn` received it."""
        self._turns.on_delivered(row, turn)
        agent = self._agents[row.gid]
        lapsed = [] if agent.has_hooks else [task for task in agent.tasks.values() if task.is_ending]
        actions = self._end(lapsed, _DONE, now)
        if row.state is not InboxState.INJECTING and (early := self._settled_early.get(row.key)):
            self._settled_early.drop(row.key)
            return [*actions, *self._settle(row, *early, now)]
        is_delivered = row.state is InboxState.INJECTED or (row.state is InboxState.INJECTING and turn != "")
        if not is_delivered or not row.wants_reply or row.answer or self._settled_early.get(row.key):
            return actions
        task = self._task(row)
        if not task.turn:
            task.turn, task.joined = turn, self._joined_by(row, turn)
            if turn:
                self._set_deadline(task, None if turn == agent.turn else GRACE_S, now)
        is_withheld = task.turn in agent.typed or not self._may_read(task, task.joined or row.from_host)
        return [*actions, *self._store_binding(task, "" if is_withheld else task.turn)]

    def _joined_by(self, row: InboxRow, turn: str) -> HostId | None:
        """Return the host whose turn a task has joined.

        A hook may have failed to report that host's task, so any earlier open task of another host could be it.
        """
        if joined := self._turns.joined_by(row):
            return joined.from_host
        tasks = self._agents[row.gid].tasks.values() if row.when == "now" else ()
        earlier = itertools.takewhile(lambda task: task.row.key != row.key, tasks)
        hosts = (task.row.from_host for task in earlier if task.turn in ("", turn) and not task.is_ending)
        return next((host for host in hosts if host != row.from_host), None)

    def _may_read(self, task: _Task, first: HostId) -> bool:
        """Return whether a task may be answered with the final message of a turn that belongs to the host `first`."""
        return task.row.from_host == first or self._may_peek(task.row.from_host)

    def _task(self, row: InboxRow) -> _Task:
        agent = self._agents[row.gid]
        task = agent.tasks.setdefault(row.msg_id, _Task(row, agent.is_working))
        task.row = row
        self._ledger.recent.put(row.key, row)
        if len(agent.tasks) > MAX_OPEN_TASKS:
            self._forget(next(iter(agent.tasks.values())).row)
        return task

    def _store_binding(self, task: _Task, turn: str) -> list[Action]:
        """Record which turn may answer the task after a restart."""
        row = self._row(task)
        if row.state is not InboxState.INJECTED or row.turn_id == turn:
            return []
        task.row = msgspec.structs.replace(row, turn_id=turn)
        self._ledger.recent.put(row.key, task.row)
        if not row.notified:
            self._receipts.add_pending(task.row)
        return [RecordInbox(task.row, row)]

    # --- turns

    def _turn_seen(self, event: TurnSeen, now: Now) -> list[Action]:
        agent = self._agents[event.gid]
        agent.turn, agent.has_hooks = event.turn, True
        self._turns.on_seen(event.gid, event.turn, now)
        for task in agent.tasks.values():
            if task.turn:
                self._set_deadline(task, None if task.turn == event.turn else GRACE_S, now)
        return []

    def on_prompt_typed(self, event: PromptTyped) -> list[Action]:
        """Withhold the final message of a turn in which the operator typed."""
        agent = self._agents[event.gid]
        if not event.is_queued and event.turn not in agent.typed:
            agent.typed = [*agent.typed, event.turn][-MAX_TYPED_TURNS:]
        # A queued prompt may yet join this turn, which a restarted daemon could not tell.
        return [action for task in self._tasks_of(event.gid, event.turn) for action in self._store_binding(task, "")]

    def on_agent_seen(self, before: Entity, event: AgentSeen, now: Now) -> list[Action]:
        """Apply an observation of the agent's state."""
        self._turns.on_status(event.gid, event.status, now)
        agent = self._agents[event.gid]
        if event.status in ("away", "stopping", "gone"):
            ended = self._end(list(agent.tasks.values()), "session", now)
            del self._agents[event.gid]
            return ended
        if event.status != "blocked":
            agent.is_working = event.observed and event.status == "working"
        for task in agent.tasks.values() if event.observed else ():
            if event.status == "idle" and (task.worked or agent.has_hooks):
                self._set_deadline(task, GRACE_S if agent.has_hooks else SETTLED_S, now)
            elif event.status in ("working", "blocked") and task.turn in ("", agent.turn):
                task.worked = True
                self._set_deadline(task, None, now)
        return []

    def _turn_ended(self, event: TurnEnded, now: Now) -> list[Action]:
        agent = self._agents[event.gid]
        actions = self._confirm_polled(event.gid, event.turn, now) if event.how == _DONE else []
        self._turns.end(event.gid, event.turn)
        turn, tasks = event.turn or agent.turn, self._tasks_of(event.gid, event.turn)
        how = "typed" if turn in agent.typed and event.how == _DONE else event.how
        is_shared = turn not in agent.typed and self._reply_mode(event.gid) == AUTO
        output = event.final_output if is_shared else None
        private = [task for task in tasks if not self._may_read(task, tasks[0].joined or tasks[0].row.from_host)]
        if turn in agent.typed:
            agent.typed.remove(turn)  # a hook can continue it under the same id, with a new task
        if turn == agent.turn:
            agent.turn, agent.is_working = "", False
        if event.problem:
            for task in tasks:
                actions += self._end([task], _failure(event.problem, None if task in private else output), now)
            return actions
        if how == _DONE and output is not None:
            text = (SHARED_REPLY_HEADER % len(tasks) if len(tasks) > 1 else b"") + output
            actions += self._end(private, "joined", now)
            tasks = [task for task in tasks if task not in private]
            for msg_id, task in zip(event.ids, tasks, strict=False):
                reply = self._auto_reply(self._row(task), text, msg_id, now)
                actions += [*self._settle(self._row(task), Answer.AUTO, "", now), *reply]
            tasks = tasks[len(event.ids) :]
        return [*actions, *self._end(tasks, how, now)]

    def interrupted(self, gid: Gid, turn: Turn, now: Now) -> list[Action]:
        """End the tasks of a turn that this host has interrupted. The harness may report that late, or not at all."""
        if self._turns.current(gid, now) is turn:
            self._turns.end(gid)
        for row in filter(None, (self._ledger.get((msg_id, gid)) for msg_id in turn.messages)):
            is_open = row.wants_reply and not row.answer and not self._settled_early.get(row.key)
            if is_open and row.state in (InboxState.INJECTING, InboxState.INJECTED):
                self._task(row)
        tasks = self._agents[gid].tasks
        return self._end([tasks[msg_id] for msg_id in turn.messages if msg_id in tasks], "interrupt", now)

    def _remind(self, event: ReplyReminderRequested, now: Now) -> list[Action]:
        agent = self._agents[event.gid]
        actions = self._confirm_polled(event.gid, agent.turn, now)
        is_wanted = agent.turn not in agent.typed and self._reply_mode(event.gid) == NAG
        tasks = [task for task in self._tasks_of(event.gid, agent.turn) if is_wanted and not task.is_reminded]
        for task in tasks:
            task.is_reminded = True
        return [*actions, Resolve(event.call, Unanswered(tuple(map(self._row, tasks))))]

    def _tasks_of(self, gid: Gid, turn: str) -> list[_Task]:
        return [task for task in self._agents[gid].tasks.values() if turn in ("", task.turn)]

    def _row(self, task: _Task) -> InboxRow:
        return self._ledger.get(task.row.key) or task.row

    def _set_deadline(self, task: _Task, seconds: float | None, now: Now) -> None:
        """Start the timer after which the task lapses, unless it is running. None cancels it."""
        name = ("turn-over", task.row.gid, task.row.msg_id)
        task.is_ending = seconds is not None
        if seconds is None:
            self._timers.cancel(name)
        else:
            self._timers.set_if_unset(name, Seconds(now.mono + seconds))

    def _lapse(self, gid: Gid, msg_id: MsgId, now: Now) -> list[Action]:
        agent = self._agents[gid]
        task = agent.tasks[msg_id]
        return self._end([task], "unreported" if task.turn else "unproven" if agent.has_hooks else _DONE, now)

    # --- outcomes

    def replied(self, row: InboxRow, now: Now) -> list[Action]:
        """Record that the agent sent a reply itself."""
        row = self._ledger.get(row.key) or row
        return [] if row.answer is Answer.REPLIED else self._settle(row, Answer.REPLIED, "", now)

    def undo(self, row: InboxRow, before: InboxRow | None) -> None:
        """Keep the end of a task after a failed store write, because its turn will not end again."""
        if before is None:
            return
        if row.state is InboxState.INJECTING:
            self._turns.on_delivered(before, "")
        has_ended = row.answer in (Answer.ENDED, Answer.AUTO) and not before.answer
        if has_ended:
            self._settled_early.put(
                row.key, (Answer.ENDED, row.detail if row.answer is Answer.ENDED else END_DETAILS[_DONE])
            )
        if has_ended or before.state is InboxState.INJECTING:
            self._rolled_back[row.key] = before

    def on_store_recovered(self, now: Now) -> list[Action]:
        """Record the tasks that ended while the store was failing. Call this after the inbox has recovered."""
        rows = [self._ledger.get(key) or row for key, row in self._rolled_back.items()]
        self._rolled_back.clear()
        actions: list[Action] = []
        for row in rows:
            if not row.answer and (early := self._settled_early.get(row.key)):
                self._settled_early.drop(row.key)
                actions += self._settle(row, *early, now)
        return actions

    def _end(self, tasks: list[_Task], how: str, now: Now) -> list[Action]:
        return [
            action
            for task in tasks
            for action in self._settle(self._row(task), Answer.ENDED, END_DETAILS.get(how, how), now)
        ]

    def _forget(self, row: InboxRow) -> None:
        if self._agents[row.gid].tasks.pop(row.msg_id, None):
            self._timers.cancel(("turn-over", row.gid, row.msg_id))

    def _settle(self, row: InboxRow, answer: Answer, detail: str, now: Now) -> list[Action]:
        self._forget(row)
        if row.state is InboxState.INJECTING:
            self._settled_early.put(row.key, (answer, detail))
        if row.state not in (InboxState.INJECTED, InboxState.UNCONFIRMED):
            return []
        needs_receipt = answer is Answer.ENDED
        marked = msgspec.structs.replace(
            row,
            answer=answer,
            detail=detail if needs_receipt or row.answer else row.detail,  # otherwise the receipt stays as it was sent
            at=now.wall if needs_receipt else row.at,
            notified=row.notified and not (needs_receipt and self._receipts.is_remote(row.from_host)),
        )
        self._ledger.recent.put(row.key, marked)
        if needs_receipt:
            return [RecordInbox(marked, row), *self._receipts.enqueue(marked, now)]
        if not marked.notified:
            self._receipts.add_pending(marked)
        return [RecordInbox(marked, row, may_wait=True)]  # committed with the reply, which follows it


def _failure(problem: str, output: bytes | None) -> str:
    """Describe a failed turn, with as much of its unfinished output as a receipt holds."""
    detail = f"{END_DETAILS['error']}: {problem}"
    if output:
        detail += f"; it had written: {' '.join(output.decode('utf-8', 'replace').split())}"
    return shorten(detail, MAX_SINGLE_DETAIL)


class AutoReplier:
    """Sends the final message of a turn as a REPLY marked `auto`.

    No client would retry such a reply, so it is stored at once (`core.outbound.backlog`).
    """

    def __init__(
        self,
        me: GatewayIdentity,
        roster: Roster,
        links: Links,
        outbox: Outbox,
        inbox: Inbox,
        backlog: Backlog,
        depths: Depths,
        body_limit: int,
    ) -> None:
        self._me = me
        self._roster = roster
        self._links = links
        self._outbox = outbox
        self._inbox = inbox
        self._backlog = backlog
        self._depths = depths
        self._body_limit = body_limit

    def send(self, task: InboxRow, text: bytes, msg_id: MsgId, now: Now) -> list[Action]:
        """Send `text` as the reply to `task`. Beyond the body limit it is cut, with a mark."""
        entity = self._roster.entities.get(task.gid)
        is_local = task.from_host == self._me.host
        if entity is None or (is_local and task.sender not in self._roster.entities):
            return []
        body = fit_answer(text, self._body_limit)
        envelope = message(
            self._me,
            Kind.REPLY,
            entity,
            task.sender,
            msg_id=msg_id,
            trace_id=task.trace_id,
            expires_in_ms=default_lifetime_ms(Kind.REPLY),
            now=now,
            re=task.msg_id,
            depth=self._depths.answer_depth(task.gid, task),
            auto=True,
        )
        envelope = self._inbox.loop_guard.stamp(envelope, task.from_host, body, now)
        header = encode_envelope(envelope)
        row = sent_row(envelope, header, body, task.sender, task.from_host)
        if is_local:
            row = msgspec.structs.replace(row, state=SentState.CONFIRMED)
            self._outbox.accept(row, now)
            arrived = self._inbox.intake.receive(
                VerifiedEnvelope.of_neighbour(envelope, header, body), task.sender, now
            )
            return [RecordSent(row), *arrived]
        if barrier := self._links.barrier(row.to_host, row.kind):
            self._outbox.accept(row, now)
            return [RecordSent(row, body=body), *self._outbox.fail(row.key, *barrier, now)]
        return self._backlog.add(row, body, now)[1]
