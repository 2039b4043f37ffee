"""Handle hook calls: report each event to the core and return deliverable messages as the hook's output.

1. `socket.sessions` determines the agent. Hooks of unattached sessions have no effect and no output.
2. No input makes a hook fail. Unreadable input is logged, counted and gets an empty response.
3. A hook may run twice for one event. Identical input within `DUPLICATE_WINDOW_S` is applied and answered once.
4. An operator's prompt delivers queued messages; a turn end or tool result delivers those whose `when` allows it. A
   session start delivers nothing, nor does a queued prompt, which the operator may withdraw, or the notification of
   background work, whose turn belongs to that work's task.
5. A turn is continued at most `MAX_CONTINUATIONS` times, and only for new messages.
6. `hooks.turn_tracker` assigns events to turns and decides which deliveries they confirm. Output for a prompt can
   be lost with that prompt, so `hooks.transcript` verifies it. Saved events (`hooks.spool`) are applied before
   newer ones.
7. Output never contains the hook's command line or a token, because the harness may show it to the model.
8. A hook waits for the decision on a permission request only if the user can answer in the terminal meanwhile, or for
   `approval_wait_s`, or if the agent was spawned in a terminal that nobody watches.
9. `hooks.background` reports subagents and background commands. If no hook reports their end, the harness's files
   are polled between turns.
10. A turn's end, with its outage, is reported before the agent is idle. `hooks.withdrawals` tells the model of the
    tasks that have failed, if no frame does.
11. An event from the token socket makes the daemon read no file, and is never saved. The end of a turn brings the end
    of its transcript.
12. If the transcript lags, the end of a turn and the agent's later events are deferred, and then count as saved.
"""

import dataclasses
import hashlib
import math
import time
from collections import OrderedDict
from collections.abc import Callable
from pathlib import Path

import msgspec
import trio

from fleettrio import schema
from fleettrio._util.observe import COUNTERS, failpoint, get_logger
from fleettrio.core.inbound.hook_delivery import HOOK, REWAKE
from fleettrio.core.inbound.inbox import ALL_WHENS
from fleettrio.core.model.events import (
    AgentSeen,
    ConversationChecked,
    ConversationReplaced,
    ModelResponded,
    TurnResumed,
    TurnSeen,
    WithdrawalsRead,
)
from fleettrio.core.model.rows import Entity
from fleettrio.daemon.agents.client_transport import awaits_tools, is_client
from fleettrio.daemon.hooks.background import BackgroundWork
from fleettrio.daemon.hooks.calls import SAVED, Call, complete, identify, number_in
from fleettrio.daemon.hooks.conversations import report_conversation, report_while_starting
from fleettrio.daemon.hooks.delivery import FramedMessage
from fleettrio.daemon.hooks.questions import QuestionRelay
from fleettrio.daemon.hooks.spool import Spool
from fleettrio.daemon.hooks.transcript import TAIL_BYTES, TranscriptWatcher
from fleettrio.daemon.hooks.turn_tracker import ENDS, Step, TurnTracker
from fleettrio.daemon.hooks.withdrawals import WithdrawalNotes
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.runtime.isolation import isolated
from fleettrio.daemon.runtime.permissions import DELEGATE_WAIT_S, Request
from fleettrio.daemon.socket.auth.callers import Caller
from fleettrio.daemon.socket.service import Connection, Handler
from fleettrio.daemon.socket.sessions import Sessions
from fleettrio.daemon.turns.end import outage_seen
from fleettrio.daemon.turns.evidence import end_checked_turn, find_transcript, has_token_session
from fleettrio.daemon.views.digest import Digests
from fleettrio.errors import FleetTrioError
from fleettrio.ids import Gid, MsgId, WallMs, short_id
from fleettrio.integrations.harnesses import find_integration
from fleettrio.integrations.harnesses.allowed import DENIAL
from fleettrio.integrations.harnesses.dialect import EventType
from fleettrio.integrations.harnesses.reports import Prompt
from fleettrio.transports.base import AgentState
from fleettrio.transports.nonces import is_notification, is_typed, nonces_in, short_ids_in
from fleettrio.transports.text.frame import joined

DUPLICATE_WINDOW_S = 1.0
"""Duplicate hooks run concurrently, and no model turn is this short."""
MAX_RECENT_EVENTS = 1024

