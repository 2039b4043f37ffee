"""Compare what requests did to the agents with what their requesters were entitled to and had asked for.

Invariants:
S1. An interrupt ends only the turn that it was issued for, and a decision reaches only the request that it names.
S2. Only an authorised requester gets output or has an effect.
S3. No delivery to an agent starts while it is being interrupted, and no job, hold or request is left in the end.
S4. Every call completes exactly once, unless its daemon ends first. A process carries out a request at most once,
    and a failed store write does not make it report the opposite.
S5. An interrupt succeeds only if it ended a turn. It ends the open tasks that it lists, and their senders learn that,
    unless the daemon ends before it has stored it.
S6. No store contains a STEER, a STEERED or any output. `tests.sim.wiretap` checks that both kinds are sealed.
S7. Without the grant, nobody ends a turn that has someone else's open task, or gets the final message of a turn that
    began with another host's task. In tier C, the host of that first task gets it, if the task was handed over
    between turns.

S1, S2 and S7 have one exception. If a turn is followed by one that the daemon did not start from idle, and neither a
hook nor the screen has shown the running process a sign of that, it cannot tell the two apart.
"""

import dataclasses

from fleettrio.core.model import actions as do
from fleettrio.core.model.endings import END_DETAILS
from fleettrio.core.model.events import Arrived, Steered, TurnEnded
from fleettrio.core.model.requests import SteerRequested
from fleettrio.wire.bodies import SteerBody, SteeredBody
from tests.sim.steering.agent import COMMAND, SECRET
from tests.sim.steering.host import Job
from tests.sim.tiers import Tier

STEER_GRANTS = {"peek": "peek", "turn": "interrupt", "interrupt": "interrupt", "approve": "approve", "deny": "approve"}
METHOD_GRANTS = {"places": "peek", "work.pack": "manage", "keep": "manage"}
"""The grant of each host call that the workload makes. A spawner needs none for its own agent's work."""


@dataclasses.dataclass(eq=False)
class Call:
    """A client's request, and what came of it."""

    by: object
    agent: object
    body: SteerBody
    process: object
    number: int
    msg_id: str
    is_granted: bool = False
    """Whether the requester was an operator with the grant whenever the agent's host accepted the request."""
    served_by: list = dataclasses.field(default_factory=list)
    interrupted: object = None
    is_decided: bool = False
    is_done: bool = False
    """Whether the agent's host has carried it out."""

    def __str__(self):
        return f"the {self.body.op} of {self.agent.party.address} by {self.by.address}"


def _grants(process, name):
    fleet = process.executor.fleet
    return fleet.grants(name) if fleet.trusts(name) else ()


def _has_grant(process, there, grant):
    here, grants = process.host.name, _grants(process, there)
    is_own = grant != "manage" and "own" in grants and "own" in process.executor.fleet.grants(here)
    return there == here or grant in grants or f"manage:{here}" in grants or is_own


