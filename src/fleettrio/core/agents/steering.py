"""See, interrupt and answer agents: send STEER requests, and authorise those for this host's agents.

    request ──authorised──► `Steer` ──`Steered`──► response        (no response in time: `host-silent`)

Rules:
1. Only an operator may peek or decide, and on another host only with the grant. The same goes for an interrupt, unless
   the turn received a task from the requester and works for nobody else. A host can refuse all other hosts' grants.
2. An interrupt names a turn, or a message that it received, and a decision names a permission request. A request that
   is late or repeated therefore finds nothing to act on, and neither requests nor responses need to be stored.
3. Nothing is delivered to an agent while it is being interrupted, so no later turn can take the place of the named one.
   For the same reason, an interrupt is refused while a message is being typed into it.
4. The tasks of an interrupted turn end as soon as its transport has seen it end.
5. A request for a local agent follows the same rules, without the broker.
6. A task that is between two turns ends at once, without the transport, and whatever turn is running. If no turn is,
   the id of the newest such task stands for a turn, which comprises all those that the requester may end.
7. The requests of a task end with it (`core.agents.cascade`).
8. A *withdrawal* is an interrupt that applies only to an unavailable agent, and only to the requester's own task. That
   task ends with the outage's reason, which is stored first (`core.outbound.attempts`). It also ends a task
   that a disconnected pull client has fetched and not acknowledged.
9. A host call (`core.agents.call_rights`) is authorised and passed on. The core does not look into it.
10. A delegate (`core.model.delegates`) counts as the operator of its own agents, but cannot approve. For them,
    only `peek` follows from a grant (`core.inbound.supervision`).
"""

import functools
import itertools
from collections.abc import Callable, Iterable

import msgspec

from fleettrio.core.agents.call_rights import CallRights
from fleettrio.core.control.client import ImmediateSender
from fleettrio.core.fleet.link import ForControl
from fleettrio.core.fleet.links import Links
from fleettrio.core.fleet.roster import Roster
from fleettrio.core.inbound.gate import Hold
from fleettrio.core.inbound.inbox import Inbox
from fleettrio.core.inbound.supervision import SUPERVISED, Supervision
from fleettrio.core.inbound.trust import Trust
from fleettrio.core.model.actions import Action, AppendJournal, Fail, Resolve, Steer
from fleettrio.core.model.calls import NO_CALL
from fleettrio.core.model.delegates import Delegations
from fleettrio.core.model.envelopes import GatewayIdentity, control, human_of
from fleettrio.core.model.events import Steered
from fleettrio.core.model.handlers import Handlers, Refused, TimerHandlers
from fleettrio.core.model.kinds import ANSWER_KINDS
from fleettrio.core.model.requests import SteerRequested
from fleettrio.core.model.rows import COMMAND_TRANSPORTS, InboxRow, InboxState, SentRow
from fleettrio.core.model.timers import Timers
from fleettrio.core.state.recent import Recent
from fleettrio.core.tasks.open_tasks import OpenTasks, Task
from fleettrio.core.tasks.states import TaskState, Trigger
from fleettrio.core.tasks.tracker import TaskTracker
from fleettrio.core.tasks.turns import Turn, Turns
from fleettrio.errors import NO_BROKER
from fleettrio.ids import Gid, HostId, MsgId, Now, Seconds, TraceId, WallMs
from fleettrio.wire.bodies import APPROVE, CALL, INTERRUPT, PEEK, STEER_GRANTS, TURN, SteerBody, SteeredBody
from fleettrio.wire.kinds import Kind
from fleettrio.wire.signing import VerifiedEnvelope

NOT_INTERRUPTIBLE, NOT_STARTED, TURN_OVER = "not-interruptible", "not-started", "turn-over"
READ_S, ACT_S = 5.0, 15.0
"""How long to wait for the response to a request that only reads, and to one that acts on the agent."""
BRIDGE_S = 5.0
"""Added for a bridged host, to allow for the polling intervals of both couriers."""
MAX_JOBS = 32
"""The number of requests that this host carries out at a time."""
_READS = (PEEK, TURN, CALL)
_NO_OWN_TASK = "it is not working on a task of yours"
_INTERRUPTING = Hold("its turn is being interrupted")

