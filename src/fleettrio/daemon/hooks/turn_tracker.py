"""Assign an agent's hook events to turns. No I/O.

Events can arrive late, out of order or not at all. Rules:

1. An event belongs to the turn whose id it carries; without an id, to the latest turn.
2. An event is late if a newer one was already applied, or if its turn or session has been replaced. It still counts for
   its own turn, but says nothing about what the agent is doing now.
3. A turn has received a message if the frame is in its prompt, or if one of its hooks returned the message and a later
   hook of the same turn ran.
4. Claude Code reports a prompt when it is queued, under the running turn's id. The prompt joins that turn at its next
   tool result. Otherwise it starts the next turn, for which no prompt hook runs.
5. Once fleettrio has interrupted a turn, its events are late and give no answer. Only a newer prompt reopens it.
6. Claude Code reports a notification only when the model receives it, so that is never queued. If several start a turn
   together, each has a new id, and the turn keeps the last one.
"""

import dataclasses
from collections import deque
from collections.abc import Collection, Iterable

from fleettrio.core.gateway import Gateway
from fleettrio.core.model.events import Event, HookDeliveryObserved, PromptTyped, TurnResumed, TurnSeen
from fleettrio.daemon.hooks.spool import Handed
from fleettrio.ids import Gid, MsgId
from fleettrio.integrations.harnesses.dialect import EventType, HookEvent
from fleettrio.transports.nonces import is_notification, is_typed

ENDS = {EventType.TURN_ENDED: "done", EventType.INTERRUPTED: "interrupt", EventType.FAILED: "error"}
"""Events that end a turn, with their `TurnEnded.how`."""
_TURN_EVENTS = {EventType.PROMPT, EventType.TOOL_USE, EventType.NEEDS_INPUT, *ENDS}
_HISTORY = 32
_TOGETHER_S = 5.0
"""The hooks of notifications that start a turn together run one after the other. Each waits this long at most."""


@dataclasses.dataclass(slots=True)
class Step:
    """The meaning of one hook event."""

    turn: str
    is_late: bool
    events: list[Event] = dataclasses.field(default_factory=list)
    end: HookEvent | None = None
    """The end of `turn`, to be applied after `events`."""
    is_queued: bool = False
    joins: bool = False
    """The prompt is a notification that the model receives in a turn that something else has started."""


@dataclasses.dataclass(slots=True)
class _Turn:
    began_at: float
    prompted_at: float = 0.0
    notified_at: float | None = None
    """When a notification started it, until anything else happens in it."""
    is_typed: bool = False
    end: HookEvent | None = None
    interrupted_at: float | None = None
    returned: list[MsgId] = dataclasses.field(default_factory=list)
    """Messages that its hooks returned, until a later hook confirms them."""