class Checker:
    def __init__(self, world):
        self._world, self._counts = world, world.faults.fault_counts
        self.calls, self.violations = {}, []
        self.steered = set()
        """The keys of the messages in whose turn an interrupt or a decision took effect."""
        self._named = {}
        """For each agent and turn id, the latest turn when the id was first seen, and the message being written."""
        self._ended = []
        """The messages whose tasks an interrupt has ended, each with the process that did so."""

    def _report(self, text):
        self.violations.append(f"{text} at {self._world.now:.2f}")

    # --- the daemon

    def on_event(self, process, event, actions):
        if isinstance(event, TurnEnded) and event.final_output and not process.host.agents[event.gid].is_model:
            self._on_turn_ended(process, event, actions)
        if isinstance(event, Steered) and (job := next((j for j in process.jobs if j.action.job == event.job), None)):
            process.jobs.remove(job)
            self._on_finished(job, event.response, actions)
        if isinstance(event, SteerRequested | Arrived):
            call = self.calls.get(event.msg_id if isinstance(event, SteerRequested) else event.message.envelope.msg_id)
            if call and call.agent.host is process.host:
                self._on_request(process, call, [action for action in actions if isinstance(action, do.Steer)])

    def adopt(self, process, action):
        """Return the job for an interrupt that another feature, or a gateway in the name of an agent, has requested."""
        body = action.request
        (by,) = (party for host in self._world.hosts for party in host.parties if party.gid == body.by)
        call = Call(by, process.host.agents[body.agent], body, process, 0, "")
        process.jobs.append(Job(action, process, call))
        return process.jobs[-1]

    def _on_turn_ended(self, process, event, actions):
        agent = process.host.agents[event.gid]
        turn = next(turn for turn in agent.turns if event.final_output.decode().endswith(f" {turn.name}"))
        rows = {action.row.msg_id: action.row for action in actions if isinstance(action, do.RecordInbox)}
        first = turn.messages[0] if turn.messages else None
        for message in (each for each in turn.messages if each.msg_id in rows):
            row, there = rows[message.msg_id], message.sender.host
            is_first = there == first.sender.host
            has_output = row.answer == "auto" or event.final_output.decode() in row.detail
            if event.problem and row.answer == "auto":
                self._report(f"S7 {message.name} was answered with unfinished output")
            if row.detail == END_DETAILS["joined"]:
                self._counts["reply-withheld"] += 1
                if self._world.tier is Tier.C and message is first and turn.is_led and turn.begun_by in ("", there):
                    self._report(f"S7 {message.name} was denied the final message of its own turn")
            elif has_output and not is_first and first.kind != "REPLY":
                self._counts["reply-shared"] += 1
                if turn.writers[0] is process and not _has_grant(process, there, "peek"):
                    self._report(f"S7 {message.name} got the final message of the turn of {first.name}")

    def _on_request(self, process, call, steers):
        there, here = call.by.host, process.host.name
        grants = _grants(process, there)
        grant = METHOD_GRANTS[call.body.method] if call.body.op == "call" else STEER_GRANTS[call.body.op]
        is_granted = call.by.name == "human" and _has_grant(process, there, grant)
        spawn = process.executor.gateway.spawns.rows.get(call.body.agent)
        if call.body.method == "work.pack" and spawn and spawn.host == there:
            may_spawn = f"spawn:{spawn.profile}" in grants or _has_grant(process, there, "manage")
            is_granted |= may_spawn and (call.by.name == "human" or call.by.gid == spawn.spawner)
        if call.body.op == "turn":
            self._note_turn_id(process, call.agent)
        for action in steers:
            if process in call.served_by:
                self._report(f"S4 {call} was carried out twice")
            if not (is_granted or (call.body.op == "interrupt" and (grants or there == here))):
                self._report(f"S2 {call} was accepted")
            call.is_granted = is_granted
            call.served_by.append(process)
            process.jobs.append(Job(action, process, call))

    def _note_turn_id(self, process, agent):
        """Record what the turn id that is being handed out may stand for."""
        gateway, gid = process.executor.gateway, agent.party.gid
        if turn := gateway.turns.current(gid, process.host.clock.now()):
            writing = gateway.being_injected(gid)
            self._named.setdefault((gid, turn.id), (agent.turns[-1:], writing and writing.msg_id))

    def _on_finished(self, job, response, actions):
        call, gateway = job.call, job.process.executor.gateway
        call.is_done |= not response.reason
        if response.reason == "internal-error":
            self._report(f"S4 {call} failed: {response.detail}")
        if call.body.op == "peek" and not response.reason:
            self._note_turn_id(job.process, call.agent)
        if call.body.op == "interrupt" and not response.reason:
            listed = {action.msg_id for action in actions if isinstance(action, do.AppendJournal)}
            for message in (each for each in call.interrupted.messages if each.msg_id in listed):
                self._ended.append((message, job.process))
                row = gateway.ledger.get((message.msg_id, message.to.gid))
                if not gateway.store_error and row and row.state == "injected" and row.wants_reply and not row.answer:
                    self._report(f"S5 {call} left {message.name} open")

    def _is_interrupting(self, process, gid):
        return any(job.action.request.op == "interrupt" and job.action.request.agent == gid for job in process.jobs)

    def on_delivery_started(self, process, row):
        if self._is_interrupting(process, row.gid):
            self._report(f"S3 a delivery on {process.host.name} started during an interrupt")

    # --- the agents

    def on_written(self, process, agent):
        if agent.style != COMMAND and self._is_interrupting(process, agent.party.gid):
            self._report(f"S3 a message was written to {agent.party.address} during an interrupt")

    def on_interrupted(self, job, agent):
        call, process, victim = job.call, job.process, agent.running
        call.interrupted = victim
        self.steered.update(message.key for message in victim.messages)
        self._counts["interrupted-by-task" if call.body.task else "interrupted-by-turn"] += 1
        self._counts["interrupted-without-grant"] += not call.is_granted
        self._world.history.note("interrupted", str(call), victim.name)
        alike = [turn for turn in agent.turns if process not in (turn.idle_seen_by, turn.end_known_to)]
        alike.append(victim)
        turns, msg_id = ([], call.body.task) if call.body.task else self._named[agent.party.gid, call.body.turn]
        if not any(
            turn in turns or msg_id in (*turn.prompts, *(each.msg_id for each in turn.messages)) for turn in alike
        ):
            self._report(f"S1 {call} ended {victim.name}, for which it was not issued")
        senders = [each.sender for turn in alike for each in turn.messages if each.kind != "REPLY"]
        is_operator = call.by.name == "human"
        if not call.is_granted and not any(
            sender == call.by or (is_operator and sender.host == call.by.host) for sender in senders
        ):
            self._report(f"S2 {call} ended {victim.name}, which had no message of the requester's")
        for message in () if call.is_granted else victim.messages:
            row = process.executor.gateway.ledger.get((message.msg_id, message.to.gid))
            is_own = message.sender == call.by or (is_operator and message.sender.host == call.by.host)
            if not is_own and row and row.state == "injected" and row.wants_reply and not row.answer:
                self._report(f"S7 {call} ended {message.name}, which is someone else's")

    def on_decided(self, job, request, allow):
        call = job.call
        self._counts["decided"] += 1
        self.steered.update(message.key for message in call.agent.running.messages)
        if call.is_decided or (request, allow) != (call.body.request, call.body.op == "approve"):
            self._report(f"S1 {call} made a decision that was not requested")
        call.is_decided = True

    # --- the end of the run

    def check_calls(self):
        for call in self.calls.values():
            results = call.process.results[call.number]
            if len(results) > 1 or not (results or call.process.is_dead):
                self._report(f"S4 {call} completed {len(results)} times")
            for result in results:
                self._counts[result.reason or call.body.op] += 1
                if isinstance(result, SteeredBody) and not result.reason:
                    self._check_success(call, result)
                elif result.reason == "store" and call.is_done:
                    self._report(f"S4 {call} was carried out but failed with `store`")

    def _check_success(self, call, response):
        if SECRET in repr(response) and not (call.body.op in ("peek", "call") and call.served_by):
            self._report(f"S2 {call} returned output")
        if call.body.op == "interrupt" and not call.interrupted:
            self._report(f"S5 {call} succeeded without ending a turn")
        if call.body.op in ("approve", "deny") and not call.is_decided:
            self._report(f"S1 {call} succeeded without a decision")

    def check_host(self, host):
        steering = host.process.executor.gateway.components.steering
        if steering._jobs or steering._interrupting or steering._sent:
            self._report(f"S3 {host.name} still has a job, a hold or a request")
        for table in ("bus", "ledger", "outbox"):
            if self.calls.keys() & {msg_id for (msg_id,) in host.disk.execute(f"SELECT msg_id FROM {table}")}:  # noqa: S608
                self._report(f"S6 {host.name} has a STEER in its {table}")
        for table in ("ledger", "outbox"):
            if host.disk.execute(f"SELECT 1 FROM {table} WHERE kind LIKE 'STEER%'").fetchone():  # noqa: S608
                self._report(f"S6 {host.name} has a STEER or STEERED in its {table}")
        if SECRET.encode() in host.disk.serialize():
            self._report(f"S6 {host.name} has stored an agent's output")

    async def check_senders(self, hosts):
        """Check that the sender of each interrupted task has stopped waiting, if no receipt can have been lost."""
        history = self._world.history
        for message, process in self._ended:
            [stored] = await process.host.process.store.lookup_inbox([(message.msg_id, message.to.gid)])
            if process.is_dead and not (stored and stored.answer):
                continue
            parties = {message.sender.host, message.to.host}
            may_be_lost = history.has_lost_control or parties & history.cut_off
            if hosts[message.sender.host].store_number != message.store:  # nobody waits on a replaced machine
                continue
            row = await hosts[message.sender.host].process.store.sent(message.msg_id, message.row_gid)
            if row.wants_reply and row.state != "unconfirmed" and not (len(parties) == 2 and may_be_lost):
                self._counts["sender-told"] += 1
                if not (row.answer or row.answered_by):
                    self._report(f"S5 the sender of {message.name} is still waiting ({row.state})")
