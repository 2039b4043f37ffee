"""A model that starts background work, delegates, sends notes, replies and fails, and whose operator steps in.

It acts only on what it has read. Each turn ends with a final message that names the turn, whatever is still pending.
"""

import functools
import itertools
import math

from fleettrio.core.model.calls import Accepted
from fleettrio.core.model.events import AgentSeen
from fleettrio.core.model.requests import FailureReported, ReplyRequested
from fleettrio.core.model.work_kinds import COMMAND, SUBAGENT
from fleettrio.ids import short_id
from fleettrio.transports.base import AgentState
from tests.sim.agent import Agent
from tests.sim.checker import NOT_DELIVERED
from tests.sim.files.workload import fail_store
from tests.sim.tasks.attempts import KILL
from tests.sim.tasks.client import TYPED, Client, ModelTransport
from tests.sim.tasks.provider import Provider
from tests.sim.tasks.records import (
    DONE,
    ERROR,
    HOOKS,
    INTERRUPT,
    KILLED,
    REWAKE,
    SCREEN,
    Request,
    Task,
    Turn,
    Work,
)

STEP_S = (0.1, 0.3, 1.2)
WORK_S = {SUBAGENT: (0.2, 2.0, 4.0, 9.0), COMMAND: (1.0, 8.0, 50.0, math.inf)}
OPERATOR_S = (6.0, 30.0)
"""The range of the pauses between two actions of its operator."""
PATIENCE = 3
"""After this many reminders, it gives up on its requests and replies."""


