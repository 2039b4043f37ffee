"""Keep work away from an agent whose model cannot be used, and find out when it can.

    available ──a turn meets an outage──► unavailable ──reset time, `resume`, or the model responds──► available

Rules:
1. An unavailable agent is announced as `blocked`, and its messages stay queued. Scripts are never unavailable.
2. A transient outage *stalls* the tasks of its turn: they stay open, and continue before anything else is delivered.
   Any other outage ends them. So does one without a reset time that has outlasted `MAX_TRIES`.
3. Without a reset time, the model is tried at growing intervals: by continuing a stalled task, or else with a *probe*.
   Both are ordinary messages, so a pause holds them.
"""

from collections.abc import Callable

import msgspec

from fleettrio._util.answers import shorten
from fleettrio.core.fleet.presence import HeartbeatSender
from fleettrio.core.fleet.roster import Roster
from fleettrio.core.inbound.gate import End, Hold
from fleettrio.core.inbound.inbox import Inbox
from fleettrio.core.model.actions import Action, RecordEntity
from fleettrio.core.model.events import ModelResponded, OutageSeen, TurnEnded
from fleettrio.core.model.handlers import Handlers, TimerHandlers
from fleettrio.core.model.notices import PROBE
from fleettrio.core.model.outage import MAX_TEXT, Outage
from fleettrio.core.model.rows import CALL, Entity, InboxRow, InboxState
from fleettrio.core.model.timers import Timers, at_wall
from fleettrio.core.tasks.open_tasks import OpenTasks, Task
from fleettrio.core.tasks.states import Trigger
from fleettrio.core.tasks.waiting import WaitingTasks
from fleettrio.ids import Gid, Now, Seconds, WallMs

FIRST_WAIT_S, MAX_WAIT_S = 30.0, 1_800.0
"""The bounds of the wait before a try. Each is four times as long as the last."""
MAX_TRIES = 5
RESET_MARGIN_S = 2.0
RESUME_S = 150.0
"""How long after the reset a client may take to continue a task by itself. Claude Code takes about a minute."""
MIN_OUTAGE_S = 20.0
"""A client that retries sooner than this within its turn is only slow."""
MAX_RESET_MS = 32 * 86_400_000
"""No provider's limit lasts longer than a month, so a later time is an error."""
_TIMER = "outage"
_RECHECK_MS = 2_000
_PROBE_TEXT = "this only checks that your model responds again: end your turn with the word OK, and do nothing else"


