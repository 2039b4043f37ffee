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
"""

from __future__ import annotations

import itertools

import msgspec

from fleettrio.core.control.client import ImmediateSender
from fleettrio.core.fleet.link import ForControl
from fleettrio.core.fleet.links import Links
from fleettrio.core.fleet.roster import Roster
from fleettrio.core.inbound.gate import Hold
from fleettrio.core.inbound.inbox import Inbox
from fleettrio.core.inbound.trust import Trust
from fleettrio.core.model.actions import Action, AppendJournal, Fail, Resolve, Steer
from fleettrio.core.model.envelopes import GatewayIdentity, control, human_of
from fleettrio.core.model.events import Steered
from fleettrio.core.model.handlers import Handlers, Refused, TimerHandlers
from fleettrio.core.model.kinds import ANSWER_KINDS
from fleettrio.core.model.requests import SteerRequested
from fleettrio.core.model.rows import COMMAND_TRANSPORTS, InboxRow, SentRow
from fleettrio.core.model.timers import Timers
from fleettrio.core.state.recent import Recent
from fleettrio.core.tasks.tracker import TaskTracker
from fleettrio.core.tasks.turns import Turn, Turns
from fleettrio.errors import NO_BROKER
from fleettrio.ids import Gid, HostId, MsgId, Now, Seconds, TraceId, WallMs
from fleettrio.wire.bodies import INTERRUPT, PEEK, STEER_GRANTS, TURN, SteerBody, SteeredBody
from fleettrio.wire.kinds import Kind
from fleettrio.wire.signing import VerifiedEnvelope

__all__ = ("MAX_JOBS", "NOT_STARTED", "TURN_OVER", "Steering")

NOT_STARTED, TURN_OVER = "not-started", "turn-over"
READ_S, ACT_S = 5.0, 15.0
"""How long to wait for the response to a request that only reads, and to one that acts on the agent."""
BRIDGE_S = 5.0
"""Added for a bridged host, to allow for the polling intervals of both couriers."""
MAX_JOBS = 32
"""The number of requests that this host carries out at a time."""
_READS = (PEEK, TURN)
_INTERRUPTING = Hold("its turn is being interrupted")


class _Request(msgspec.Struct, frozen=True):
    """A request from `host`, or to it. `call` is the local client's call that waits for the response, if any."""

    host: HostId
    msg_id: MsgId
    trace_id: TraceId
    body: SteerBody
    call: int | None = None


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
        timers: Timers,
        trust: Trust,
    ) -> None:
        self._me = me
        self._roster = roster
        self._links = links
        self._immediate = immediate
        self._inbox = inbox
        self._turns = turns
        self._tasks = tasks
        self._timers = timers
        self._trust = trust
        self._sent: dict[MsgId, _Request] = {}
        self._served = Recent[HostId](1_024)
        self._asked_at = Recent[WallMs](1_024)
        """When each local caller last asked to interrupt a task or, without naming one, an agent."""
        self._job_ids = itertools.count(1)
        self._jobs: dict[int, _Request] = {}
        self._interrupting: dict[Gid, Turn] = {}
        self.handlers: Handlers = {SteerRequested: self._on_client_call, Steered: self._on_steered}
        self.timer_handlers: TimerHandlers = {"steer": lambda name, _: self._on_timeout(MsgId(name[0]))}

    def check(self, row: InboxRow, _: Now) -> Hold | None:
        """Hold the messages of an agent that is being interrupted. A delivery policy for `core.inbound.gate`."""
        return _INTERRUPTING if row.gid in self._interrupting else None

    # --- outgoing requests

    def is_own_interrupt(self, row: SentRow, now: Now) -> bool:
        """Return whether a task's sender has just asked for it to be interrupted."""
        times = (self._asked_at.get((MsgId(subject), row.sender)) for subject in (row.msg_id, row.gid))
        return any(at and max(row.ts, now.wall - 1_000 * (ACT_S + BRIDGE_S)) <= at for at in times)

    def _on_client_call(self, event: SteerRequested, now: Now) -> list[Action]:
        host, request = event.host, _Request(event.host, event.msg_id, event.trace_id, event.body, event.call)
        if event.body.op == INTERRUPT:
            self._asked_at.put((MsgId(event.body.task or event.body.agent), event.body.by), now.wall)
        if host == self._me.host:
            return self._serve(request, now)
        if refused := self._immediate.check_sendable(event.call, Kind.STEER, host, now):
            return [refused]
        self._sent[event.msg_id] = request
        wait_s = (READ_S if event.body.op in _READS else ACT_S) + (BRIDGE_S if host in self._roster.bridged else 0)
        self._timers.set(("steer", event.msg_id), Seconds(now.mono + wait_s))
        envelope = control(self._me, Kind.STEER, host, trace_id=event.trace_id, now=now)
        envelope = msgspec.structs.replace(envelope, msg_id=event.msg_id)
        return [self._links.publish(ForControl(), envelope, event.body.to_bytes())]

    def on_response(self, message: VerifiedEnvelope, _: Now) -> list[Action]:
        """Complete the call that waits for this response, if it comes from the host that was asked."""
        body, request = SteeredBody.from_bytes(message.body), self._sent.get(message.envelope.re or MsgId(""))
        if request is None or request.call is None or request.host != message.envelope.host:
            return []
        del self._sent[request.msg_id]
        self._timers.cancel(("steer", request.msg_id))
        return [Resolve(request.call, body, needs_commit=False)]

    def _on_timeout(self, msg_id: MsgId) -> list[Action]:
        request = self._sent.pop(msg_id)
        assert request.call is not None
        doubt = "" if request.body.op in _READS else "; the request may or may not have been carried out"
        text = f"{request.host} did not respond in time{doubt}"
        return [Fail(request.call, NO_BROKER, "host-silent", text, f"`fleettrio ping {request.host}`")]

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
        body = request.body
        try:
            turn = self._authorise(request, now)
        except Refused as refused:
            return self._respond(request, SteeredBody(reason=refused.reason, detail=refused.detail), now)
        if turn and body.op == TURN:
            return self._respond(request, SteeredBody(result={"turn": turn.id}), now)
        if turn:
            self._interrupting[body.agent] = turn
        job = next(self._job_ids)
        self._jobs[job] = request
        return [Steer(job, request.host, msgspec.structs.replace(body, turn=turn.id if turn else ""))]

    def _authorise(self, request: _Request, now: Now) -> Turn | None:
        """Raise `Refused` unless the request can be carried out. Return the turn, if it is about one."""
        body, host = request.body, request.host
        if body.op not in STEER_GRANTS:
            raise Refused("unknown-kind", f"this version does not support {body.op!a}")
        if body.agent not in self._roster.entities or body.agent == self._me.human:
            raise Refused("recipient-gone", "there is no such agent")
        if len(self._jobs) >= MAX_JOBS:
            raise Refused("busy", "too many requests are being carried out")
        grant, is_operator = STEER_GRANTS[body.op], body.by == human_of(self._me.fleet_id, host)
        is_granted = is_operator and self._trust.may_steer(host, grant)
        if grant == "interrupt":
            return self._turn_to_interrupt(request, now, is_operator=is_operator, is_granted=is_granted)
        if not is_operator:
            raise Refused("not-a-person", "only an operator can do that")
        if not is_granted:
            raise Refused(*self._lack_of(grant, host))
        return None

    def _lack_of(self, grant: str, host: HostId) -> tuple[str, str]:
        """Return the reason and the text for an operator who may not steer."""
        if self._trust.allows_steering:
            return "not-granted", f"{host} does not have the `{grant}` grant"
        return "steering-off", f"{self._me.host} refuses steering from other hosts"

    def _turn_to_interrupt(self, request: _Request, now: Now, *, is_operator: bool, is_granted: bool) -> Turn:
        body = request.body
        turn = self._turns.current(body.agent, now)
        received = turn.messages if turn else {}
        if body.task and body.task not in received:
            raise self._not_in_turn(body.agent, body.task)
        if body.op == INTERRUPT and not body.task and (turn is None or turn.id != body.turn):
            raise Refused(TURN_OVER, "that turn is not running")
        if not is_granted and (text := self._why_not_own(request, turn, is_operator=is_operator)):
            if is_operator:
                reason, lack = self._lack_of("interrupt", request.host)
                raise Refused(reason, f"{text}, and {lack}")
            raise Refused("not-yours", text)
        if turn is None:
            raise Refused("no-turn", "it is not running a turn")
        if self._turns.is_receiving(self._roster.entities[body.agent]):
            raise Refused(NOT_STARTED, "a message is still being delivered to it")
        if body.op == INTERRUPT and body.agent in self._interrupting:
            raise Refused("busy", "it is already being interrupted")
        return turn

    def _why_not_own(self, request: _Request, turn: Turn | None, *, is_operator: bool) -> str:
        """Say why a turn is not the requester's alone, or return "". An operator owns all its host's messages."""

        def is_own(row: InboxRow) -> bool:
            return row.from_host == request.host and (is_operator or row.sender == request.body.by)

        gid, received = request.body.agent, turn.messages.values() if turn else ()
        own = [row for row in received if is_own(row) and row.kind not in ANSWER_KINDS]
        if turn is None or not own:
            return "it is not working on a task of yours"
        affected = (*self._tasks.in_progress(gid), *filter(None, map(self._turns.joined_by, own)))
        if self._tasks.is_typed_in(gid, turn) or not all(map(is_own, affected)):
            return "it is working for someone else in the same turn"
        return ""

    def _not_in_turn(self, gid: Gid, task: MsgId) -> Refused:
        row = self._inbox.rows.get((task, gid))
        if (row is not None and row.state.is_open) or self._tasks.awaits_turn(gid, task):
            return Refused(NOT_STARTED, "no turn has received the message yet")
        return Refused(TURN_OVER, "the turn that received the message is over")

    def _on_steered(self, event: Steered, now: Now) -> list[Action]:
        request = self._jobs.pop(event.job)
        body, response = request.body, event.response
        if body.op != INTERRUPT:
            noted = [] if response.reason or body.op == PEEK else [self._journal(request, None)]
            return [*noted, *self._respond(request, response, now)]
        turn, actions = self._interrupting.pop(body.agent), list[Action]()
        writing = self._inbox.push_delivery.current_injection(body.agent)
        if not response.reason:
            response = SteeredBody(result={"tasks": list(turn.messages)})
            actions = [self._journal(request, row) for row in turn.messages.values() or (None,)]
            actions += [*self._confirm(body.agent, turn, now), *self._tasks.interrupted(body.agent, turn, now)]
        elif response.reason == TURN_OVER and writing and writing.msg_id in turn.messages:
            response = SteeredBody(reason=NOT_STARTED, detail="the message is still being delivered")
        return [*actions, *self._respond(request, response, now), *self._inbox.intake.release([body.agent], now)]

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
        if request.call is not None:
            return [Resolve(request.call, response, needs_commit=False)]
        if not self._links.link_for(request.host, Kind.STEERED).is_open:
            return []
        envelope = control(self._me, Kind.STEERED, request.host, trace_id=request.trace_id, now=now, re=request.msg_id)
        return [self._links.publish(ForControl(), envelope, response.to_bytes())]
