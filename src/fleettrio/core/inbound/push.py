"""At-most-once delivery to push entities: a transport injects each message into the agent.

    waiting ──gate opens──► injecting ──► injected | unconfirmed
       ▲                        │
       └────nothing written─────┘

Invariants:
1. Each agent has at most one write in flight, and its own calls are served first (`core.inbound.hook_delivery`). The
   transport checks readiness (`Reserve`), `injecting` is committed just before the first byte, and then the transport
   writes (`Inject`). If a non-blocking check has already found the agent ready (`AgentFoundReady`), `injecting` goes
   into the same commit as the message itself.
2. After that commit the message is never typed again: a crash leaves `unconfirmed(crashed)`, never `failed`. Only proof
   that no byte was written (`nothing-written`) requeues it.
3. If the agent is not ready, delivery is retried with a backoff of 0.1 s to 2 s, or as soon as the agent is seen idle.
   An agent with an empty queue is not polled.
4. Delivery is suspended while the store cannot be written, and while the wall clock is behind its high-water mark
   (`core.state.clock_guard`).
5. A write has one message, except that a model gets the results that are ready with it (`core.inbound.shared_turn`).
   These *companions* share its outcome.
"""

import functools
import itertools
from collections.abc import Callable

import msgspec

from fleettrio.core.fleet.roster import Roster
from fleettrio.core.inbound.drift_check import drop_if_stale
from fleettrio.core.inbound.gate import End, Gate, Hold
from fleettrio.core.inbound.selection import Selector
from fleettrio.core.inbound.shared_turn import SharedTurn, is_result
from fleettrio.core.model.actions import Action, Inject, RecordEntity, RecordInbox, Reserve
from fleettrio.core.model.events import AgentFoundReady, AgentReserved, Injected
from fleettrio.core.model.rows import Conversation, Entity, InboxRow, InboxState, Key
from fleettrio.core.model.timers import Timers, at_wall
from fleettrio.core.state.clock_guard import ClockGuard
from fleettrio.core.state.ledger import Ledger, RecipientQueue, urgency
from fleettrio.ids import Gid, Now, Seconds, WallMs

SCREEN = "screen"
HOLD_TIMER, HOLD_REPORT_S = "hold-report", 0.5
"""The timer that makes `core.receipts.hold_reports` check an inbox, and its delay."""
RETRY_FIRST_S, RETRY_MAX_S = 0.1, 2.0
MAX_SHARED, MAX_SHARED_CHARS = 20, 16_000
"""The limits of one write with several results. Every known client accepts a paste of this size."""
UNAVAILABLE_STATUSES = ("away", "stopping", "gone")
"""Agent statuses in which no message is injected."""
_EMPTY = Conversation.EMPTY


class _AgentState(msgspec.Struct):
    """The delivery state of one agent."""

    in_flight: Key | None = None
    written: Key | None = None
    """The message whose injection began most recently."""
    backoff_s: float = RETRY_FIRST_S
    wait_reason: str = ""
    since: WallMs = WallMs(0)
    has_failed_write: bool = False
    """Whether the last write passed the readiness check but wrote nothing, so that the next check proves nothing."""
    answered: Key | None = None
    """A message that the agent replied to before its injection finished."""
    counted: Key | None = None
    """The message that was last passed to `on_delivered`."""
    may_have_screen_holds: bool = True
    problem: str = ""
    """Why the agent's program has failed, while it is away."""

    def end_wait(self) -> None:
        self.backoff_s = RETRY_FIRST_S
        self.wait_reason = ""
        self.has_failed_write = False


