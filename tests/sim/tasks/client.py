"""A model's client: how its messages arrive, and how its turns and background work are reported.

Reports are applied in order. While the daemon is down they wait, as hook events do in the spool and a stream's events
in its file. A hook's report can also be lost, and the transcript can be written late.
"""

import collections
import dataclasses
import functools
import math

from fleettrio.core.inbound.hook_delivery import REWAKE as VIA_REWAKE
from fleettrio.core.inbound.inbox import ALL_WHENS
from fleettrio.core.model.calls import Offered
from fleettrio.core.model.events import (
    AgentSeen,
    HookDeliveryObserved,
    OutageSeen,
    TurnResumed,
    WithdrawalsRead,
    WorkEnded,
    WorkStarted,
)
from fleettrio.core.model.requests import HookDeliveryRequested
from fleettrio.daemon.agents.framing import framed
from fleettrio.daemon.hooks.calls import LAG_S
from fleettrio.daemon.hooks.turn_tracker import ENDS
from fleettrio.daemon.turns import evidence as turn_evidence
from fleettrio.daemon.turns.end import turn_ended
from fleettrio.ids import short_id
from fleettrio.integrations.harnesses.claude.dialect import Claude
from fleettrio.integrations.harnesses.dialect import EventType, HookEvent
from fleettrio.integrations.harnesses.work import WorkReport
from fleettrio.transports.base import AgentState, Delivery, DeliveryOutcome, NotReady, Reserved
from fleettrio.transports.nonces import carries_frame, nonces_in, short_ids_in
from fleettrio.transports.steering import SteeringError
from fleettrio.transports.text.frame import withdrawal
from tests.sim.agent import AgentTransport
from tests.sim.tasks.records import DONE, ERROR, HOOKS, INTERRUPT, REWAKE, SCREEN, STREAM, OutageReport
from tests.sim.tasks.transcript import BEGINNING, RESUMPTION, Transcript, notification

SESSION, TYPED = "s", "mine"
_ENDS = {how: kind for kind, how in ENDS.items()}


@dataclasses.dataclass(eq=False)
class _Report:
    kind: EventType | None
    turn: object
    at: float
    process: object
    """The daemon that was running at the time, if any."""
    stamp: int
    prompt: str = ""
    work: WorkReport | None = None
    event: object = None
    """What it says about an outage or the client's session."""
    applied_by: object = None