MAX_CONTEXT_CHARS = 9_000
"""From 10,000 characters, Claude Code shows only the beginning of the context and Codex cuts out the middle."""
MAX_MESSAGES = 20
MAX_WAKES, WAKES_AFTER_RESTART = 5, 2
"""How many wake-ups in a row precede a typed delivery, with `Integration.limits_wakes`.

Claude Code allows eight, and then holds the hook's output until the next prompt. The rest is a reserve for a daemon
restart, which loses the count.
"""
MAX_CONTINUATIONS = 4
REPLAY_S = 1.0
APPLY_LIMIT_S = 30.0
TOOLS_POLL_S, SCREEN_POLL_S = 0.1, 1.0
DECISION_WAIT_S = 86_000.0
"""How long a hook waits beside an open dialog: a little less than its timeout."""
SPAWNED_WAIT_S = 23 * 3600.0
"""How long a hook holds back the dialog of a spawned agent, unless `approval_wait_s` is set."""

_WHENS = {
    EventType.PROMPT: ALL_WHENS,
    EventType.TOOL_USE: frozenset({"now"}),
    EventType.TURN_ENDED: frozenset({"turn", "now"}),
}
_STATES = {
    EventType.SESSION_STARTED: AgentState.IDLE,
    EventType.PROMPT: AgentState.WORKING,
    EventType.TOOL_USE: AgentState.WORKING,
    EventType.NEEDS_INPUT: AgentState.BLOCKED,
    EventType.IDLE: AgentState.IDLE,
    EventType.TURN_ENDED: AgentState.IDLE,
    EventType.INTERRUPTED: AgentState.IDLE,
    EventType.FAILED: AgentState.IDLE,
    EventType.SESSION_ENDED: AgentState.GONE,
}
_NOTHING = schema.HookAnswer()

log = get_logger("hooks")


class DuplicateFilter:
    """Detects hooks that run twice for the same event."""

    def __init__(self) -> None:
        self._seen: OrderedDict[bytes, float] = OrderedDict()

    def is_duplicate(self, gid: Gid, data: bytes, now_s: float) -> bool:
        """Record a hook input, and return whether `gid` sent the same input within `DUPLICATE_WINDOW_S`."""
        key = hashlib.blake2b(data, digest_size=16, key=gid.encode()[:64]).digest()
        at = self._seen.get(key)
        if at is not None and abs(now_s - at) < DUPLICATE_WINDOW_S:
            return True
        self._seen[key] = now_s
        self._seen.move_to_end(key)
        while len(self._seen) > MAX_RECENT_EVENTS:
            self._seen.popitem(last=False)
        return False


@dataclasses.dataclass(slots=True)
class _Agent:
    turns: TurnTracker
    work: BackgroundWork
    withdrawals: WithdrawalNotes
    digest_session: str
    """The session that has received the start-up digest."""
    lock: trio.Lock = dataclasses.field(default_factory=trio.Lock)
    continuations: int = 0
    """The number of times the turn was continued since the last prompt."""
    continued_turn: str = ""
    """The turn that was continued last. Some harnesses report a continuation as another prompt of it."""
    status_revision: tuple[str, int] | None = None
    """The agent's status and its time, after the latest hook of a running turn."""
    transcript: str = ""
    status_file: Path | None = None
    deferred: list[Call] = dataclasses.field(default_factory=list)