_Then = Callable[[SteeredBody, Now], list[Action]]


class _Request(msgspec.Struct, frozen=True):
    """A request from `host`, or to it. `call` is the local client's call that waits for the response, if any."""

    host: HostId
    msg_id: MsgId
    trace_id: TraceId
    body: SteerBody
    call: int | None = None
    then: _Then | None = None
    """Takes the response to a request that this gateway has made by itself."""
    limit_s: float = 0.0


class Steering:
    """Both sides of STEER. A client's call completes with a `SteeredBody`, or fails if the host cannot be asked."""

    def __init__(
        self,
        me: GatewayIdentity,
        roster: Roster,
        links: Links,
        immediate: ImmediateSender,
        inbox: Inbox,
        turns: Turns,
        tasks: TaskTracker,
        open_tasks: OpenTasks,
        timers: Timers,
        trust: Trust,
        call_rights: CallRights,
        delegations: Delegations,
        supervision: Supervision,
        *,
        on_interrupted: Callable[[Task, Now], list[Action]],
    ) -> None:
        self._me = me
        self._roster = roster
        self._links = links
        self._immediate = immediate
        self._inbox = inbox
        self._turns = turns
        self._tasks = tasks
        self._open_tasks = open_tasks
        self._on_interrupted = on_interrupted
        self._timers = timers
        self._trust = trust
        self._call_rights = call_rights
        self._delegations = delegations
        self._supervision = supervision
        self._sent: dict[MsgId, _Request] = {}
        self._served = Recent[HostId](1_024)
        self._asked_at = Recent[WallMs](1_024)
        """When each local caller last asked to interrupt a task or, without naming one, an agent."""
        self._job_ids = itertools.count(1)
        self._jobs: dict[int, _Request] = {}
        self._interrupting: dict[Gid, tuple[Turn, list[Task]]] = {}
        """With the agent's tasks at the time, since the harness may report their end before the transport does."""
        self.handlers: Handlers = {SteerRequested: self._on_client_call, Steered: self._on_steered}
        self.timer_handlers: TimerHandlers = {"steer": lambda name, now: self._on_timeout(MsgId(name[0]), now)}

    def check(self, row: InboxRow, _: Now) -> Hold | None:
        """Hold the messages of an agent that is being interrupted. A delivery policy for `core.inbound.gate`."""
        return _INTERRUPTING if row.gid in self._interrupting else None

    # --- outgoing requests

    def is_own_interrupt(self, row: SentRow, now: Now) -> bool:
        """Return whether a task's sender has just asked for it to be interrupted."""
        times = (self._asked_at.get((MsgId(subject), row.sender)) for subject in (row.msg_id, row.gid))
        return any(at and max(row.ts, now.wall - 1_000 * (ACT_S + BRIDGE_S)) <= at for at in times)

    def _on_client_call(self, event: SteerRequested, now: Now) -> list[Action]:
        request = _Request(event.host, event.msg_id, event.trace_id, event.body, event.call, limit_s=event.limit_s)
        return self._ask(request, now)

    def interrupt_request(self, row: SentRow, msg_id: MsgId, then: _Then, now: Now) -> list[Action]:
        """Interrupt the work on a message in the name of its sender. `then` gets the response, or the failure."""
        body = SteerBody(op=INTERRUPT, agent=row.gid, by=row.sender, task=row.msg_id)
        return self._ask(_Request(row.to_host, msg_id, row.trace_id, body, NO_CALL, then), now)

    def withdraw_request(self, row: SentRow, msg_id: MsgId, now: Now) -> list[Action]:
        """Ask for a task to be withdrawn from an agent that cannot work. Only its receipt says whether it was."""
        body = SteerBody(op=INTERRUPT, agent=row.gid, by=row.sender, task=row.msg_id, withdraw=True)
        return self._ask(_Request(row.to_host, msg_id, row.trace_id, body, NO_CALL, lambda _, __: []), now)

    def _ask(self, request: _Request, now: Now) -> list[Action]:
        host, body = request.host, request.body
        assert request.call is not None
        if body.op == INTERRUPT and not body.withdraw:
            self._asked_at.put((MsgId(body.task or body.agent), body.by), now.wall)
        if host == self._me.host:
            return self._serve(request, now)
        if refused := self._immediate.check_sendable(request.call, Kind.STEER, host, now):
            return _failed(request, refused, now)
        self._sent[request.msg_id] = request
        wait_s = request.limit_s or (READ_S if body.op in _READS else ACT_S)
        wait_s += BRIDGE_S if host in self._roster.bridged else 0
        self._timers.set(("steer", request.msg_id), Seconds(now.mono + wait_s))
        envelope = control(self._me, Kind.STEER, host, trace_id=request.trace_id, now=now)
        envelope = msgspec.structs.replace(envelope, msg_id=request.msg_id)
        return [self._links.publish(ForControl(), envelope, body.to_bytes())]

    def on_response(self, message: VerifiedEnvelope, now: Now) -> list[Action]:
        """Complete the call that waits for this response, if it comes from the host that was asked."""
        body, request = SteeredBody.from_bytes(message.body), self._sent.get(message.envelope.re or MsgId(""))
        if request is None or request.call is None or request.host != message.envelope.host:
            return []
        del self._sent[request.msg_id]
        self._timers.cancel(("steer", request.msg_id))
        return self._respond(request, body, now)

    def _on_timeout(self, msg_id: MsgId, now: Now) -> list[Action]:
        request = self._sent.pop(msg_id)
        assert request.call is not None
        doubt = "" if request.body.op in _READS else "; the request may or may not have been carried out"
        text = f"{request.host} did not respond in time{doubt}"
        failure = Fail(request.call, NO_BROKER, "host-silent", text, f"`fleettrio ping {request.host}`")
        return _failed(request, failure, now)

    # --- incoming requests

    def on_request(self, message: VerifiedEnvelope, now: Now) -> list[Action]:
        """Serve another host's request, unless it is a duplicate or could not be answered."""
        envelope, body = message.envelope, SteerBody.from_bytes(message.body)
        key = (envelope.msg_id, body.by)
        if self._served.get(key) == envelope.host or self._links.barrier(envelope.host, Kind.STEERED):
            return []
        self._served.put(key, envelope.host)
        return self._serve(_Request(envelope.host, envelope.msg_id, envelope.trace_id, body), now)

    def _serve(self, request: _Request, now: Now) -> list[Action]:
        row = self._inbox.rows.get((request.body.task, request.body.agent)) if request.body.withdraw else None
        if row and _is_own(row, request, is_operator=False) and (ended := self._inbox.withdraw_deserted(row, now)):
            return [*ended, *self._respond(request, SteeredBody(result={"tasks": [row.msg_id]}), now)]
        try:
            turn = self._authorise(request, now)
            marked = self._begin_withdrawal(request.body, turn, now) if request.body.withdraw else []
        except Refused as refused:
            return self._respond(request, SteeredBody(reason=refused.reason, detail=refused.detail), now)
        return [*marked, *self._carry_out(request, turn, now)]

    def _begin_withdrawal(self, body: SteerBody, turn: Turn | list[Task] | None, now: Now) -> list[Action]:
        task, outage = self._open_tasks.get(body.agent, body.task), self._roster.entities[body.agent].unavailable
        if body.op != INTERRUPT or task is None:
            raise Refused(TURN_OVER, "the task is not open")
        if outage is None:
            raise Refused("available", "its model can be used")
        if isinstance(turn, Turn) and any(row.key != task.row.key for row in self._tasks.in_progress(body.agent)):
            raise Refused("busy", "it is working on another task in the same turn")
        task.pending.withdrawal = outage
        return self._open_tasks.save(task, now)

    def _end_withdrawal(self, body: SteerBody, now: Now) -> list[Action]:
        """Clear the pending withdrawal if the task is still open."""
        if not body.withdraw or (task := self._open_tasks.get(body.agent, body.task)) is None:
            return []
        task.pending.withdrawal = None
        return self._open_tasks.save(task, now)

    def _carry_out(self, request: _Request, turn: Turn | list[Task] | None, now: Now) -> list[Action]:
        body = request.body
        if isinstance(turn, list):
            if body.op == TURN:
                return self._respond(request, SteeredBody(result={"turn": turn[-1].row.msg_id}), now)
            ended = self._end_waiting(request, turn, now)
            response = SteeredBody(result={"tasks": [task.row.msg_id for task in turn]})
            return [*ended, *self._end_requests(turn, now), *self._respond(request, response, now)]
        if turn and body.op == TURN:
            return self._respond(request, SteeredBody(result={"turn": turn.id}), now)
        if turn:
            self._interrupting[body.agent] = turn, [*self._open_tasks.of(body.agent)]
        job = next(self._job_ids)
        self._jobs[job] = request
        return [Steer(job, request.host, msgspec.structs.replace(body, turn=turn.id if turn else ""))]

    def _authorise(self, request: _Request, now: Now) -> Turn | list[Task] | None:
        """Raise `Refused` unless the request can be carried out. Return the turn or waiting tasks that it is about."""
        body, host = request.body, request.host
        if body.op not in (*STEER_GRANTS, CALL) or (body.op == CALL and body.withdraw):
            raise Refused("unknown-kind", f"this version does not support {body.op!a}")
        if body.op != CALL and (body.agent not in self._roster.entities or body.agent == self._me.human):
            raise Refused("recipient-gone", "there is no such agent")
        if len(self._jobs) >= MAX_JOBS:
            raise Refused("busy", "too many requests are being carried out")
        if body.op == CALL:
            self._call_rights.check(host, body)
            return None
        grant, is_operator = STEER_GRANTS[body.op], body.by == human_of(self._me.fleet_id, host)
        is_granted = is_operator and not body.withdraw and self._trust.may_steer(host, grant)
        if host == self._me.host and body.op != APPROVE and self._delegations.over(body.agent, body.by):
            is_operator = True
            is_granted = not body.withdraw
        if is_operator and grant != "peek" and self._supervision.bars(body.agent, host, body.by):
            reason, lack = self._trust.lack_of(f"manage:{self._me.host}", host)
            raise Refused(reason, f"{SUPERVISED}, and {lack}")
        if grant == "interrupt":
            waiting = self._waiting_to_interrupt(request, now, is_operator=is_operator, is_granted=is_granted)
            return waiting or self._turn_to_interrupt(request, now, is_operator=is_operator, is_granted=is_granted)
        if not is_operator:
            raise Refused("not-a-person", "only an operator can do that")
        if not is_granted:
            raise Refused(*self._trust.lack_of(grant, host))
        return None

    def _not_own(self, request: _Request, text: str, *, is_operator: bool) -> Refused:
        if not is_operator:
            return Refused("not-yours", text)
        reason, lack = self._trust.lack_of("interrupt", request.host)
        return Refused(reason, f"{text}, and {lack}")

    def _waiting_to_interrupt(self, request: _Request, now: Now, *, is_operator: bool, is_granted: bool) -> list[Task]:
        """Return the tasks between two turns that the request is about, if any."""
        body, tasks = request.body, self._waiting(request.body.agent)
        ids = [task.row.msg_id for task in tasks]
        if body.op == INTERRUPT and body.task:
            tasks = [task for task in tasks if task.row.msg_id == body.task]
        elif body.op == INTERRUPT:
            tasks = tasks[: ids.index(MsgId(body.turn)) + 1] if body.turn in ids else []
        elif self._turns.current(body.agent, now):
            tasks = []
        own = [task for task in tasks if is_granted or _is_own(task.row, request, is_operator=is_operator)]
        if tasks and not own:
            raise self._not_own(request, _NO_OWN_TASK, is_operator=is_operator)
        carriers = (self._inbox.rows.get((task.pending.carrier, body.agent)) for task in own if task.pending.carrier)
        if any(row and row.state is InboxState.INJECTING for row in carriers):
            raise Refused(NOT_STARTED, "the message that continues the task is still being delivered")
        return own

    def _waiting(self, gid: Gid) -> list[Task]:
        return [task for task in self._open_tasks.of(gid) if task.state is TaskState.WAITING]

    def _turn_to_interrupt(self, request: _Request, now: Now, *, is_operator: bool, is_granted: bool) -> Turn:
        body = request.body
        turn = self._turns.current(body.agent, now)
        received = turn.messages if turn else {}
        if body.task and body.task not in received:
            raise self._not_in_turn(body.agent, body.task)
        if body.op == INTERRUPT and not body.task and (turn is None or turn.id != body.turn):
            raise Refused(TURN_OVER, "that turn is not running")
        if not is_granted and (text := self._why_not_own(request, turn, is_operator=is_operator)):
            raise self._not_own(request, text, is_operator=is_operator)
        if turn is None and self._roster.entities[body.agent].serving:
            raise Refused(NOT_INTERRUPTIBLE, "it fetches its messages itself")
        if turn is None:
            raise Refused("no-turn", "it is not running a turn")
        if self._turns[body.agent].is_receiving():
            raise Refused(NOT_STARTED, "a message is still being delivered to it")
        if body.op == INTERRUPT and body.agent in self._interrupting:
            raise Refused("busy", "it is already being interrupted")
        return turn

    def _why_not_own(self, request: _Request, turn: Turn | None, *, is_operator: bool) -> str:
        """Say why a turn is not the requester's alone, or return ""."""
        is_own = functools.partial(_is_own, request=request, is_operator=is_operator)
        gid, received = request.body.agent, turn.messages.values() if turn else ()
        own = [row for row in received if is_own(row) and row.kind not in ANSWER_KINDS]
        if turn is None or not own:
            return _NO_OWN_TASK
        writing = (row for row in self._inbox.rows.values() if row.gid == gid and row.state is InboxState.INJECTING)
        in_hooks = (row for row in writing if row.wants_reply and not self._turns[gid].is_receiving())
        earlier = itertools.takewhile(lambda row: row is not own[0], turn.rows())
        affected = (*self._tasks.in_progress(gid), *in_hooks, *earlier)
        if turn.name in self._turns[gid].typed or not all(map(is_own, affected)):
            return "it is working for someone else in the same turn"
        return ""

    def _not_in_turn(self, gid: Gid, task: MsgId) -> Refused:
        row = self._inbox.rows.get((task, gid))
        if row is not None and row.state.is_open and row.may_be_seen and self._roster.delivery_mode(gid) == "pull":
            return Refused(NOT_INTERRUPTIBLE, "it fetched the message itself")
        if (row is not None and row.state.is_open) or self._tasks.awaits_turn(gid, task):
            return Refused(NOT_STARTED, "no turn has received the message yet")
        return Refused(TURN_OVER, "the turn that received the message is over")

    def _on_steered(self, event: Steered, now: Now) -> list[Action]:
        request = self._jobs.pop(event.job)
        body, response = request.body, event.response
        if body.op != INTERRUPT:
            noted = [] if response.reason or body.op in _READS else [self._journal(request, None)]
            return [*noted, *self._respond(request, response, now)]
        (turn, earlier), actions = self._interrupting.pop(body.agent), list[Action]()
        writing = self._inbox.push_delivery.current_injection(body.agent)
        known = {task.row.msg_id: task for task in (*earlier, *self._open_tasks.of(body.agent))}
        tasks = [task for msg_id, task in known.items() if {msg_id, task.pending.carrier} & turn.messages.keys()]
        named = (task for task in tasks if not body.task or body.task in (task.row.msg_id, task.pending.carrier))
        suspended = [task for task in named if task.state is TaskState.WAITING]
        if not response.reason:
            is_unexplained = not turn.messages and turn.name not in self._turns[body.agent].typed
            waiting = self._waiting(body.agent) if is_unexplained else []  # their work may be what kept it busy
            response = SteeredBody(result={"tasks": [*turn.messages, *(task.row.msg_id for task in waiting)]})
            actions = [self._journal(request, row) for row in turn.messages.values() or (None,)]
            actions += [*self._confirm(body.agent, turn, now), *self._tasks.interrupted(body.agent, turn, now)]
            actions += [*self._end_waiting(request, waiting, now), *self._end_requests([*tasks, *waiting], now)]
        elif response.reason == TURN_OVER and suspended:
            response = SteeredBody(result={"tasks": [task.row.msg_id for task in suspended]})
            actions = [*self._end_waiting(request, suspended, now), *self._end_requests(suspended, now)]
        elif response.reason == TURN_OVER and writing and writing.msg_id in turn.messages:
            response = SteeredBody(reason=NOT_STARTED, detail="the message is still being delivered")
        actions += self._end_withdrawal(body, now)
        return [*actions, *self._respond(request, response, now), *self._inbox.intake.release([body.agent], now)]

    def _end_waiting(self, request: _Request, tasks: Iterable[Task], now: Now) -> list[Action]:
        actions: list[Action] = []
        for task in tasks:
            actions += [self._journal(request, task.row), *self._open_tasks.end(task, Trigger.ABORT, "interrupt", now)]
        return actions

    def _end_requests(self, tasks: Iterable[Task], now: Now) -> list[Action]:
        ended = [task for task in tasks if task.state is TaskState.ENDED]
        return [action for task in ended for action in self._on_interrupted(task, now)]

    def _confirm(self, gid: Gid, turn: Turn, now: Now) -> list[Action]:
        """Count a message as delivered if the interrupted run was started for it, whether or not it read it."""
        entity = self._roster.entities.get(gid)
        rows = turn.messages.values() if entity and entity.transport in COMMAND_TRANSPORTS else ()
        return [action for row in rows for action in self._inbox.push_delivery.confirm_by_reply(row, now)]

    def _journal(self, request: _Request, row: InboxRow | None) -> AppendJournal:
        body, host = request.body, request.host
        by = f"human@{host}" if body.by == human_of(self._me.fleet_id, host) else self._roster.address(body.by, host)
        msg_id, trace_id = (row.msg_id, row.trace_id) if row else (None, request.trace_id)
        return AppendJournal(body.op, msg_id, body.agent, trace_id, host, body.request, f"by {by}")

    def _respond(self, request: _Request, response: SteeredBody, now: Now) -> list[Action]:
        if request.then is not None:
            return request.then(response, now)
        if request.call is not None:
            return [Resolve(request.call, response, needs_commit=False)]
        if not self._links.link_for(request.host, Kind.STEERED).is_open:
            return []
        envelope = control(self._me, Kind.STEERED, request.host, trace_id=request.trace_id, now=now, re=request.msg_id)
        return [self._links.publish(ForControl(), envelope, response.to_bytes())]


def _is_own(row: InboxRow, request: _Request, *, is_operator: bool) -> bool:
    """Return whether a message is the requester's. An operator owns all its host's messages."""
    return row.from_host == request.host and (is_operator or row.sender == request.body.by)


def _failed(request: _Request, failure: Fail, now: Now) -> list[Action]:
    return request.then(SteeredBody(reason=failure.reason, detail=failure.message), now) if request.then else [failure]