class Availability:
    """Maintains `Entity.unavailable`. `probe` queues a message from this gateway."""

    def __init__(
        self,
        roster: Roster,
        presence: HeartbeatSender,
        inbox: Inbox,
        timers: Timers,
        tasks: OpenTasks,
        waiting: WaitingTasks,
        *,
        probe: Callable[[Gid, str, Now], list[Action]],
    ) -> None:
        self._roster = roster
        self._presence = presence
        self._inbox = inbox
        self._timers = timers
        self._tasks = tasks
        self._waiting = waiting
        self._probe = probe
        self._returned: set[Gid] = set()
        """The agents whose next probe is queued even while they are starting."""
        self.handlers: Handlers = {
            OutageSeen: self._on_retrying,
            ModelResponded: lambda event, now: self.restore(event.gid, now),
        }
        self.timer_handlers: TimerHandlers = {_TIMER: lambda name, now: self._on_due(Gid(name[0]), now)}

    def start(self, now: Now) -> None:
        for entity in self._roster.entities.values():
            self._schedule(entity, now)

    def check(self, row: InboxRow, now: Now) -> Hold | End | None:
        """Hold what an agent cannot work on yet. A delivery policy for `core.inbound.gate`."""
        entity = self._roster.entities.get(row.gid)
        if entity is None or not (entity.unavailable or entity.waits or row.subject) or row.when == CALL:
            return None
        if row.subject == PROBE:
            return None if entity.unavailable else End(InboxState.RECALLED)
        if outage := entity.unavailable:
            cause = f"{outage.reason}: {outage.text}" if outage.text else outage.reason
            return Hold(f"{entity.name} is unavailable ({cause})", allows_overtaking=True, withholds=False)
        if (stalled := self._stalled(row.gid)) and all(task.pending.notice != row.msg_id for task in stalled):
            until = WallMs(now.wall + _RECHECK_MS)
            return Hold("an earlier task continues first", allows_overtaking=True, until=until, withholds=False)
        return None

    def on_turn_ended(self, event: TurnEnded, now: Now) -> tuple[bool, list[Action]]:
        """Record what a turn has shown about the model. Return whether an outage has stalled the turn's tasks."""
        gid, outage = event.gid, event.outage
        if outage is None:
            return False, self.restore(gid, now) if event.how in ("done", "typed") and not event.problem else []
        entity = self._roster.entities.get(gid)
        if entity is None or not entity.is_model:
            return False, []
        outage = _checked(outage, now)
        actions = self._set(entity, outage, entity.outage_tries, now)
        if not needs_person(outage, entity.outage_tries):
            return True, actions
        for task in self._stalled(gid):
            actions += self._tasks.fail(task, Trigger.ABORT, outage.reason, outage.text, now)
        return False, actions

    def _on_retrying(self, event: OutageSeen, now: Now) -> list[Action]:
        entity, until = self._roster.entities.get(event.gid), event.outage.until
        if entity is None or not entity.is_model or 0 < until < now.wall + 1_000 * MIN_OUTAGE_S:
            return []
        return self._set(entity, _checked(event.outage, now), entity.outage_tries, now)

    def restore(self, gid: Gid, now: Now) -> list[Action]:
        """Forget an agent's outage, because its model has responded or the operator says that it would."""
        entity = self._roster.entities.get(gid)
        return self._set(entity, None, 0, now) if entity and entity.has_outage else []

    def on_client_resumed(self, gid: Gid, now: Now) -> list[Action]:
        """Count the try that a client has begun by itself."""
        entity = self._roster.entities.get(gid)
        return self._set(entity, None, entity.outage_tries + 1, now) if entity and entity.unavailable else []

    def on_returned(self, entity: Entity, now: Now) -> None:
        """Try the model of an agent that was started again, perhaps with a new login."""
        if entity.unavailable:
            self._returned.add(entity.gid)
            self._timers.set((_TIMER, entity.gid), now.mono)

    def _stalled(self, gid: Gid) -> list[Task]:
        return [task for task in self._tasks.of(gid) if task.pending.outage]

    def _on_due(self, gid: Gid, now: Now) -> list[Action]:
        entity, has_returned = self._roster.entities.get(gid), gid in self._returned
        self._returned.discard(gid)
        if entity is None or (outage := entity.unavailable) is None:
            return []
        stalled, left_s = self._stalled(gid), RESUME_S - (now.wall - outage.until) / 1_000
        if stalled and outage.resumes and not has_returned and 0 < left_s <= RESUME_S:
            self._timers.set((_TIMER, gid), Seconds(now.mono + left_s))
            return []
        if stalled or 0 < outage.until <= now.wall:
            return self._set(entity, None, entity.outage_tries + 1, now)
        is_ready = has_returned or entity.status == "idle"
        if not is_ready or any(row.subject == PROBE for row in self._inbox.ledger.queue(gid)):
            self._timers.set((_TIMER, gid), Seconds(now.mono + FIRST_WAIT_S))
            return []
        return [*self._set(entity, outage, entity.outage_tries + 1, now), *self._probe(gid, _PROBE_TEXT, now)]

    def _set(self, before: Entity, outage: Outage | None, tries: int, now: Now) -> list[Action]:
        since = (before.outage_since or now.wall) if outage or tries else 0
        entity = msgspec.structs.replace(before, unavailable=outage, outage_tries=tries, outage_since=since)
        if outage == before.unavailable:
            self._roster.put_unannounced(entity)
        else:
            entity = self._roster.put(entity)
            self._presence.changed(entity.gid, now)
        self._schedule(entity, now)
        reviewed = [action for task in self._stalled(entity.gid) for action in self._waiting.review(task, now)]
        # The end of the turn that reports this may not have been applied yet, so deliver from a timer.
        self._timers.set(("gate", entity.gid), now.mono)
        return [RecordEntity(entity), *reviewed]

    def _schedule(self, entity: Entity, now: Now) -> None:
        if (outage := entity.unavailable) is None:
            self._timers.cancel((_TIMER, entity.gid))
            return
        due = now.mono + min(FIRST_WAIT_S * 4 ** min(entity.outage_tries, MAX_TRIES), MAX_WAIT_S)
        if outage.until:  # a provider that keeps naming a time just ahead is not tried at that pace for ever
            reset = at_wall(outage.until, now) + RESET_MARGIN_S
            due = reset if entity.outage_tries < MAX_TRIES else max(reset, due)
        self._timers.set((_TIMER, entity.gid), Seconds(due))


def needs_person(outage: Outage, tries: int) -> bool:
    """Return whether an outage is not expected to end by itself."""
    return not outage.is_transient or (not outage.until and tries >= MAX_TRIES)


def _checked(outage: Outage, now: Now) -> Outage:
    """Drop a reset time that cannot be right."""
    is_known = outage.is_transient and now.wall < outage.until < now.wall + MAX_RESET_MS
    return Outage(
        outage.reason, shorten(outage.text, MAX_TEXT), outage.until if is_known else WallMs(0), outage.resumes
    )