class HookMethods:
    """Handlers for `hook`, `hook.wait` and `hook.decision`."""

    def __init__(
        self,
        executor: Executor,
        sessions: Sessions,
        transcripts: TranscriptWatcher,
        digests: Digests,
        spool: Spool | None = None,
        approval_wait_s: float = 0.0,
        on_exit: Callable[[Gid], None] = lambda _gid: None,
    ) -> None:
        self._executor = executor
        self._sessions = sessions
        self._deliverer = transcripts.deliverer
        self._transcripts = transcripts
        self._digests = digests
        self._spool = spool
        self._approval_wait_s = approval_wait_s
        self._on_exit = on_exit
        self._questions = QuestionRelay(executor)
        self._replaying = trio.Lock()
        self._agents: dict[Gid, _Agent] = {}
        self._duplicates = DuplicateFilter()
        self._waiting: dict[Gid, trio.CancelScope] = {}
        self._wakes_left: dict[Gid, int] = {}
        self._no_wakes_until: dict[Gid, WallMs] = {}
        """The reset time of each usage limit. Until then, only a typed prompt is sure to reach the model."""
        self.last_seen: dict[str, WallMs] = {}
        """The time of each harness's latest hook call for an attached agent."""

    def methods(self) -> dict[str, Handler]:
        return {"hook": self.hook, "hook.wait": self.wait, "hook.decision": self.decision}

    async def hook(self, params: schema.Hook, caller: Caller, connection: Connection) -> schema.HookAnswer:
        await self._replay()
        return await self._handle(params, caller, connection)

    async def run_replay(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Apply saved events and poll background work until cancelled. Report `started` after the events so far."""
        self._watch_sessions()
        await self._replay()
        for entity in list(self._executor.gateway.roster.entities.values()):
            with isolated("session file check", entity.gid):
                await self._follow_running_turn(entity)
                if is_client(entity) and has_token_session(entity):  # the operator may have typed meanwhile
                    await self._executor.handle(ConversationChecked(entity.gid, is_empty=False))
        task_status.started()
        while True:
            await trio.sleep(REPLAY_S)
            for agent in [agent for agent in self._agents.values() if agent.deferred]:
                with isolated("deferred hook"):
                    await self._apply_deferred(agent)
            await self._replay()
            gateway = self._executor.gateway
            for entity in [one for one in gateway.roster.entities.values() if gateway.background_work(one.gid)]:
                with isolated("background work", entity.gid):
                    await self._poll_work(entity)

    async def wait(self, params: schema.Hook, caller: Caller, connection: Connection) -> schema.HookAnswer:
        """Wait for messages that should wake the agent.

        Only an agent's newest call keeps waiting. An older call returns any messages that it has already taken.
        """
        call = identify(params, caller, connection, self._sessions)
        if call is None or call.event.is_subagent:
            return _NOTHING
        gid, agent_states = call.entity.gid, self._executor.agent_states
        agent_states.record_waiting_hook(gid)
        if before := self._waiting.get(gid):
            before.cancel()
        is_limited = call.integration.limits_wakes and is_client(call.entity)
        messages: list[FramedMessage] = []
        self._waiting[gid] = scope = trio.CancelScope()
        try:
            while not messages and self._waiting.get(gid) is scope:
                is_spent = is_limited and self._has_no_wakes(gid)
                is_fallback = call.integration.prefers_typing or is_spent
                self._waiting[gid] = scope = trio.move_on_after(SCREEN_POLL_S) if is_fallback else trio.CancelScope()
                if is_fallback and gid not in agent_states.screen_problems:
                    await trio.sleep(SCREEN_POLL_S)
                elif awaits_tools(gid, self._executor, lead_s=3 * TOOLS_POLL_S):  # ahead of typing
                    await trio.sleep(TOOLS_POLL_S)
                else:
                    messages = await self._deliverer.take(
                        gid,
                        whens=ALL_WHENS,
                        budget=MAX_CONTEXT_CHARS,
                        limit=MAX_MESSAGES,
                        via=REWAKE,
                        connection=connection,
                        wait_scope=scope,
                    )
        finally:
            if self._waiting.get(gid) is scope:
                del self._waiting[gid]
        if not messages:
            return _NOTHING
        self._wakes_left[gid] = self._wakes_left.get(gid, WAKES_AFTER_RESTART) - 1
        return schema.HookAnswer(stderr=_joined(messages).encode(), code=2)

    async def decision(self, params: schema.Hook, caller: Caller, connection: Connection) -> schema.HookAnswer:
        """Wait for an operator to decide the permission request that this hook has reported."""
        call = identify(params, caller, connection, self._sessions)
        permissions = self._executor.permissions
        if call is None or (request := permissions.find(call.entity.gid, call.at)) is None:
            return _NOTHING
        allow = await self._questions.wait(call.entity.gid, request, connection.session)
        if allow is None:
            if not request.closed.is_set():  # the dialog opens now
                await self._report(call, EventType.NEEDS_INPUT)
            return _NOTHING
        if not call.dialect.confirms_decisions:
            await self._report(call, EventType.TOOL_USE)
            permissions.confirm(call.entity.gid, request)
        reason = DENIAL if self._executor.gateway.delegations.permit_of(call.entity.gid) else ""
        return schema.HookAnswer(request.output or call.dialect.decision(allow=allow, reason=reason))

    async def _replay(self) -> None:
        async with self._replaying:
            for params in self._spool.drain() if self._spool else ():
                with isolated("hook replay"):
                    await self._handle(params, Caller(), SAVED)

    async def _follow_running_turn(self, entity: Entity) -> None:
        """Watch the transcript of a turn that began under an earlier daemon. If it fails, no hook may run."""
        gid = entity.gid
        states = self._executor.agent_states
        integration = find_integration(entity.harness)
        reader = integration.session_file if integration else None
        if integration is None or reader is None or reader.find or not self._executor.gateway.current_turn(gid):
            return
        if (
            is_client(entity)
            and not states.has_hooks(gid)
            and (path := await find_transcript(entity, integration.dialect, self._executor))
        ):
            states.set_session_file(gid, entity.session, Path(path), reader)
            states.record_hook(gid, AgentState.WORKING, WallMs(0))

    async def _poll_work(self, entity: Entity) -> None:
        """Report the work that has ended while the agent is idle."""
        gid = entity.gid
        gateway = self._executor.gateway
        integration = find_integration(entity.harness)
        if integration is None or (find := integration.dialect.work_over) is None or gateway.current_turn(gid):
            return
        agent = self._agent_of(entity)
        if not agent.transcript:  # no hook has run since the daemon started
            agent.transcript = await find_transcript(entity, integration.dialect, self._executor)
        if agent.transcript:
            over = await trio.to_thread.run_sync(find, agent.transcript, gateway.background_work(gid))
            if over and not gateway.current_turn(gid):
                awaited = {work for task in gateway.tasks.of(gid) for work in task.pending.work}
                await self._executor.handle(*agent.work.found_over(over, awaited))

    def _agent_of(self, entity: Entity, unanswered_at: float = math.inf) -> _Agent:
        """Return an agent's state, at first from what the previous daemon knew.

        `unanswered_at` is the time of a hook that got no response, and so returned no messages.
        """
        gid, session, gateway = entity.gid, entity.session, self._executor.gateway
        if gid not in self._agents:
            turns = TurnTracker.from_store(gid, session, gateway)
            if self._spool and (handed := self._spool.load_handed(gid)):
                turns.restore(handed, gateway.unreported_messages(gid))
                if unanswered_at <= handed.at:
                    turns.output_lost()
            self._agents[gid] = _Agent(turns, BackgroundWork(gid), WithdrawalNotes(), session)
        return self._agents[gid]

    def _save_handed(self, call: Call, agent: _Agent) -> None:
        if self._spool:
            self._spool.save_handed(call.entity.gid, agent.turns.handed(call.at))

    def _watch_sessions(self) -> None:
        if self._spool:
            entities = self._executor.gateway.roster.entities.values()
            self._spool.watch({entity.session for entity in entities if entity.session and not entity.is_detached})

    async def _handle(self, params: schema.Hook, caller: Caller, connection: Connection) -> schema.HookAnswer:
        call = identify(params, caller, connection, self._sessions)
        if call is None:
            if not caller.is_token_only:
                await report_while_starting(Gid(caller.gid), params.harness, params.input, self._executor)
            return _NOTHING
        entity, harness = call.entity, params.harness
        failpoint("H1-event-read")
        agent = self._agent_of(entity, call.at if connection is SAVED else math.inf)
        async with agent.lock:
            is_duplicate = self._duplicates.is_duplicate(entity.gid, params.input, call.at)
            wait_s = 0.0
            if call.event.dialog:  # an identical request may follow at once
                is_duplicate, wait_s = await self._open_request(call, params.env)
            if is_duplicate:
                COUNTERS.count("hook-repeated", harness)
                if connection is SAVED:
                    agent.turns.output_lost()
                    agent.withdrawals.output_lost()
                    self._save_handed(call, agent)
                return _answer(call, b"", wait_s)
            self.last_seen[harness] = self._executor.clock.now().wall
            text = ""
            is_refused = call.event.is_resumption and self._is_unwanted(call, agent)
            # The event counts as applied from here on, even if the hook hangs up.
            with trio.CancelScope(shield=True, deadline=trio.current_time() + APPLY_LIMIT_S):
                try:
                    if is_refused:
                        await self._executor.handle(TurnResumed(entity.gid))
                    elif not agent.deferred and (completed := await self._complete(call, agent)):
                        text = await self._apply(completed, agent)
                    else:
                        agent.deferred.append(dataclasses.replace(call, connection=SAVED))
                        if self._spool and not call.is_token_only:
                            self._spool.hold(params, call.stamp)
                except FleetTrioError as problem:  # never fail the hook: a user is waiting at the prompt
                    log.error("hook", agent=entity.name, hook_event=call.event.name, reason=str(problem))
                    COUNTERS.count("hook-failed", harness)
            self._save_handed(call, agent)
            if self._spool and connection is not SAVED and not call.is_token_only:
                self._spool.keep_if_unstored(params, call.at)
        failpoint("H2-event-applied")
        if is_refused:
            return schema.HookAnswer(call.dialect.refusal)
        return _answer(call, call.dialect.context(call.event, text) if text else b"", wait_s)

    def _is_unwanted(self, call: Call, agent: _Agent) -> bool:
        """Return whether all that the harness is about to continue by itself has been withdrawn."""
        is_withdrawn = bool(self._withdrawn(call)) and not self._executor.gateway.tasks.of(call.entity.gid)
        return is_withdrawn and call.accepts_context and not agent.withdrawals.has_other_work

    def _withdrawn(self, call: Call) -> tuple[MsgId, ...]:
        return self._executor.gateway.roster.entities.get(call.entity.gid, call.entity).withdrawn

    async def _open_request(self, call: Call, env: bytes) -> tuple[bool, float]:
        """Record a permission request. Return whether it was known, and how long this hook may wait for a decision."""
        gid, event, permissions = call.entity.gid, call.event, self._executor.permissions
        await permissions.refresh(gid)
        twin = permissions.find_twin(gid, event, call.at)
        request = twin or Request(event, call.at)
        if twin is None:
            permissions.open(gid, request)
        if request.wait_s or not (event.is_decidable or event.question) or not number_in(env, b"DECIDES"):
            return twin is not None, 0.0
        request.at = call.at
        request.is_held = not call.dialect.shows_dialog(event) or bool(number_in(env, b"HEADLESS"))
        request.wait_s = self._held_s(call.entity, env) * event.is_decidable if request.is_held else DECISION_WAIT_S
        request.apply(self._executor.gateway.delegations.permit_of(gid), call.dialect)
        return twin is not None, request.wait_s

    def _held_s(self, entity: Entity, env: bytes) -> float:
        """Return how long a request may wait for a decision while its harness shows no dialog."""
        gateway = self._executor.gateway
        if gateway.delegations.over(entity.gid):
            return DELEGATE_WAIT_S
        is_unwatched = entity.transport == "tmux" and gateway.spawns.active_row(entity.gid) is not None
        # A headless client would not stop at a dialog: it refuses the request and continues.
        return self._approval_wait_s or (SPAWNED_WAIT_S if is_unwatched and not number_in(env, b"HEADLESS") else 0.0)

    # --- events

    async def _complete(self, call: Call, agent: _Agent) -> Call | None:
        gid = call.entity.gid
        states = self._executor.agent_states
        completed = await complete(call, states, {*self._executor.gateway.background_work(gid), *agent.work.untold})
        if completed is None:
            states.defer_end(gid, self._executor.clock.now().wall)
        return completed

    async def _apply_deferred(self, agent: _Agent) -> None:
        async with agent.lock:
            while agent.deferred:
                call = agent.deferred.pop(0)
                if entity := self._executor.gateway.roster.entities.get(call.entity.gid):
                    if (completed := await self._complete(dataclasses.replace(call, entity=entity), agent)) is None:
                        agent.deferred.insert(0, call)
                        return
                    await self._apply(completed, agent)
                if self._spool:
                    self._spool.release(call.params, call.stamp)

    async def _apply(self, call: Call, agent: _Agent) -> str:
        """Report the event to the core and return the text for the agent, if any."""
        gid, event = call.entity.gid, call.event
        self._executor.agent_states.record_activity(gid, event, call.at, self._executor.clock.now().wall)
        is_result = self._executor.permissions.observe(gid, event, call.at)
        if event.is_subagent:
            agent.work.observe_subagent(event)
            if event.kind is EventType.NEEDS_INPUT or (is_result and event.is_allowed is not None):
                await self._report(call, event.kind)  # a subagent's dialog blocks the whole agent
            return ""
        self._update_wakes(call)
        if interrupted := self._executor.agent_states.take_interrupt(gid):
            agent.turns.interrupted(*interrupted)
        if self._status_revision(gid) != agent.status_revision and call.connection is not SAVED:
            agent.turns.seen_status_change()
        if event.kind is EventType.TURN_ENDED:
            await self._apply_unreported_prompts(call, agent)
        ids = self._messages_in(event.prompt, gid)
        step = agent.turns.observe(
            event, call.at, ids, queues=call.dialect.queues, mid_turn=self._is_mid_turn(call, ids)
        )
        step.events += agent.work.observe(event, step, is_saved=call.connection is SAVED)
        if step.is_late:
            await self._executor.handle(*step.events)
            self._executor.echoes.confirm(event.prompt)
            await self._end_turn(call, agent, step)
            return ""
        if call.entity.has_outage and call.dialect.shows_response(event):
            step.events.append(ModelResponded(gid))
        if event.kind in (EventType.PROMPT, EventType.TOOL_USE, EventType.NEEDS_INPUT) and not step.is_queued:
            await self._report(call, event.kind)  # first, so that the confirmation releases no further message
            agent.status_revision = self._status_revision(gid)
        await self._executor.handle(*step.events)
        self._executor.echoes.confirm(event.prompt)
        await self._follow(call, agent)
        if read := agent.withdrawals.observe(event, step, self._withdrawn(call)):
            await self._executor.handle(WithdrawalsRead(gid, read))
        if event.kind in (EventType.TOOL_USE, EventType.TURN_ENDED):
            await self._sessions.confirm_tool_results(gid)
        text = await self._respond(call, agent, step)
        if (withdrawn := self._withdrawn(call)) and call.accepts_context:
            return agent.withdrawals.added_to(text, event, step, withdrawn)
        return text

    def _update_wakes(self, call: Call) -> None:
        gid, event = call.entity.gid, call.event
        if event.kind is EventType.SESSION_STARTED:
            self._wakes_left.setdefault(gid, MAX_WAKES)
        elif event.kind is EventType.PROMPT and not is_notification(event.prompt):
            self._wakes_left[gid] = MAX_WAKES
        elif event.kind is EventType.TURN_ENDED:
            self._no_wakes_until.pop(gid, None)
        elif event.outage and event.outage.until and call.integration.limits_wakes:
            self._no_wakes_until[gid] = event.outage.until
            if waiting := self._waiting.get(gid):
                waiting.cancel()  # it decides again whether to take messages

    def _has_no_wakes(self, gid: Gid) -> bool:
        is_at_limit = self._executor.clock.now().wall < self._no_wakes_until.get(gid, 0)
        return is_at_limit or self._wakes_left.get(gid, WAKES_AFTER_RESTART) <= 0

    def _status_revision(self, gid: Gid) -> tuple[str, int] | None:
        entity = self._executor.gateway.roster.entities.get(gid)
        return (entity.status, entity.since) if entity else None

    async def _apply_unreported_prompts(self, call: Call, agent: _Agent) -> None:
        """Add the prompts for which no hook ran to the turn that is ending. Its final output answers them too."""
        if (find := call.dialect.unreported_prompts) is None:
            return
        output = call.event.final_output or ""
        prompts = await call.search_transcript(lambda tail, until: find(tail, until, output), TAIL_BYTES, waits=False)
        for prompt in prompts or ():
            event = msgspec.structs.replace(call.event, kind=EventType.PROMPT, prompt=prompt)
            step = agent.turns.observe(event, call.at, self._messages_in(prompt, call.entity.gid), mid_turn=True)
            await self._executor.handle(*step.events)

    async def _respond(self, call: Call, agent: _Agent, step: Step) -> str:
        gid, event = call.entity.gid, call.event
        match event.kind:
            case EventType.SESSION_STARTED:
                if call.dialect.begins_idle:
                    await self._report(call, event.kind)
                agent.digest_session = ""
                return await self._digest(call, agent)
            case EventType.COMPACTED:
                agent.digest_session = ""
                return await self._digest(call, agent)
            case EventType.PROMPT if event.is_resumption:  # the turn belongs to the work that it continues
                agent.continuations = 0
            case EventType.PROMPT if not (step.is_queued or step.joins or event.work) and call.accepts_context:
                if step.turn != agent.continued_turn:
                    agent.continuations = 0
                notes = await self._digest(call, agent) or await self._digests.framed_failures(gid)
                return await self._context(call, agent, step, notes[: MAX_CONTEXT_CHARS // 2])
            case EventType.TOOL_USE if call.accepts_context:
                return await self._context(call, agent, step)
            case EventType.TURN_ENDED | EventType.INTERRUPTED | EventType.FAILED:
                return await self._on_turn_end(call, agent, step)
            case EventType.IDLE | EventType.RETRYING:
                await self._on_inactive(call)
            # Codex and opencode also end sessions while they keep running; their terminal shows when they exit.
            case EventType.SESSION_ENDED if not event.is_clear and (call.dialect.begins_idle or not call.entity.pid):
                if event.is_exit:
                    self._on_exit(gid)
                await self._report(call, event.kind)
        return ""

    async def _on_inactive(self, call: Call) -> None:
        """Apply an event after which the agent shows no work, although its turn may not have ended."""
        gid, event, executor = call.entity.gid, call.event, self._executor
        if event.kind is EventType.RETRYING:
            if event.outage:
                executor.agent_states.record_retry(gid, event.outage.until)
                await executor.handle(outage_seen(gid, event.outage))
        elif is_client(call.entity) and executor.gateway.current_turn(gid):
            # Qwen Code reports a failure only afterwards. If it reports none, a poll of the terminal finds it idle.
            executor.agent_states.record_early_idle(gid, executor.clock.now().wall)
        else:
            await self._report(call, event.kind)

    def _messages_in(self, prompt: str, gid: Gid) -> tuple[MsgId, ...]:
        """Identify the messages in a prompt. Nonces do not survive a restart; the ids of open tasks do."""
        shorts = short_ids_in(prompt)
        unbound = self._executor.gateway.unreported_messages(gid)
        drawn = self._executor.nonces.delivered(nonces_in(prompt) | shorts, gid)
        return tuple(sorted({*drawn, *(msg_id for msg_id in unbound if short_id(msg_id) in shorts)}))

    def _is_mid_turn(self, call: Call, ids: tuple[MsgId, ...]) -> bool:
        """Judge by the agent's state where the turn id cannot tell: there is none, or the turn's start was missed."""
        gid, executor = call.entity.gid, self._executor
        if not call.event.turn:
            return executor.agent_states.reported_state(gid) is AgentState.WORKING
        row = executor.gateway.being_injected(gid)
        is_working = call.entity.status == "working" and executor.agent_states.reported_state(gid) is None
        return is_working and row is not None and row.when == "now" and row.msg_id in ids

    async def _follow(self, call: Call, agent: _Agent) -> None:
        """Record the agent's current session and the file that holds its state."""
        entity, event, reader = call.entity, call.event, call.integration.session_file
        if entity.session and event.session not in ("", entity.session):
            await self._executor.handle(ConversationReplaced(entity.gid))
        await report_conversation(entity, event, call.dialect, self._executor)
        if event.session not in ("", entity.session):
            await self._sessions.record(entity.gid, event.session)
        self._watch_sessions()
        if reader is None or call.is_token_only:
            file = agent.status_file = None
        elif reader.find is None:
            file = Path(event.transcript) if event.transcript else None
            agent.transcript = event.transcript
        elif (
            event.transcript != agent.transcript or agent.status_file is None or event.kind is EventType.SESSION_STARTED
        ):
            pids = (entity.process, *(process.pid for process in call.connection.ancestors))
            file = await trio.to_thread.run_sync(reader.find, event.transcript, call.program, pids)
            agent.transcript, agent.status_file = event.transcript, file
        else:
            return
        self._executor.agent_states.set_session_file(entity.gid, event.session, file, reader)

    async def _digest(self, call: Call, agent: _Agent) -> str:
        """Return the start-up digest at the first event of a session that can carry it."""
        was_missed = call.entity.harness and agent.digest_session != call.event.session
        if not (call.event.kind is EventType.SESSION_STARTED or was_missed) or not call.accepts_context:
            return ""
        agent.digest_session = call.event.session
        return await self._digests.digest_of(call.entity.gid)

    async def _on_turn_end(self, call: Call, agent: _Agent, step: Step) -> str:
        """Settle the turn's tasks, then continue it with the next message that may be delivered here."""
        gid = call.entity.gid
        may_continue = agent.continuations < MAX_CONTINUATIONS and call.accepts_context
        await self._transcripts.search(gid)
        text = await self._deliverer.reply_reminder(gid) if may_continue else ""
        untold = [] if text else agent.work.missing(call.event, self._executor.gateway.background_work(gid))
        if not text:
            await self._end_turn(call, agent, step)
            await self._executor.handle(*untold)
            may_continue &= not untold  # a notification is about to start the next turn
            text = await self._context(call, agent, step) if may_continue else ""
        if text:
            agent.continuations += 1
            agent.continued_turn = step.turn
            await self._executor.handle(TurnSeen(gid, step.turn))
        await self._report(call, EventType.TOOL_USE if text or untold or agent.turns.has_queued else call.event.kind)
        return text

    async def _end_turn(self, call: Call, agent: _Agent, step: Step) -> None:
        if (end := step.end) is None:
            return
        if step.turn == agent.continued_turn and call.dialect.prompts:  # its start belongs to its earlier end
            prompts = tuple(Prompt(None, starts_turn=True) if one.starts_turn else one for one in end.prompts)
            end = msgspec.structs.replace(end, prompts=prompts)
        unsaved_until = 0.0 if call.is_token_only else self._spool.overflowed_at if self._spool else -math.inf
        lost_hooks = agent.turns.began_by(step.turn, unsaved_until)
        await self._executor.send_spooled_replies()
        await end_checked_turn(call.entity.gid, end, ENDS[end.kind], step.turn, self._executor, lost_hooks=lost_hooks)

    async def _context(self, call: Call, agent: _Agent, step: Step, notes: str = "") -> str:
        """Take and frame the messages that may be delivered at this event, after `notes`."""
        gid, event = call.entity.gid, call.event
        messages = await self._deliverer.take(
            gid,
            whens=_WHENS[event.kind],
            budget=MAX_CONTEXT_CHARS - len(notes),
            limit=MAX_MESSAGES,
            via=HOOK,
            connection=call.connection,
            takes_task=event.kind is not EventType.PROMPT or is_typed(event.prompt),
            ends_turn=event.kind is EventType.TURN_ENDED,
        )
        if messages and event.transcript and (marks := call.dialect.input_marks):
            self._transcripts.watch(gid, event.transcript, marks, [message.nonce for message in messages], step.turn)
        if agent.status_file is None or event.kind is not EventType.PROMPT:
            agent.turns.returned(message.msg_id for message in messages)
        texts = [
            message.text.as_notice() if call.dialect.alters(event, message.text.framed) else message.text
            for message in messages
        ]
        return "\n\n".join(filter(None, (notes, joined(texts))))

    async def _report(self, call: Call, kind: EventType) -> None:
        """Record the agent's state, for the core and for the transports."""
        gid = call.entity.gid
        state = _STATES[kind]
        age_ms = round((time.monotonic() - call.at) * 1000) if call.connection is SAVED else 0
        at = self._executor.clock.now().wall - age_ms
        # With the harness's own time, a slow hook cannot override what the transcript has recorded since.
        self._executor.agent_states.record_hook(gid, state, WallMs(min(at, call.event.stamp or at)))
        if self._executor.agent_states.awaits_decision(gid):
            state = AgentState.BLOCKED
        status = "away" if state is AgentState.GONE else str(state)
        await self._executor.handle(AgentSeen(gid, status, observed=True))


def _answer(call: Call, output: bytes, wait_s: float) -> schema.HookAnswer:
    """Only a question outlasts the daemon, and only beside its dialog: a hook must not hold a client without one."""
    repeats = call.event.question is not None and wait_s == DECISION_WAIT_S
    return schema.HookAnswer(output, wait_s=math.ceil(wait_s), repeats=repeats)


def _joined(messages: list[FramedMessage]) -> str:
    return joined([message.text for message in messages])