class Model(Agent):
    is_model = True

    def __init__(self, world, party, host, style):
        super().__init__(world, party)
        self.host, self.style, self.reports_turns = host, style, style != SCREEN
        self.shows_work = True
        self.client, self._rng, self._counts = Client(self), world.rng, world.faults.fault_counts
        self.turns, self.running, self.tasks, self.work, self.requests = [], None, {}, [], {}
        self.attempts = []
        """All tasks, including the earlier attempts at those in `tasks`."""
        self.kills = []
        """When its client was killed."""
        self.renewals = []
        """When it began a new conversation."""
        self.restarted_at = 0.0
        self.provider = Provider(self, world)
        self.texts = []
        """What the daemon has added to its conversation, each with the time at which that was composed."""
        self.heard = {}
        """When it first read a result of each message that it has sent."""
        self.load = None
        """The workload, which chooses its recipients."""
        self._wakes_itself = self._rng.random() < 0.6
        self._finished, self._queued = [], []
        """The work that has ended, and the messages that a hook has fetched, until a turn reads them."""
        self._is_calling = lambda: False
        self._ids = (f"work-{number}" for number in itertools.count(1))

    def transport(self, process):
        return ModelTransport(self, process)

    # --- reading

    def read(self, arrivals, prompt):
        """Add messages to the running turn, or start one."""
        turn = self.running or self._begin()
        turn.arrivals += arrivals
        for arrival in arrivals:
            if arrival.row.wants_reply:
                self._read_task(turn, arrival)
        for arrival in arrivals:
            if arrival.row.re:
                self._read_result(turn, arrival.row.re)
            elif arrival.row.intent == "warning":
                self._read_notice(turn, arrival.text)
        self.client.prompted(turn, prompt)

    def queue(self, arrivals, prompt):
        """Read messages as soon as no turn is running."""
        self._queued.append((arrivals, prompt))
        self._continue()

    def _read_task(self, turn, arrival):
        name = f"{arrival.text.partition(' ')[0]} of {self.party.address}"
        task = self.tasks.get(arrival.row.msg_id)
        if task is None or task.row.leaf != arrival.row.leaf:
            if task:
                task.is_over = True
            task = self.tasks[arrival.row.msg_id] = Task(arrival, name, self._world.now)
            self.attempts.append(task)
        task.reads += 1
        self._counts["task-joined"] += bool(turn.tasks)
        turn.tasks.append(task)
        task.turns.append(turn)
        for work in self.work:  # a task that joins a turn shares the work that this turn has left running
            if work.turn is turn and work.ended_at == math.inf:
                work.tasks.append(task)
                task.work.append(work)
        self.load.on_task(self, task)

    def _read_result(self, turn, msg_id):
        is_first, request = msg_id not in self.heard, self.requests.get(msg_id)
        self.heard.setdefault(msg_id, self._world.now)
        if request and request.is_acknowledged and request.is_needed and is_first:
            self._resume(turn, request.tasks)
            turn.concerns += request.turn.tasks  # one may have joined that turn before the call returned
        else:
            turn.concerns += self.tasks_around(msg_id)

    def _read_notice(self, turn, text):
        tasks = [task for msg_id, task in self.tasks.items() if short_id(msg_id) in text]
        for task in tasks:
            task.reminders += 1
            self._counts["task-woken"] += 1
        self._resume(turn, tasks)

    def _resume(self, turn, tasks):
        """Continue tasks, unless the turn is working for someone else."""
        turn.concerns += tasks
        for task in () if turn.has_new_task or turn.is_typed else tasks:
            if task not in turn.tasks:
                turn.tasks.append(task)
                task.turns.append(turn)

    def tasks_around(self, msg_id):
        """Return the tasks that a message may have been sent for. Other features also send in the model's name."""
        request = self.requests.get(msg_id)
        if request and request.is_acknowledged:
            return request.tasks
        sent_at = next((one.sent_at for one in self._world.history.messages.values() if one.msg_id == msg_id), 0.0)
        last = {task: turn for turn in self.turns for task in turn.related}
        return [task for task, turn in last.items() if turn.ended_at + self.client.lag_s(turn) >= sent_at]

    # --- turns

    def _begin(self):
        turn = self.running = Turn(f"t{len(self.turns) + 1}", self._world.now, self._rng.choice((0, 1, 1, 2, 3)))
        self.turns.append(turn)
        self.state = AgentState.WORKING
        self._step_later(turn)
        return turn

    def _step_later(self, turn):
        seconds = STEP_S[0] if self._world.faults.is_healed else self._rng.choice(STEP_S)
        self._world.after(seconds, functools.partial(self._step, turn))

    async def _step(self, turn):
        if self.running is not turn:
            return
        if self.client.is_blocked or self._is_calling():
            self._world.after(0.25, functools.partial(self._step, turn))
            return
        for request in self.requests.values():
            request.is_acknowledged |= request.turn is turn and bool(request.message.send_state)
        self._inject_faults()
        if (retry_s := self.provider.request(turn)) is not None:
            if retry_s < math.inf:
                self._world.after(retry_s, functools.partial(self._step, turn))
        elif turn.steps:
            turn.steps -= 1
            self._step_later(turn)
            await self._use_tool(turn)
        elif task := next((task for task in turn.tasks if self._has_lost_patience(task)), None):
            self._step_later(turn)
            task.reminders = PATIENCE - 1
            await self._reply(task)
        else:
            self.end(ERROR if self._rng.random() < 0.06 and not self._world.faults.is_healed else DONE)

    def _inject_faults(self):
        faults, process = self._world.faults, self.host.process
        if process and faults.fires("crash-in-a-turn"):
            process.die()
        if faults.fires("full-disk-in-a-turn"):
            fail_store(self.host)

    def end(self, how):
        turn, self.running, self.state = self.running, None, AgentState.IDLE
        turn.how, turn.ended_at = how, self._world.now
        self._counts[f"turn-{how}"] += 1
        self._world.history.note("ended", self.party.address, turn.name, how)
        for task in () if turn.is_stalled else turn.tasks:
            task.is_over |= how != DONE or turn.is_typed or not (self.running_work(task) or self.open_requests(task))
        self.client.ended(turn)
        self._world.after(self._rng.choice((0.01, 0.5)), self._continue_later)

    async def _continue_later(self):
        self._continue()

    def _continue(self):
        """Start a turn for a message that is queued in the client, or for work that has ended."""
        if self.running or not (self._queued or self._finished):
            return
        if self.client.is_receiving:
            self._world.after(0.2, self._continue_later)
        elif self._queued:
            self.read(*self._queued.pop(0))
        elif self._wakes_itself:
            turn, finished = self._begin(), self._take_finished(1)
            self._counts["woke-itself"] += 1
            turn.finished += finished
            self._resume(turn, [task for work in finished for task in work.tasks])
            self.client.notified(turn, finished)
        else:
            self.client.work_ended(self._take_finished())

    async def kill(self):
        """Kill the client with its background work, and start it again later with the same conversation."""

        async def relaunch():
            self.state = AgentState.IDLE
            self.client.report_event(AgentSeen(self.party.gid, "idle", observed=True))

        world, turn = self._world, self.running
        if self.client.is_receiving or self.state is AgentState.GONE or not world.faults.fires_scheduled(KILL):
            return
        self.kills.append(world.now)
        self.running, self.state = None, AgentState.GONE
        if turn:
            turn.how, turn.ended_at = KILLED, world.now
        self._end_process()
        self.client.killed(turn)
        world.after(world.rng.uniform(1.0, 8.0), relaunch)

    def renew(self):
        """Start the client again without its conversation."""
        self._counts["conversation-renewed"] += 1
        self.renewals.append(self._world.now)
        self._end_process()

    def _end_process(self):
        self._finished, self.restarted_at = [], self._world.now
        for work in self.work:
            work.ended_at = min(work.ended_at, self._world.now)
        for task in self.attempts:
            task.is_over = True

    def resume_by_itself(self, tasks, concerns):
        """Start a turn without a message, because a usage limit has been reset."""
        turn = self._begin()
        self._counts["resumed-itself"] += 1
        turn.concerns += concerns
        self._resume(turn, tasks)
        self.client.resumed(turn)

    async def change_state(self):
        """Let the operator type a prompt, or press Escape, now and then."""
        if self._world.faults.is_healed and self._world.history.healed_at:
            return
        self._world.after(self._rng.uniform(*OPERATOR_S), self.change_state)
        if self.style not in (HOOKS, REWAKE) or self.client.is_receiving or self.state is AgentState.GONE:
            return
        if self.running and self._rng.random() < 0.3:
            self.end(INTERRUPT)
        else:
            turn = self.running or self._begin()
            turn.is_typed = True
            self._counts["task-typed-into"] += bool(turn.tasks)
            self.client.prompted(turn, TYPED)

    # --- tools

    async def _use_tool(self, turn):
        tasks, finished, started = [task for task in turn.tasks if not task.is_over], self._take_finished(), []
        turn.finished += finished
        action = self.load.choose_action(self) if tasks else ""
        if action in WORK_S and self.style != SCREEN:
            started.append(self._start(turn, action))
        elif action == "reply":
            await self._reply(self._rng.choice(tasks))
        elif action == "fail":
            await self._fail(self._rng.choice(tasks))
        elif action and action not in WORK_S:
            await self._send(turn, action, tasks)
        self.client.used_tool(turn, started, finished)

    def _start(self, turn, kind):
        async def finish():
            if work.ended_at < math.inf:  # it was killed
                return
            self._finished.append(work)
            if self._wakes_itself and not self.running and self._rng.random() < 0.3:
                work.ended_at = self._world.now
                self.client.work_ended([work])
                self._world.after(self._rng.uniform(0.5, 5.0), self._continue_later)
            else:
                self._continue()

        work, seconds = Work(next(self._ids), kind, turn, [*turn.tasks]), self._rng.choice(WORK_S[kind])
        self.work.append(work)
        self._counts[kind if seconds < math.inf else "server"] += 1
        for task in work.tasks:
            task.work.append(work)
        if seconds < math.inf:
            self._world.after(seconds, finish)
        return work

    def _take_finished(self, limit=None):
        finished = self._finished[:limit]
        del self._finished[:limit]
        for work in finished:
            work.ended_at = min(work.ended_at, self._world.now)
        return finished

    async def _send(self, turn, action, tasks):
        process = self.host.process
        message, is_needed = await self.load.send_for(self, action, tasks)
        if message is None:
            return
        self._is_calling = lambda: not (message.send_state or process.is_dead)
        if action != "note":
            request = self.requests[message.msg_id] = Request(message, turn, [*turn.tasks], is_needed)
            for task in request.tasks:
                task.requests.append(request)

    async def _reply(self, task):
        async def on_result(result):
            results.append(result)
            task.is_replied |= isinstance(result, Accepted) and result.rows[0].state not in NOT_DELIVERED

        async def step():
            (row,) = await process.store.lookup_inbox([task.row.key])
            if row is None:
                await on_result(None)
                return
            call, msg_id = process.calls.new(), process.executor.new_msg_id()
            process.calls.callbacks[call] = on_result
            await process.executor.handle(
                ReplyRequested(call=call, sender=self.party.gid, original=row, body=body, msg_id=msg_id)
            )

        results, body = [], f"{self.party.address} reply".encode()
        if process := self.host.process:
            task.is_over = task.tried_to_reply = True
            self._counts["task-replied"] += 1
            self._is_calling = lambda: not (results or process.is_dead)
            await process.enter(step)

    async def _fail(self, task):
        async def on_result(result):
            results.append(result)

        async def step():
            (row,) = await process.store.lookup_inbox([task.row.key])
            if row is None:
                await on_result(None)
                return
            process.calls.callbacks[call := process.calls.new()] = on_result
            await process.executor.handle(FailureReported(call, row, "it cannot be done"))

        results = []
        if process := self.host.process:
            task.is_over, task.failed_at = True, self._world.now
            self._is_calling = lambda: not (results or process.is_dead)
            await process.enter(step)

    # --- what it is waiting for

    def running_work(self, task):
        return [work for work in task.work if work.ended_at == math.inf]

    def open_requests(self, task):
        return [one for one in task.requests if one.is_needed and self._is_open(one.message)]

    def _is_open(self, message):
        return message.send_state not in (*NOT_DELIVERED, "refused") and message.msg_id not in self.heard

    def _is_reopened(self, message):
        """Return whether a retry may have delivered a message whose send failed, and no reply has arrived."""
        history = self._world.history
        results = (one.row for one in history.arrivals.values() if one.row.re == message.msg_id)
        has_failed = message.send_state in (*NOT_DELIVERED, "refused")
        states = (one.state for one in reversed(history.statuses) if one.msg_id == message.msg_id)
        is_retried = has_failed and message.retries and next(states, "failed") not in NOT_DELIVERED
        return bool(is_retried) and not any(row.sender == message.to.gid for row in results)

    def _has_lost_patience(self, task):
        if task.reminders < PATIENCE:
            return False
        sent = (one for one in self._world.history.messages.values() if one.sender == self.party and one.kind == "SEND")
        awaited = (one for one in sent if one.to.is_push or one.is_call or one.route == "any")
        unanswered = (one for one in awaited if self._is_open(one) or self._is_reopened(one))
        return any(self._may_hold(one, task) for one in unanswered if one.msg_id not in self.load.notes)

    def _may_hold(self, message, task):
        """Return whether a request may keep a task open. One that was being written may have joined its turn.

        The daemon also counts a request of a turn whose first hook it has missed, or that a `now` task began on a
        screen, where it looks like the previous turn (P9).
        """
        request = self.requests.get(message.msg_id)
        if task in self.tasks_around(message.msg_id) or (request and task in request.turn.tasks):
            return True
        turns = [turn for turn in self.turns if turn.began_at <= message.sent_at]
        if not turns or task.at > message.sent_at:
            return False
        is_unseen = self.style == SCREEN and any(one.row.when == "now" for one in turns[-1].tasks)
        return is_unseen or self.client.lost_report(turns[-1].began_at, turns[-1].began_at)
