"""Bind each task to the agent's turns, and apply their results.

Rules:
1. A task is bound to a turn by evidence from the harness (`HookDeliveryObserved`), never by timing. `TurnEnded`
   concerns only the tasks of the turn that it names.
2. A task with pending work outlives its turn (`core.tasks.waiting`). A later turn belongs to it only if its own result,
   notice or background work starts that turn.
3. `core.tasks.completion` decides the result, and `core.tasks.ownership` who may read the final message. A reply that
   goes to several tasks says so. The reply mode `nag` reminds the agent once of each task.
4. If no end is reported, the task ends without an answer: `GRACE_S` after the agent became idle or began another turn.
   An agent without hooks must have been seen working first, since many programs never show that they work; it then has
   to stay idle for `SETTLED_S`. An unconfirmed task ends likewise, but late evidence still lets a turn answer it.
5. Work and requests of a turn whose start no hook has explained keep open each task that the turn may have continued.
"""

from collections.abc import Callable, Iterable

from fleettrio.core.fleet.roster import Roster
from fleettrio.core.inbound.hook_delivery import HOOK, POLL
from fleettrio.core.inbound.inbox import Inbox
from fleettrio.core.model.actions import Action, AutoReply, RecordInbox, Resolve
from fleettrio.core.model.calls import Unanswered
from fleettrio.core.model.depth import Depths, HopContext
from fleettrio.core.model.endings import STILL_RUNNING
from fleettrio.core.model.events import (
    AgentSeen,
    ConversationReplaced,
    PromptTyped,
    TurnEnded,
    TurnResumed,
    TurnSeen,
    WorkEnded,
    WorkStarted,
)
from fleettrio.core.model.handlers import Handlers, TimerHandlers
from fleettrio.core.model.requests import ReplyReminderRequested
from fleettrio.core.model.rows import AUTO, COMMAND_TRANSPORTS, Entity, InboxRow, InboxState
from fleettrio.core.model.timers import Timers
from fleettrio.core.tasks.availability import Availability
from fleettrio.core.tasks.completion import Answer, Facts, Fail, Wait, decide
from fleettrio.core.tasks.open_tasks import LAPSE_TIMER, OpenTasks, Task
from fleettrio.core.tasks.ownership import claims_turn, owner_of
from fleettrio.core.tasks.states import TaskState, Trigger
from fleettrio.core.tasks.turns import MAX_WORK, Turn, Turns
from fleettrio.core.tasks.waiting import WaitingTasks
from fleettrio.ids import Gid, HostId, MsgId, Now, Seconds

SETTLED_S = 2.0
"""How long an agent without hooks must stay idle. A screen can look idle briefly between two steps of a turn."""
GRACE_S = 10.0
"""How long a hook event may be late."""
UNSEEN_S = 120.0
"""The timeout for an unconfirmed task at an idle agent that has shown neither work nor hooks."""
NAG = "nag"
SHARED_REPLY_HEADER = b"[shared reply: the agent received %d messages in this turn and ended it with the text below]\n"
_UNBOUND = (TaskState.UNCONFIRMED, TaskState.DELIVERED)