class Client:
    def __init__(self, model):
        self._model, self._host, self._world, self._gid = model, model.host, model.host.world, model.party.gid
        self._has_hooks = model.style in (HOOKS, REWAKE)
        self._reports = collections.deque()
        self._applied_at = {}
        self._listening_at = None
        self._unsaved = []
        self._transcript = Transcript(self._world)
        self.gaps = []
        """The periods of which the daemon has lost reports."""
        self.outages = []
        self.is_receiving = False
        self.unreported = ()
        """The messages that a stream has received, until its transport has said so."""

    @property
    def is_blocked(self):
        """Whether the model waits for a hook. Nothing waits for a daemon that is down."""
        return bool(self._reports) and self._host.process is not None

    @property
    def has_reports(self):
        return bool(self._reports)

    def lag_s(self, turn):
        """Return for how long after its end the daemon may have taken a turn to be running."""
        return self._applied_at.get(turn, math.inf) - turn.ended_at if turn.how else 0.0

    def lost_report(self, start, end):
        """Return whether a report from this period was lost, or was only in the memory of a daemon that then died."""
        unsaved = [(at, at) for process, at in self._unsaved if process.is_dead]
        return any(first <= end and start <= last for first, last in (*self.gaps, *unsaved))

    # --- reporting

    def prompted(self, turn, prompt):
        if self._has_hooks:
            self._report(EventType.PROMPT, turn, prompt=prompt)

    def notified(self, turn, finished):
        self._report(EventType.PROMPT, turn, prompt=notification(*finished), work=WorkReport(ended=_ids(finished)))

    def resumed(self, turn):
        event = None if self._has_hooks else TurnResumed(self._gid, self._name(turn))
        self._report(EventType.PROMPT, turn, prompt=RESUMPTION, work=WorkReport(), event=event)

    def killed(self, turn):
        self._report(None, turn, may_be_lost=False, work=WorkReport(), event=AgentSeen(self._gid, "away"))

    def report_event(self, event):
        self._report(None, None, work=WorkReport(), event=event)

    def work_ended(self, finished):
        self._report(None, None, work=WorkReport(ended=_ids(finished)))

    def used_tool(self, turn, started, finished):
        if self._has_hooks:
            self._transcript.tool(turn, started, finished)
        if started or finished:
            self._report(EventType.TOOL_USE, turn, work=WorkReport(started=_kinds(started), ended=_ids(finished)))

    def ended(self, turn):
        if self._has_hooks and turn.how != INTERRUPT:
            self._transcript.answer(self._output(turn))
            turn.is_recorded_late = self._transcript.written_at > self._world.now + LAG_S
        running = _kinds(work for work in self._model.work if work.ended_at == math.inf)
        self._report(_ENDS[turn.how], turn, work=WorkReport(running=running if turn.how == DONE else None))

    def _name(self, turn):
        return turn.name if self._has_hooks else ""

    def _report(self, kind, turn, *, may_be_lost=True, **fields):
        world = self._world
        if self._model.style == SCREEN:
            return
        if self._has_hooks and kind is EventType.PROMPT:
            self._transcript.prompt(turn, fields["prompt"])
        if self._has_hooks and may_be_lost and world.faults.fires("lost-report"):
            self.gaps.append((world.now, world.now))
        else:
            self._reports.append(_Report(kind, turn, world.now, self._host.process, self._transcript.clock, **fields))
        world.after(0.001, self._flush_later)

    async def _flush_later(self):
        if process := self._host.process:
            await process.enter(functools.partial(self.flush, process))

    async def flush(self, process):
        """Apply the reports that wait. A stream keeps each until it is stored, and is not read during a write."""
        gateway = process.executor.gateway
        while self._reports and (self._has_hooks or not self.is_receiving):
            report = self._reports[0]
            if report.applied_by is not process:
                if self._has_hooks and self._is_deferred(report):
                    self._world.after(1.0, self._flush_later)
                    return
                report.applied_by = process
                await (self._apply_hook if self._has_hooks else self._apply_event)(process, report)
                await self._apply_outage(process, report)
            if gateway.store_error and not self._has_hooks:
                self._world.after(1.0, self._flush_later)
                return
            if gateway.store_error:
                self._unsaved.append((process, report.at))
            if report.kind in ENDS or (report.turn and report.kind is None):
                self._applied_at[report.turn] = self._world.now
            if report.kind in ENDS and any(one.row.msg_id in self.unreported for one in report.turn.arrivals):
                self.unreported = ()  # the next daemon reads the stream only from here
            self._reports.popleft()
        if self._model.style == REWAKE and self._listening_at is not process and not self._model.running:
            await self._listen(process)

    def _is_deferred(self, report):
        may_wait = report.kind is EventType.TURN_ENDED or (report.kind is EventType.FAILED and report.turn.outage)
        return may_wait and self._world.now < report.at + LAG_S and self._event(report).is_unrecorded

    def _event(self, report):
        turn = report.turn
        fields = {"kind": report.kind, "name": "", "session": SESSION, "turn": turn.name, "work": report.work}
        if report.kind not in ENDS:
            return HookEvent(prompt=report.prompt, is_resumption=report.prompt == RESUMPTION, **fields)
        end = HookEvent(final_output=self._output(turn), problem=_problem(turn), outage=turn.outage, **fields)
        return turn_evidence.with_transcript(end, Claude(), self._transcript.read(), report.stamp)

    async def _apply_outage(self, process, report):
        if report.event:
            await process.executor.handle(report.event)
        seen = report.event.outage if isinstance(report.event, OutageSeen) else None
        if outage := (report.turn.outage if report.kind in ENDS else seen):
            self.outages.append(OutageReport(outage, report.at, self._world.now))

    async def on_started(self, process):
        """Catch up, as a daemon does before it serves anyone."""
        if self.unreported:
            await process.executor.handle(HookDeliveryObserved(self._gid, self.unreported))
            self.unreported = ()
        await self.flush(process)

    async def _apply_hook(self, process, report):
        """Report an event in the order of `fleettrio.daemon.hooks.handler`."""
        gid, executor, turn = self._gid, process.executor, report.turn
        if report.kind is None:
            await executor.handle(*(WorkEnded(gid, work) for work in report.work.ended))
            return
        event = self._event(report)
        background = process.background[gid]
        step = process.tracker(gid).observe(event, report.at, self._messages_in(report.prompt, executor))
        self._note_work(process, report)
        step.events += background.observe(event, step, is_saved=report.process is not process)
        if not (step.is_late or report.kind in ENDS):
            await executor.handle(AgentSeen(gid, "working", observed=True))
        await executor.handle(*step.events)
        if report.kind is EventType.PROMPT and report.process is process and not carries_frame(report.prompt):
            await self._add_withdrawals(executor)
        if step.end:
            untold = [] if step.is_late else background.missing(event, executor.gateway.background_work(gid))
            await turn_evidence.end_checked_turn(gid, step.end, turn.how, turn.name, executor)
            await executor.handle(*untold, *([] if step.is_late else [AgentSeen(gid, "idle", observed=True)]))

    async def _add_withdrawals(self, executor):
        """Add context to a prompt that is not a frame."""
        ids = executor.gateway.roster.entities[self._gid].withdrawn
        self._model.texts.append((self._world.now, withdrawal([*map(short_id, ids)]) if ids else ""))
        if ids:
            await executor.handle(WithdrawalsRead(self._gid, ids))

    def _note_work(self, process, report):
        for work in self._model.work if report.work else ():
            is_listed = work.id in (report.work.running or ())
            if is_listed and (work.known_to is not process or self.lost_report(work.turn.began_at, report.at)):
                work.listed_in.append(report.turn)
            if is_listed or work.id in report.work.started:
                work.known_to = process

    def _messages_in(self, prompt, executor):
        shorts, unbound = short_ids_in(prompt), executor.gateway.unreported_messages(self._gid)
        drawn = executor.nonces.delivered(nonces_in(prompt), self._gid)
        return tuple(sorted({*drawn, *(msg_id for msg_id in unbound if short_id(msg_id) in shorts)}))

    async def _apply_event(self, process, report):
        gid, executor, starts_turn = self._gid, process.executor, report.kind is EventType.PROMPT
        events = [AgentSeen(gid, "working", observed=True)] if starts_turn else []
        events += [WorkStarted(gid, work, kind) for work, kind in report.work.started.items()]
        events += [WorkEnded(gid, work, "" if starts_turn else None) for work in report.work.ended]
        if report.kind in ENDS:
            await executor.handle(self._turn_ended(report.turn, executor))
            events.append(AgentSeen(gid, "idle", observed=True))
        await executor.handle(*events)

    def _output(self, turn):
        return None if turn.how == INTERRUPT else f"{self._model.party.address} {turn.name}"

    def _turn_ended(self, turn, executor):
        output = (text := self._output(turn)) and (BEGINNING + text).encode()
        return turn_ended(self._gid, output, turn.how, executor, "", _problem(turn), turn.outage)

    # --- receiving

    def record_delivery(self, ids):
        """Record that these messages may reach the model, and return their arrivals."""
        history = self._world.history
        arrivals = [history.arrivals[msg_id, self._gid] for msg_id in ids]
        for arrival in arrivals:
            history.record_injection(arrival.text, self._model.party, self._host.store_number)
        return arrivals

    async def _listen(self, process):
        """Wait for messages in a hook, which wakes the model with them."""

        async def on_result(result):
            self._listening_at = None
            if isinstance(result, Offered) and result.keys:
                rows = await process.store.lookup_inbox(result.keys)
                prompt = "\n\n".join([(await framed(row, process.executor)).framed for row in rows])
                process.step()
                self._world.faults.fault_counts["woken-by-a-hook"] += 1
                self._model.texts.append((self._world.now, prompt))
                self._model.queue(self.record_delivery(row.msg_id for row in rows), prompt)

        self._listening_at, call = process, process.calls.new()
        process.calls.callbacks[call] = on_result
        limits = {"whens": ALL_WHENS, "max_chars": 9_000, "max_messages": 20}
        await process.executor.handle(
            HookDeliveryRequested(call=call, session=f"hook-{call}", gid=self._gid, via=VIA_REWAKE, wait=True, **limits)
        )