class PushDelivery:
    """Drives the injection of queued messages into push agents, one message per agent at a time."""

    def __init__(
        self,
        ledger: Ledger,
        gate: Gate,
        roster: Roster,
        timers: Timers,
        clock_guard: ClockGuard,
        selector: Selector,
        on_delivered: Callable[..., None],
        *,
        serve_hooks: Callable[[Gid, Now], list[Action]],
        has_hook_delivery: Callable[[Gid], bool],
    ) -> None:
        self.suspend_reason = ""
        """Why delivery to all agents is suspended, or "" if it is not."""
        self._agents: dict[Gid, _AgentState] = {}
        self._companions: dict[Key, list[Key]] = {}
        """By the first message of each write that is in flight."""
        self._found_ready: set[Gid] = set()
        """Agents known to be ready for a message. Valid only for the current event batch."""
        self._clock_guard = clock_guard
        self._ledger = ledger
        self._gate = gate
        self._roster = roster
        self._timers = timers
        self._selector = selector
        self._on_delivered = on_delivered
        self._serve_hooks = serve_hooks
        self._has_hook_delivery = has_hook_delivery

    def suspend(self, reason: str) -> None:
        """Stop delivering to all agents until `resume` is called."""
        self.suspend_reason = reason

    def resume(self) -> None:
        """Allow delivery again."""
        self.suspend_reason = ""

    def pump(self, gid: Gid, now: Now) -> list[Action]:
        """Start the next delivery to a push entity, unless one is in flight or the agent is unavailable."""
        entity = self._roster.entities.get(gid)
        if entity is None:
            return []
        if (queued := self._ledger.queue(gid)).count:  # every arrival and every lifted hold comes through here
            self._timers.set_if_unset((HOLD_TIMER, gid), Seconds(now.mono + HOLD_REPORT_S))
        if entity.takes != "push":
            return []
        agent = self._agent(gid)
        hook_actions = self._serve_hooks(gid, now) if queued.count else []
        if agent.in_flight or not queued.count:
            return hook_actions
        if reason := self._unavailable_reason(entity):
            self._set_wait_reason(agent, reason, now)
            return hook_actions
        if self.is_suspended(gid, now):
            return hook_actions
        row, actions = self._next_deliverable(queued, now)
        if actions:  # some messages were finished undelivered, so the inbox may no longer be full
            actions += self._ledger.check_full(gid, now)
        if row is None:
            return [*hook_actions, *actions]
        agent.in_flight = (row.msg_id, gid)
        self._timers.cancel(("gate", gid))
        if gid in self._found_ready and not (row.has_causal or row.fresh or entity.fresh):
            self._found_ready.discard(gid)
            return [*hook_actions, *actions, *self.reserved(AgentReserved(gid, row.msg_id), now)]
        return [*hook_actions, *actions, Reserve(row)]

    def found_ready(self, event: AgentFoundReady, _: Now) -> list[Action]:
        """Cache a successful readiness check until the end of the event batch."""
        self._found_ready.add(event.gid)
        return []

    def end_batch(self) -> None:
        """Discard cached readiness checks at the end of an event batch."""
        self._found_ready.clear()

    def _unavailable_reason(self, entity: Entity) -> str:
        """Return why this agent cannot receive a message now, or "" if it can."""
        if entity.status in UNAVAILABLE_STATUSES:
            problem = self.problem(entity.gid)
            return f"{entity.name} is {entity.status}" + (f": {problem}" if problem else "")
        return "the previous message is awaiting confirmation" if self._has_hook_delivery(entity.gid) else ""

    def _next_deliverable(self, queued: RecipientQueue, now: Now) -> tuple[InboxRow | None, list[Action]]:
        """Return the most urgent deliverable message, and the actions that finish any messages that the gate ended."""
        actions: list[Action] = []
        deliverable: list[InboxRow] = []
        for queue in queued.queues():
            for row in queue:
                match self._gate.check(row, now):
                    case End(state, reason, detail):
                        actions += self._ledger.finish_undelivered(row, now, state, reason, detail)
                        continue
                    case Hold() as hold:
                        self.on_hold(row, hold, now)
                        if hold.allows_overtaking:
                            continue
                    case _:
                        deliverable.append(row)
                break
        return min(deliverable, key=urgency, default=None), actions

    def on_hold(self, row: InboxRow, hold: Hold, now: Now) -> None:
        """Record why `row` is held, and schedule a retry if the hold has an end time."""
        self._set_wait_reason(self._agent(row.gid), hold.reason, now)
        if hold.until is not None:
            self._timers.set_if_earlier(("gate", row.gid), at_wall(hold.until, now))

    def reserved(self, event: AgentReserved, now: Now) -> list[Action]:
        """Inject a message now that its agent is ready. `injecting` is committed before the first byte is written."""
        gid = event.gid
        row = self._ledger.rows.get((event.msg_id, gid))
        if row is None or row.state is not InboxState.WAITING or self._roster.delivery_mode(gid) != "push":
            return self._next(gid, now)
        agent = self._agent(gid)
        if self.is_suspended(gid, now) or self._has_hook_delivery(gid):  # a hook may have come since the check
            agent.in_flight = None
            return []
        dropped = drop_if_stale(row, event.drift)  # first, so that a dropped message acquires no claim
        decision, claim_actions = (dropped, []) if dropped else self._gate.admit(row, now, is_reserved=True)
        match decision:
            case End(state, reason, detail):
                ended = self._ledger.finish_undelivered(row, now, state, reason, detail)
                return [*claim_actions, *ended, *self._next(gid, now)]
            case Hold():
                return [*claim_actions, *self._next(gid, now)]
        if not agent.has_failed_write:
            agent.end_wait()
        stale = event.drift.note if event.drift else ""
        agent.written = (row.msg_id, gid)
        entity = self._roster.entities[gid]
        if entity.conversation is _EMPTY:
            claim_actions = [*claim_actions, *self.begin_conversation(entity)]
        if row.re is not None and is_result(row) and entity.is_model:
            claim_actions = [*claim_actions, *self._take_companions(row, now)]
        marked = self._ledger.dequeue(row, now, InboxState.INJECTING, stale, leads=not event.is_busy)
        return [*claim_actions, RecordInbox(marked, row), Inject(marked)]  # a task follows its last recorded result

    def begin_conversation(self, entity: Entity) -> list[Action]:
        """Record, in the commit of a delivery, that the agent's conversation is not empty."""
        if entity.conversation is not _EMPTY:
            return []
        used = msgspec.structs.replace(entity, conversation=Conversation.FLEET)
        return [RecordEntity(self._roster.put_unannounced(used))]

    def may_be_renewing(self, entity: Entity) -> bool:
        """Return whether the transport may be discarding the agent's conversation."""
        agent = self._agents.get(entity.gid)
        row = self._ledger.rows.get(agent.in_flight) if agent and agent.in_flight else None
        return row is not None and (row.fresh or entity.fresh)

    def _take_companions(self, first: InboxRow, now: Now) -> list[Action]:
        others = (row for row in self._ledger.queue(first.gid).in_order() if row.key != first.key)
        selection = self._selector.select(
            itertools.chain((first,), others),
            functools.partial(self.on_hold, now=now),
            now,
            limit=MAX_SHARED,
            max_chars=MAX_SHARED_CHARS,
            turn=SharedTurn(self._gate, only_results=True),
        )
        rows = selection.rows[1:] if selection.rows[:1] == [first] else []
        if rows:
            self._companions[first.key] = [row.key for row in rows]
        taken = [RecordInbox(self._ledger.dequeue(row, now, InboxState.INJECTING), row) for row in rows]
        return [*selection.actions, *taken]

    def companions(self, first: InboxRow) -> list[InboxRow]:
        """Return the other messages of the write that begins with `first`."""
        return self._injecting(*self._companions[first.key]) if first.key in self._companions else []

    def _injecting(self, *keys: Key) -> list[InboxRow]:
        return [row for key in keys if (row := self._ledger.rows.get(key)) and row.state is InboxState.INJECTING]

    def not_ready(self, gid: Gid, reason: str, now: Now) -> None:
        """Schedule another attempt, with exponential backoff, for an agent that was not ready."""
        if gid not in self._roster.entities or self._roster.delivery_mode(gid) != "push":
            self.forget(gid)
            return
        agent = self._agent(gid)
        agent.in_flight = None
        self._set_wait_reason(agent, reason, now)
        self._timers.set(("gate", gid), Seconds(now.mono + agent.backoff_s))
        agent.backoff_s = min(agent.backoff_s * 2, RETRY_MAX_S)

    def report_screen(self, gid: Gid, problem: str, now: Now) -> list[Action]:
        """Notify the senders of queued messages when the agent's screen becomes unrecognised or recognised again."""
        agent = self._agents.get(gid)
        if agent is None or not (problem or agent.may_have_screen_holds):
            return []
        agent.may_have_screen_holds = bool(problem)
        before, held = ("", SCREEN) if problem else (SCREEN, "")
        rows = [row for queue in self._ledger.queue(gid).queues() for row in queue if row.held == before]
        return [
            action for row in rows for action in self._ledger.change_and_notify(row, now, held=held, detail=problem)
        ]

    def injected(self, event: Injected, now: Now) -> list[Action]:
        """Record the outcome of an injection and schedule the next attempt."""
        gid, msg_id, via, detail = event.gid, event.msg_id, event.via, event.detail
        keys = [(msg_id, gid), *self._companions.pop((msg_id, gid), ())]
        rows, actions = self._injecting(*keys), list[Action]()
        if rows and event.outcome != "nothing-written":
            self._count(*rows)
        for row in rows:
            match "submitted" if self._agent(gid).answered in keys else event.outcome:
                case "submitted":
                    actions += self._ledger.finish(row, now, InboxState.INJECTED, via=via, detail=detail)
                case "nothing-written":
                    actions += self._ledger.requeue(row, now, repeat=row.repeat, pending="")
                case _:
                    actions += self._ledger.finish(
                        row, now, InboxState.UNCONFIRMED, reason=self._unconfirmed_reason(row), via=via, detail=detail
                    )
        if event.outcome == "nothing-written":
            self._agent(gid).written = None  # a hook may deliver it instead
            self._agent(gid).has_failed_write = True
            self.not_ready(gid, detail, now)
            return actions
        if (agent := self._agents.get(gid)) and agent.has_failed_write:
            agent.end_wait()
        return [*actions, *self._next(gid, now)]

    def count_injection(self, gid: Gid) -> None:
        """Count the message that is being injected, because a quick agent can send before the transport reports."""
        if row := self.current_injection(gid):
            self._count(row, *self.companions(row))

    def _count(self, row: InboxRow, *companions: InboxRow) -> None:
        agent = self._agent(row.gid)
        if agent.counted != row.key:
            agent.counted = row.key
            self._on_delivered(row, *companions)

    def _unconfirmed_reason(self, row: InboxRow) -> str:
        """Return the reason code for `unconfirmed`. Text typed mid-turn may still be withdrawn by the operator."""
        entity = self._roster.entities.get(row.gid)
        is_working = entity is not None and entity.status == "working"
        return "mid-turn" if is_working and row.when == "now" else "not-observed"

    def confirm_by_reply(self, row: InboxRow, now: Now) -> list[Action]:
        """Treat the agent's reply as proof that an in-flight or unconfirmed message was injected."""
        key = row.key
        current = self._ledger.get(key) or row
        if current.state is InboxState.INJECTING:
            self._agent(row.gid).answered = key
        if current.state is not InboxState.UNCONFIRMED:
            return []
        return self._ledger.finish(current, now, InboxState.INJECTED, via=current.via or "reply")

    def undo(self, row: InboxRow, now: Now) -> None:
        """Schedule a retry after `injecting` failed to commit. Nothing was written to the agent."""
        agent = self._agent(row.gid)
        if row.state is InboxState.INJECTING:
            self._companions.pop(row.key, None)
        if agent.in_flight == row.key:
            agent.in_flight = None
            agent.written = None
            self._timers.set(("gate", row.gid), Seconds(now.mono + RETRY_MAX_S))

    def reattached(self, gid: Gid, now: Now) -> list[Action]:
        """Discard the reasons for waiting that applied to the agent's previous attachment."""
        if agent := self._agents.get(gid):
            agent.end_wait()
            agent.since = WallMs(0)
            agent.problem = ""
        return self.report_screen(gid, "", now)

    def forget(self, gid: Gid) -> None:
        self._agents.pop(gid, None)
        self._timers.cancel(("gate", gid))

    def set_problem(self, gid: Gid, problem: str, now: Now) -> list[Action]:
        """Record why the agent's program has failed, or that it works again, for the senders of queued messages."""
        if problem == self.problem(gid):
            return []
        self._agent(gid).problem = problem
        return self.pump(gid, now)

    def problem(self, gid: Gid) -> str:
        return self._agents[gid].problem if gid in self._agents else ""

    def wait_reason(self, gid: Gid) -> tuple[str, WallMs]:
        """Return why the agent's next message is still queued and since when, or `("", 0)` if unknown."""
        agent = self._agents.get(gid)
        return (agent.wait_reason, agent.since) if agent else ("", WallMs(0))

    def _agent(self, gid: Gid) -> _AgentState:
        return self._agents.setdefault(gid, _AgentState())

    @staticmethod
    def _set_wait_reason(agent: _AgentState, reason: str, now: Now) -> None:
        if reason != agent.wait_reason or not agent.since:
            agent.wait_reason, agent.since = reason, now.wall

    def last_injected(self, gid: Gid) -> InboxRow | None:
        """Return the message most recently injected into the agent, if its row is still in memory."""
        agent = self._agents.get(gid)
        return self._ledger.get(agent.written) if agent and agent.written else None

    def current_injection(self, gid: Gid) -> InboxRow | None:
        """Return the message that is currently being injected into the agent, if any."""
        agent = self._agents.get(gid)
        row = self._ledger.rows.get(agent.written) if agent and agent.written else None
        return row if row is not None and row.state is InboxState.INJECTING else None

    def is_suspended(self, gid: Gid, now: Now) -> bool:
        """Return whether all delivery is suspended, and if so record the reason for this agent."""
        agent = self._agent(gid)
        if self._clock_guard.is_clock_behind(now):
            self._set_wait_reason(agent, self._clock_guard.status_text(now), now)
            self._timers.set(("gate", gid), self._clock_guard.caught_up_at(now))
            return True
        if self.suspend_reason:
            self._set_wait_reason(agent, self.suspend_reason, now)
        return bool(self.suspend_reason)

    def _next(self, gid: Gid, now: Now) -> list[Action]:
        if gid not in self._roster.entities:
            self.forget(gid)
            return []
        agent = self._agent(gid)
        agent.in_flight, agent.since = None, WallMs(0)
        return [*self.pump(gid, now), *self._ledger.check_full(gid, now)]