class TaskTracker:
    """Turns deliveries and the events of agents into the triggers of `core.tasks.states`."""

    def __init__(
        self,
        roster: Roster,
        inbox: Inbox,
        timers: Timers,
        depths: Depths,
        turns: Turns,
        tasks: OpenTasks,
        waiting: WaitingTasks,
        availability: Availability,
        *,
        reply_mode: Callable[[Gid], str],
        may_peek: Callable[[HostId], bool],
    ) -> None:
        self._roster = roster
        self._inbox = inbox
        self._ledger = inbox.ledger
        self._timers = timers
        self._depths = depths
        self._turns = turns
        self._tasks = tasks
        self._waiting = waiting
        self._availability = availability
        self._reply_mode = reply_mode
        self._may_peek = may_peek
        self.handlers: Handlers = {
            TurnSeen: self._turn_seen,
            TurnEnded: self._turn_ended,
            TurnResumed: self._turn_resumed,
            ConversationReplaced: self._conversation_replaced,
            WorkStarted: self._work_started,
            WorkEnded: self._work_ended,
            ReplyReminderRequested: self._remind,
        }
        self.timer_handlers: TimerHandlers = {
            LAPSE_TIMER: lambda name, now: self._lapse(Gid(name[0]), MsgId(name[1]), now)
        }

    def start(self, rows: Iterable[InboxRow], delivered: Iterable[InboxRow], now: Now) -> None:
        """Restore the open tasks, whose turns may still be running. Call this after the inbox has started."""
        entities = self._roster.entities
        for entity in entities.values():
            self._turns[entity.gid].restore(entity)
        for row in sorted((self._ledger.get(row.key) or row for row in rows), key=lambda row: row.at):
            if not row.wants_reply or row.gid not in entities or (row.answer and not row.pending):
                continue
            if row.state in (InboxState.UNCONFIRMED, InboxState.INJECTED):
                self._turns[row.gid].has_hooks |= _has_session_hooks(entities[row.gid])
            if row.state is InboxState.UNCONFIRMED:
                self.on_unconfirmed(row, now)
            elif row.state is InboxState.INJECTED:
                self._restore(self._open(row, TaskState.RUNNING if row.turn_id else TaskState.DELIVERED))
        for row in delivered:
            if self._waiting.continued_by(row) and not self._ledger.get(row.key):
                self._ledger.put(row)

    def _restore(self, task: Task) -> None:
        row = task.row
        agent = self._turns[row.gid]
        agent.restore_work(task.pending.work, row.turn_id, is_in_turn=not task.pending.is_between_turns)
        if task.pending.is_between_turns or task.pending.carrier or task.progress:
            task.hop = HopContext(row.depth, row.trace_id)
        if task.pending.is_between_turns:
            task.state = TaskState.OVERDUE if row.answer else TaskState.WAITING
        else:
            task.turn = row.turn_id
            agent.restore_task(row)

    # --- queries

    def is_ending(self, gid: Gid) -> bool:
        """Return whether a task will lapse unless the agent is seen working."""
        return any(task.is_ending for task in self._tasks.of(gid))

    def unreported(self, gid: Gid) -> list[MsgId]:
        """Return the messages that start or continue a task, and that no turn has reported receiving."""
        return [task.pending.carrier or task.row.msg_id for task in self._tasks.of(gid) if not task.turn]

    def unbound(self, gid: Gid) -> list[InboxRow]:
        """Return those of `unreported` that were delivered for certain."""
        tasks = (task for task in self._tasks.of(gid) if task.state is TaskState.DELIVERED)
        return [self._ledger.get((task.pending.carrier or task.row.msg_id, gid)) or task.row for task in tasks]

    def in_progress(self, gid: Gid) -> list[InboxRow]:
        """Return the tasks that the agent's running turn may be working on."""
        return [task.row for task in self._tasks.of(gid) if task.is_in_turn and not task.is_ending]

    def working_on(self, gid: Gid) -> list[Task]:
        """Return the tasks for which the agent is acting. A quick one acts before its transport reports a delivery."""
        tasks = [task for task in self._tasks.of(gid) if task.is_in_turn and task.turn in ("", self._turns[gid].name)]
        row = self._inbox.push_delivery.current_injection(gid)
        if row is None or (tasks and row.when == "now"):
            return tasks
        return [task] if (task := self._tasks.get(gid, row.msg_id)) else self._waiting.continued_by(row) or tasks

    def may_work_on(self, gid: Gid, owners: list[Task]) -> list[Task]:
        """Return the other tasks that the running turn may continue, if evidence of its start was missed."""
        agent = self._turns[gid]
        if not agent.has_hooks:  # a restart can repeat an outage, and lose the evidence that a carrier arrived
            tasks = () if owners else self._tasks.of(gid)
            written = [t for t in tasks if t.pending.carrier and (t.pending.carrier, gid) not in self._ledger.rows]
            return [task for task in tasks if task.pending.is_set_aside or task in written]
        is_explained = any(task.turn and not task.is_ending and (task.hop or task.row.when != "now") for task in owners)
        is_foreign = (turn := agent.running) and (turn.name in agent.typed or turn.woken_by)
        first = [one for one in turn.rows() if _starts_turn(one)] if turn and turn.name else []
        tasks = () if is_foreign or is_explained else self._tasks.of(gid)
        others = (task for task in tasks if task not in owners and task.may_have_turn)
        return [task for task in others if not first or any(_may_be_for(task, one) for one in first)]

    def possible_answers(self, gid: Gid, turn: str, output: bytes) -> list[tuple[InboxRow, bytes]]:
        """Return the tasks that a turn may answer if it ends now with this final message, each with its answer."""
        tasks = self._tasks_of(gid, turn)
        return [(self._tasks.row(task), _answer(output, len(tasks))) for task in tasks if not task.pending.has_work]

    def needs_explicit_reply(self, row: InboxRow) -> bool:
        """Return whether the task that is being handed over joins a turn whose final message its host may not read."""
        if row.state is not InboxState.INJECTING or row.leads or self._may_peek(row.from_host):
            return False
        agent = self._turns[row.gid]
        return row.from_host != owner_of(self._tasks_of(row.gid, agent.name), agent.leader(agent.name))

    def awaits_turn(self, gid: Gid, msg_id: MsgId) -> bool:
        """Return whether a delivered task has yet to be reported by a hook."""
        task = self._tasks.get(gid, msg_id)
        return task is not None and task.state is TaskState.DELIVERED and self._turns[gid].has_hooks

    # --- delivery

    def on_delivered(self, row: InboxRow, now: Now, turn: str = "") -> list[Action]:
        """Track a message after its delivery, or after evidence that `turn` received it."""
        agent = self._turns[row.gid]
        agent.on_delivered(row, turn)
        tasks = self._tasks.of(row.gid)
        actions: list[Action] = []
        for other in tasks:
            if not agent.has_hooks and other.row.key != row.key and self._is_over(other, row):
                actions += self._lapse(row.gid, other.row.msg_id, now)
            elif self._overtakes(row, other) and (agent.has_hooks or other.state is TaskState.UNCONFIRMED):
                other.is_overtaken = True
                self._set_deadline(other, GRACE_S, now)
        task = self._tasks.get(row.gid, row.msg_id)
        if not (row.state is InboxState.INJECTED or (row.state is InboxState.INJECTING and turn != "")):
            if task and row.state not in (InboxState.INJECTING, InboxState.UNCONFIRMED):
                self._tasks.forget(task)
            return actions
        if task or (row.wants_reply and not row.answer):
            actions += self._deliver(self._open(row), row, turn, now)
        elif tasks:
            actions += self._continue(self._waiting.continued_by(row), row, turn, now)
        return [
            *actions,
            *(agent.own(turn, row.from_host) if claims_turn(row) else ()),
            *self._tasks.trim(row.gid, now),
        ]

    def _overtakes(self, row: InboxRow, task: Task) -> bool:
        """Return whether a message has started a later turn than that of a task, which no hook has named."""
        is_later = task.state in _UNBOUND and row.at > task.row.at and row.key != task.row.key and _starts_turn(row)
        return is_later and not any(each is task for each in self._waiting.continued_by(row))

    def _is_over(self, task: Task, row: InboxRow) -> bool:
        """Return whether the delivery of `row` ends a task without hooks. Polls miss a short pause between turns."""
        if task.is_ending or not (task.is_in_turn and task.worked):
            return task.is_ending
        entity = self._roster.entities[row.gid]
        if entity.transport == "process":  # it runs one command at a time
            return task.pending.went_idle and row.at > task.row.at
        is_on_screen = not entity.session and entity.transport not in COMMAND_TRANSPORTS
        return is_on_screen and self._overtakes(row, task) and (entity.is_model or task.pending.went_idle)

    def on_sending(self, gid: Gid) -> None:
        """Track the task that is being written to a model, because what the model sends now is for that task."""
        row = self._inbox.push_delivery.current_injection(gid)
        if row and row.wants_reply and not row.answer and self._roster.entities[gid].is_model:
            self._open(row)

    def on_unconfirmed(self, row: InboxRow, now: Now) -> None:
        """Track a task that may have been delivered."""
        entity = self._roster.entities.get(row.gid)
        if entity and entity.takes == "push" and row.wants_reply and not row.answer:
            task = self._open(row)
            if self._tasks.advance(task, Trigger.DOUBT) and entity.status == "idle":
                self._on_idle(task, now)
            elif entity.is_detached and self._turns[row.gid].is_left_running:  # or a pool would take it for dead
                self._set_deadline(task, 0.0, now)

    def _open(self, row: InboxRow, state: TaskState = TaskState.INJECTING) -> Task:
        task = self._tasks.open(row, state)
        task.worked |= task.pending.went_idle or (self._turns[row.gid].is_working and not task.is_between_turns)
        return task

    def _deliver(self, task: Task, row: InboxRow, turn: str, now: Now) -> list[Action]:
        if task.hop or task.pending.carrier or task.state is TaskState.WAITING or row.reason == STILL_RUNNING:
            return []  # late evidence about its first turn
        return self._enter_turn(task, turn, now)

    def _continue(self, tasks: list[Task], row: InboxRow, turn: str, now: Now) -> list[Action]:
        """Give a turn to the tasks whose result or notice `row` is, if that message has started it."""
        for task in tasks:
            task.late_carrier = None if turn and task.late_carrier == row.msg_id else task.late_carrier
        carried = [task for task in tasks if task.pending.carrier == row.msg_id != task.late_carrier]
        if not carried or not _starts_turn(row):
            return []
        if any(task.is_between_turns for task in carried) and self._is_taken(row.gid, turn):
            return []
        return [action for task in carried for action in self._resume(task, turn, now)]

    def _is_taken(self, gid: Gid, turn: str) -> bool:
        """Return whether a turn is working for the operator or for a task."""
        others = (task for task in self._tasks.of(gid) if task.is_in_turn and not task.is_ending)
        return turn in self._turns[gid].typed or any(task.turn in ("", turn) for task in others)

    def _resume(self, task: Task, turn: str, now: Now) -> list[Action]:
        row = task.row
        actions = [] if self._is_taken(row.gid, turn) else self._turns[row.gid].own(turn, row.from_host)
        if task.is_between_turns:
            task.worked = self._turns[row.gid].is_working
            actions += self._tasks.withdraw_notice(task, now)
            task.pending.resume()
        self._depths.resume(row.gid, task.hop or HopContext(row.depth, row.trace_id))
        self._turns[row.gid].on_resumed(row, turn)
        return [*actions, *self._enter_turn(task, turn, now)]

    def _enter_turn(self, task: Task, turn: str, now: Now) -> list[Action]:
        agent = self._turns[task.row.gid]
        if self._tasks.advance(task, Trigger.DELIVER):
            task.is_overtaken = False
        if turn and self._tasks.advance(task, Trigger.BIND):
            task.turn, task.is_overtaken = turn, False
            self._set_deadline(task, None if turn == agent.name else GRACE_S, now)
        if task.turn in agent.typed:
            task.pending.withheld = "typed"
        return self._tasks.save(task, now, "" if task.pending.withheld else task.turn)

    # --- background work

    def _work_started(self, event: WorkStarted, now: Now) -> list[Action]:
        agent = self._turns[event.gid]
        if (entity := self._roster.entities.get(event.gid)) is None or not entity.is_model:
            return []
        if event.id not in agent.work:
            agent.work[event.id] = event.turn
            tasks = self._tasks_of(event.gid, event.turn)
            earlier = [task for task in self._tasks.of(event.gid) if task.hop or task.may_have_turn]
            for task in earlier if event.is_older else self.may_work_on(event.gid, tasks):
                task.pending.doubtful.append(event.id)
                task.new_doubts += [] if event.is_older else [event.id]
                tasks.append(task)
        elif agent.work[event.id] == event.turn:
            tasks = self._tasks_of(event.gid, event.turn)
        else:
            tasks = [t for t in self._tasks.of(event.gid) if t.pending.work.get(event.id, event.kind) != event.kind]
        if len(agent.work) > MAX_WORK:
            del agent.work[next(iter(agent.work))]
        for task in tasks:
            task.pending.work[event.id] = event.kind
        return [action for task in tasks for action in self._waiting.review(task, now)]

    def _work_ended(self, event: WorkEnded, now: Now) -> list[Action]:
        is_free = event.turn is not None and not self._is_taken(event.gid, event.turn)
        actions = list[Action]()
        if event.is_interim:
            owners = [t for t in self._tasks.of(event.gid) if t.is_between_turns and event.id in t.pending.work]
            owners = [task for task in owners if event.id not in task.pending.doubtful]
            return [action for task in owners if is_free for action in self._wake(task, event.turn or "", now)]
        agent = self._turns[event.gid]
        is_owned = any(event.id in (*t.pending.work, *t.pending.finished) for t in self._tasks.of(event.gid))
        if event.id in agent.work and agent.running and agent.running.name == event.turn and not is_owned:
            agent.running.woken_by = event.id
        agent.work.pop(event.id, None)
        for task in self._tasks.of(event.gid):
            if task.pending.work.pop(event.id, None):
                task.pending.reminders = 0
                if task.is_between_turns:
                    task.pending.finished = [*task.pending.finished, event.id][-MAX_WORK:]
            elif event.id not in task.pending.finished:
                continue
            if is_free and task.is_between_turns and event.id not in task.pending.doubtful:
                task.pending.finished.remove(event.id)
                actions += self._wake(task, event.turn or "", now)
            else:
                actions += self._waiting.review(task, now)
        return actions

    def _wake(self, task: Task, turn: str, now: Now) -> list[Action]:
        """Give a task the turn that its background work has started."""
        task.late_carrier = task.pending.carrier if turn else None
        return self._resume(task, turn, now)

    # --- turns

    def _turn_seen(self, event: TurnSeen, now: Now) -> list[Action]:
        is_same = event.turn == self._turns[event.gid].name
        actions = self._turns[event.gid].on_seen(event, now)
        for task in self._tasks.of(event.gid):
            task.new_doubts = task.new_doubts if is_same else []
            if task.state is TaskState.RUNNING:
                if task.turn == event.was:
                    task.turn = event.turn
                    actions += self._tasks.save(task, now, self._tasks.row(task).turn_id and event.turn)
                self._set_deadline(task, None if task.turn == event.turn else GRACE_S, now)
        return actions

    def _turn_resumed(self, event: TurnResumed, now: Now) -> list[Action]:
        stalled = () if self._is_taken(event.gid, event.turn) else self._last_stalled(event.gid)
        actions = [action for task in stalled for action in self._wake(task, event.turn, now)]
        return [*actions, *self._availability.on_client_resumed(event.gid, now)]

    def _last_stalled(self, gid: Gid) -> list[Task]:
        return [task for task in self._tasks.of(gid) if task.pending.outage and not task.pending.is_set_aside]

    def _set_aside(self, gid: Gid, now: Now) -> list[Action]:
        """Let only a notice continue the stalled tasks, because the client has turned to other work."""
        for task in (tasks := self._last_stalled(gid)):
            task.pending.is_set_aside = True
        return [action for task in tasks for action in self._tasks.save(task, now)]

    def _conversation_replaced(self, event: ConversationReplaced, now: Now) -> list[Action]:
        """End waiting tasks, because the new conversation lacks their context."""
        tasks = [task for task in self._tasks.of(event.gid) if task.is_between_turns or task.pending.carrier]
        return self._end(tasks, Trigger.ABORT, "session", now)

    def on_prompt_typed(self, event: PromptTyped, now: Now) -> list[Action]:
        """Withhold the final message of a turn in which the operator typed."""
        tasks = self._tasks_of(event.gid, event.turn)
        for task in tasks:  # a queued prompt may yet join this turn, which a restarted daemon could not tell
            task.pending.withheld = "typed"
        actions = [action for task in tasks for action in self._tasks.save(task, now, "")]
        return [*actions, *self._set_aside(event.gid, now), *self._turns[event.gid].on_typed(event)]

    def on_agent_seen(self, event: AgentSeen, now: Now) -> list[Action]:
        """Apply an observation of the agent's state."""
        agent = self._turns[event.gid]
        tasks = self._tasks.of(event.gid)
        if event.status in ("away", "stopping", "gone"):
            del self._turns[event.gid]
            if event.may_be_running and event.status == "away":
                self._turns[event.gid].is_left_running = True
            return self._end(tasks, Trigger.ABORT, "detached" if event.may_be_running else "session", now)
        agent.on_status(event, now)
        actions: list[Action] = []
        for task in tasks if event.observed else ():
            if task.is_between_turns or task.state is TaskState.INJECTING:
                continue
            if event.status == "idle":
                self._on_idle(task, now)
                if task.worked and not (agent.has_hooks or task.pending.went_idle):
                    task.pending.went_idle = True
                    actions += self._tasks.save(task, now)
            elif event.status in ("working", "blocked") and task.turn in ("", agent.name) and not task.is_overtaken:
                task.worked = True
                self._set_deadline(task, None, now)
        return actions

    def _on_idle(self, task: Task, now: Now) -> None:
        entity = self._roster.entities[task.row.gid]
        is_unconfirmed = task.state is TaskState.UNCONFIRMED
        if self._turns[entity.gid].has_hooks or (is_unconfirmed and _has_session_hooks(entity)):
            self._set_deadline(task, GRACE_S, now)
        elif task.worked or (is_unconfirmed and entity.transport in COMMAND_TRANSPORTS):
            self._set_deadline(task, SETTLED_S, now)
        elif is_unconfirmed:
            self._set_deadline(task, UNSEEN_S, now)

    def _turn_ended(self, event: TurnEnded, now: Now) -> list[Action]:
        agent = self._turns[event.gid]
        actions = self._inbox.hook_delivery.on_turn_ended(event.gid, event.turn, now) if event.how == "done" else []
        turn = event.turn or agent.name
        tasks = self._tasks_of(event.gid, event.turn)
        is_typed = turn in agent.typed
        owner = owner_of(tasks, agent.leader(turn), event.first_task)
        stalls, recorded = self._availability.on_turn_ended(event, now)
        actions += recorded
        if event.outage and (tasks or is_typed or turn == agent.name):  # or else it was reported twice
            actions += self._set_aside(event.gid, now)
        actions += agent.on_ended(event.turn)
        actions += self._waiting.drop_new_doubts(event.gid, now) if event.is_for_new_task else []
        ids = iter(event.ids)
        for task in tasks:
            may_peek = self._may_peek(task.row.from_host)
            facts = Facts(
                is_auto=self._reply_mode(event.gid) == AUTO,
                is_typed=is_typed,
                may_read=may_peek or task.row.from_host == owner,
                may_peek=may_peek,
                has_work=task.pending.has_work or bool(task.pending.missed),
                stalls=stalls,
            )
            actions += self._complete(task, decide(event, facts), now, next(ids, None), len(tasks))
        begun = [task for task in self._tasks.of(event.gid) if is_typed and task.row.msg_id in event.begun_for]
        actions += self._end(begun, Trigger.ABORT, "typed", now)  # as if the turn's first hook had run
        if event.outage and event.missed_start:  # the client would continue whatever began this turn
            actions += self._set_aside(event.gid, now)
        return actions

    def _complete(
        self, task: Task, result: Answer | Wait | Fail, now: Now, reply: MsgId | None = None, task_count: int = 1
    ) -> list[Action]:
        match result:
            case Answer(text) if reply:
                return self._tasks.answer(task, AutoReply(reply, _answer(text, task_count)), now)
            case Wait(progress, outage):
                task.pending.outage = outage
                task.hop = task.hop or self._depths.current(task.row.gid)
                return self._waiting.suspend(task, progress, now)
            case Fail(reason, problem) if problem:
                return self._tasks.fail(task, Trigger.FAIL, reason, problem, now)
        return self._tasks.end(task, Trigger.FAIL, result.how if isinstance(result, Fail) else "done", now)

    def interrupted(self, gid: Gid, turn: Turn, now: Now) -> list[Action]:
        """End the tasks of a turn that this host has interrupted. The harness may report that late, or not at all."""
        self._turns[gid].on_interrupted(turn, now)
        for row in filter(None, (self._ledger.get((msg_id, gid)) for msg_id in turn.messages)):
            if row.wants_reply and not row.answer and row.state in (InboxState.INJECTING, InboxState.INJECTED):
                self._open(row)
        tasks = [task for task in self._tasks.of(gid) if {task.row.msg_id, task.pending.carrier} & turn.messages.keys()]
        return self._end(tasks, Trigger.ABORT, "interrupt", now)

    def _remind(self, event: ReplyReminderRequested, now: Now) -> list[Action]:
        agent = self._turns[event.gid]
        actions = self._inbox.hook_delivery.on_turn_ended(event.gid, agent.name, now)
        is_wanted = agent.name not in agent.typed and self._reply_mode(event.gid) == NAG
        unanswered = self._tasks_of(event.gid, agent.name) if is_wanted else ()
        tasks = [task for task in unanswered if not (task.is_reminded or task.pending.has_work)]
        for task in tasks:
            task.is_reminded = True
        return [*actions, Resolve(event.call, Unanswered(tuple(map(self._tasks.row, tasks))))]

    def _tasks_of(self, gid: Gid, turn: str) -> list[Task]:
        return [task for task in self._tasks.of(gid) if task.is_in_turn and turn in ("", task.turn)]

    def _set_deadline(self, task: Task, seconds: float | None, now: Now) -> None:
        """Start the timer after which the task lapses, unless it is running. None cancels it."""
        name = (LAPSE_TIMER, task.row.gid, task.row.msg_id)
        task.is_ending = seconds is not None
        if seconds is None:
            self._timers.cancel(name)
        else:
            self._timers.set_if_unset(name, Seconds(now.mono + seconds))

    def _lapse(self, gid: Gid, msg_id: MsgId, now: Now) -> list[Action]:
        task = self._tasks.get(gid, msg_id)
        assert task is not None
        how = "unreported" if task.turn else "unproven" if self._turns[gid].has_hooks else "done"
        how = how if task.turn else task.pending.withheld or how
        if task.state is TaskState.UNCONFIRMED:
            return self._tasks.end(task, Trigger.GIVE_UP, "unproven", now)
        return self._complete(task, decide(TurnEnded(gid, None, how), Facts(has_work=task.pending.has_work)), now)

    def _end(self, tasks: Iterable[Task], trigger: Trigger, how: str, now: Now) -> list[Action]:
        return [action for task in tasks for action in self._tasks.end(task, trigger, how, now)]

    def undo(self, action: RecordInbox) -> None:
        """Roll back a write that the store failed to make."""
        if action.before and action.row.state is InboxState.INJECTING and action.before.state is InboxState.WAITING:
            self._turns[action.row.gid].on_delivered(action.before, "")
            if task := self._tasks.get(action.row.gid, action.row.msg_id):
                self._tasks.forget(task)
        self._tasks.undo(action)

    def on_store_recovered(self, now: Now) -> list[Action]:
        """Record what happened to tasks while the store was failing. Call this after the inbox has recovered."""
        for task in self._tasks:  # one that was reopened may have missed the end of its turn
            if (entity := self._roster.entities.get(task.row.gid)) is None:
                self._tasks.forget(task)
            elif task.is_in_turn and task.worked and entity.status not in ("working", "blocked"):
                self._on_idle(task, now)
        return [*self._tasks.on_store_recovered(now), *self._waiting.start(now)]


def _has_session_hooks(entity: Entity) -> bool:
    """Return whether hooks have run before this daemon started. Otherwise only a program that it runs has a session."""
    return bool(entity.session) and entity.transport not in COMMAND_TRANSPORTS


def _answer(output: bytes, task_count: int) -> bytes:
    return SHARED_REPLY_HEADER % task_count + output if task_count > 1 else output


def _may_be_for(task: Task, row: InboxRow) -> bool:
    """Return whether a message may continue a task: as its notice or result, or the result of a doubtful request."""
    is_result = row.re is not None and any(name.startswith(row.re) for name in task.pending.doubtful)
    return is_result or row.msg_id == task.pending.carrier


def _starts_turn(row: InboxRow) -> bool:
    """Return whether a message was given to an idle agent, rather than to a turn that was running."""
    return row.when == "idle" and row.via not in (HOOK, POLL) and row.state is not InboxState.WAITING