def _problem(turn):
    return "the request was invalid" if turn.how == ERROR and not turn.outage else ""


def _ids(work):
    return tuple(one.id for one in work)


def _kinds(work):
    return {one.id: one.kind for one in work}


class ModelTransport(AgentTransport):
    """A terminal, or the pipe to a stream. It can interrupt a turn."""

    async def report_state(self):
        model = self._agent
        await model.client.flush(self._process)
        if not model.client.has_reports:
            status = "away" if model.state is AgentState.GONE else str(model.state)
            await self._process.executor.handle(AgentSeen(model.party.gid, status, observed=True))

    async def reserve(self, when):
        self._process.step()
        await self._agent.client.flush(self._process)
        if self._agent.state is AgentState.GONE:
            return NotReady(AgentState.GONE, "it has exited", gone=True)
        return (
            Reserved("1", self._agent.state) if self._is_ready(when) else NotReady(AgentState.WORKING, "it is working")
        )

    def _is_ready(self, when):
        model = self._agent
        is_there = model.state is not AgentState.GONE and not model.client.has_reports
        return is_there and (model.running is None or (when == "now" and model.style != STREAM))

    def glance(self):
        return super().glance() if self._is_ready("idle") else None

    async def deliver(self, reserved, text):
        """Write the text while other steps run. On a terminal, the result may be in doubt."""
        model, process, world = self._agent, self._process, self._world
        client, is_stream = model.client, model.style == STREAM
        ids = text.ids
        process.step()
        if not self._is_ready(world.history.arrivals[ids[0], model.party.gid].row.when) or world.rng.random() < 0.05:
            return Delivery.nothing("it is not ready")
        arrivals, is_in_doubt = client.record_delivery(ids), not is_stream and world.rng.random() < 0.08
        client.is_receiving, composed_at = True, world.now
        try:
            await world.pass_time(world.rng.uniform(0.02, 0.3))
            process.step()
            if not is_in_doubt or world.rng.random() < 0.6:
                client.unreported = ids if is_stream else ()
                model.texts.append((composed_at, text.framed))
                model.read(arrivals, text.framed)
            await world.pass_time(world.rng.uniform(0.01, 0.2))
            process.step()
        finally:
            client.is_receiving = False
        process.schedule(0.001, self._after_write)
        if is_in_doubt:
            return Delivery(DeliveryOutcome.UNCONFIRMED, "no turn started")
        return Delivery(DeliveryOutcome.SUBMITTED, saw_work=True)

    async def _after_write(self):
        if not self._process.executor.gateway.store_error:
            self._agent.client.unreported = ()
        await self.report_state()

    async def end_conversation(self):
        self._process.step()
        if is_idle := self._is_ready("idle"):
            self._agent.renew()
            self._process.step()
        return is_idle

    async def interrupt(self, is_running):
        await self._world.pass_time(self._world.rng.choice((0.01, 0.3)))
        self._process.step()
        if self._agent.running is None or not is_running():
            raise SteeringError("turn-over", "the turn has already ended")
        self._agent.end(INTERRUPT)
        await self._world.pass_time(0.01)
        self._process.step()