class TurnTracker:
    """The hook history of one agent. The other arguments are what the store knows at start-up."""

    def __init__(self, gid: Gid, session: str = "", turn: str = "", has_queued_prompt: bool = False) -> None:
        self._gid = gid
        self.session = session
        self._turn = turn
        self._turns = {turn: _Turn(0.0)} if turn else {}
        self._old_sessions = deque[str](maxlen=_HISTORY)
        self._newest = 0.0
        self._queued: list[MsgId] = []
        self._queued_typed = has_queued_prompt
        self._earlier: set[MsgId] = set()
        """The messages that began a turn before the stored one, and whose prompt hooks may yet arrive."""

    @classmethod
    def from_store(cls, gid: Gid, session: str, gateway: Gateway) -> TurnTracker:
        tracker = cls(gid, session, gateway.current_turn(gid), gateway.has_queued_prompt(gid))
        bound_at = max((task.row.at for task in gateway.tasks.of(gid) if task.turn), default=0)
        rows = (row for row in gateway.tasks_without_turn(gid) if row.when != "now")
        tracker._earlier = {row.msg_id for row in rows if row.at < bound_at}
        return tracker

    @property
    def has_queued(self) -> bool:
        """Whether the harness has a prompt with which it will start the next turn."""
        return bool(self._queued) or self._queued_typed

    def began_by(self, name: str, at: float) -> bool:
        """Return whether a turn had begun by a monotonic time. One from before the daemon's start began at 0."""
        return name in self._turns and self._turns[name].began_at <= at

    def returned(self, ids: Iterable[MsgId]) -> None:
        """Record messages that a hook of the running turn is returning."""
        self._turns[self._turn].returned += ids

    def handed(self, at: float) -> Handed | None:
        """Return the unconfirmed messages, unless the operator has typed, which a restarted daemon could not tell."""
        turn = self._turns.get(self._turn)
        if turn is None or turn.is_typed or self._queued_typed or not (turn.returned or self._queued):
            return None
        return Handed(self._turn, tuple(turn.returned), tuple(self._queued), at)

    def restore(self, handed: Handed, unreported: Collection[MsgId]) -> None:
        """Take over those of the previous daemon's unconfirmed messages for which a task still waits."""
        returned, queued = ([each for each in ids if each in unreported] for ids in (handed.returned, handed.queued))
        if (returned or queued) and self._turn in ("", handed.turn):
            self._turn, self._queued = handed.turn, queued
            self._turns[handed.turn] = _Turn(0.0, returned=returned)

    def output_lost(self) -> None:
        """Forget the unconfirmed messages: the hook gave up before it could print them."""
        for turn in self._turns.values():
            turn.returned.clear()

    def interrupted(self, name: str, at: float) -> None:
        """Record that fleettrio had ended the turn `name` by the monotonic time `at`."""
        if turn := self._turns.get(name):
            turn.interrupted_at = at

    def seen_status_change(self) -> None:
        """Record that the agent has stopped working since its last hook, as at an interrupt, for which none runs."""
        if turn := self._turns.get(self._turn):
            turn.notified_at = None

    def observe(
        self, event: HookEvent, at: float, ids: tuple[MsgId, ...] = (), *, queues: bool = False, mid_turn: bool = False
    ) -> Step:
        """Interpret an event whose hook started at the monotonic time `at`.

        `ids` are the messages in its prompt. `queues` enables rule 4. `mid_turn` says that the agent is known to have
        been working when the prompt was submitted.
        """
        is_prompt = event.kind is EventType.PROMPT
        name = event.turn or (self._turn if mid_turn or not is_prompt else "") or f"@{at}"
        if event.kind in _TURN_EVENTS and (old := self._turns.get(name)) and old.interrupted_at is not None:
            if not is_prompt or at < old.interrupted_at:
                return Step(name, is_late=True, events=[HookDeliveryObserved(self._gid, ids, "")] if ids else [])
            del self._turns[name]
        is_earlier = name != self._turn and bool(ids) and self._earlier.issuperset(ids)
        step = Step(name, is_earlier or self._is_late(event, name, at))
        if not step.is_late:
            self._newest = at
            if event.session not in ("", self.session):
                self._old_sessions.append(self.session)
                self.session = event.session
                self._queued, self._queued_typed = [], False
        if event.kind not in _TURN_EVENTS:
            return step
        is_new = name not in self._turns
        turn = self._turns.setdefault(name, _Turn(at))
        if len(self._turns) > _HISTORY:
            del self._turns[next(old for old in self._turns if old not in (name, self._turn))]
        is_notice = is_prompt and queues and is_notification(event.prompt)
        was = self._turn if is_notice and is_new and self._is_starting(at) else ""
        if not step.is_late:
            self._turn = name
            step.events.append(TurnSeen(self._gid, name, was))
        turn.notified_at = at if is_notice and is_new else None
        if is_prompt:
            is_in_turn = queues and (mid_turn or turn.began_at < at)
            step.is_queued, step.joins = is_in_turn and not is_notice, is_notice and (is_in_turn or bool(was))
            turn.returned += self._turns[was].returned if was else ()
            self._prompt(step, turn, event, at, ids)
        else:
            self._progress(step, turn, event, at, is_new=is_new)
        return step

    def _is_starting(self, at: float) -> bool:
        """Return whether a notification has just started the running turn."""
        turn = self._turns.get(self._turn)
        if turn is None or turn.notified_at is None or turn.interrupted_at is not None:
            return False
        return 0 <= at - turn.notified_at < _TOGETHER_S

    def _is_late(self, event: HookEvent, turn: str, at: float) -> bool:
        if at < self._newest:
            return True
        is_elsewhere = bool(self.session) and event.session not in ("", self.session)
        if is_elsewhere and event.kind not in (EventType.SESSION_STARTED, EventType.PROMPT):
            return event.kind is EventType.SESSION_ENDED or event.session in self._old_sessions
        return event.kind in _TURN_EVENTS and turn != self._turn and turn in self._turns

    def _prompt(self, step: Step, turn: _Turn, event: HookEvent, at: float, ids: tuple[MsgId, ...]) -> None:
        by_operator = is_typed(event.prompt) and not event.is_resumption
        if event.is_resumption and not (step.is_late or step.is_queued):
            step.events.append(TurnResumed(self._gid, step.turn))
        if by_operator:
            turn.is_typed = True
            step.events.append(PromptTyped(self._gid, step.turn, step.is_queued and not step.is_late))
        if ids:
            step.events.append(HookDeliveryObserved(self._gid, ids, "" if step.is_queued else step.turn))
        if step.is_late:
            step.end = turn.end if ids and not (step.is_queued or turn.prompted_at or turn.is_typed) else None
        elif step.is_queued:
            self._queued += ids
            self._queued_typed |= by_operator
        elif not step.joins:
            turn.prompted_at = at
            if event.work is None:  # the end of background work can overtake a queued prompt
                self._queued, self._queued_typed = [], False

    def _progress(self, step: Step, turn: _Turn, event: HookEvent, at: float, *, is_new: bool) -> None:
        received: list[MsgId] = []
        if not step.is_late and (is_new or event.kind is EventType.TOOL_USE):
            if self._queued_typed:
                step.events.append(PromptTyped(self._gid, step.turn))
            received, self._queued, self._queued_typed = self._queued, [], False
        if not step.is_late and event.kind not in (EventType.INTERRUPTED, EventType.FAILED):
            received, turn.returned = [*received, *turn.returned], []
        if received:
            step.events.append(HookDeliveryObserved(self._gid, tuple(received), step.turn))
        if event.kind in ENDS and at >= turn.prompted_at:
            step.end, turn.end = event, turn.end or event
