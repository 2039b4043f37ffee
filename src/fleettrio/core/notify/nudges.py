"""Nudges: one-line reminders typed into the terminal pane of a pull client that has queued messages.

    (empty inbox) ──message──► scheduled ──due, idle, no draft──► typed ──30 s, 1, 2, 4, 8 min──► scheduled …
           ▲                                                        │
           └──────── the client fetches, or the inbox empties ──────┘

Rules:
1. A nudge gives the number of queued messages per sender. It contains no text written by a peer.
2. Until the client fetches, the nudge is repeated after 30 s, 1, 2, 4 and 8 min, and then stops. Messages that arrive
   in between are counted in the next nudge and do not trigger their own.
3. Nothing is typed while the agent is working, shows a dialog or has a draft. The nudge is retried when the agent is
   seen idle, or after 10 s, without advancing the backoff. An `away` agent is nudged when it returns.
4. The next due time is stored before the nudge is typed, so a crash can lose a nudge but never duplicate one. A nudge
   that fell due while the daemon was down is typed at start-up.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence

import msgspec

from fleettrio.core.coordinator import LeadDirectory
from fleettrio.core.fleet.roster import Roster
from fleettrio.core.inbound.gate import Gate, Hold
from fleettrio.core.model.actions import (
    Action,
    DropEntity,
    DropJob,
    Nudge,
    RecordEntity,
    RecordInbox,
    RecordJob,
    StoreAction,
    StoreMessage,
)
from fleettrio.core.model.events import Event
from fleettrio.core.model.handlers import Handlers, TimerHandlers
from fleettrio.core.model.rows import CALL, AgentStatus, Entity, InboxRow, InboxState, ScheduledJob
from fleettrio.core.model.timers import Timers, at_wall
from fleettrio.core.state.ledger import Ledger
from fleettrio.ids import Gid, MsgId, Now, Seconds, WallMs

NUDGE = "nudge"
"""Value of `ScheduledJob.what` for nudges. The job id is the agent's gid."""
FIRST_DELAY_MS = 1_000
"""Delay before the first nudge, so that a burst of messages produces only one."""
BACKOFF_MS = (30_000, 60_000, 120_000, 240_000, 480_000)
RETRY_S = 10.0


class Nudged(Event, frozen=True):
    """An attempt to type a nudge has finished. `outcome` is a `transports.base.DeliveryOutcome`."""

    gid: Gid
    outcome: str


class _Cycle(msgspec.Struct):
    job: ScheduledJob
    step: int
    """Number of nudges typed so far."""
    in_flight: ScheduledJob | None = None
    """The job whose nudge is being typed, until the transport reports the outcome."""

    @property
    def is_exhausted(self) -> bool:
        return self.step > len(BACKOFF_MS)


class Nudges:
    """Schedules nudges with backoff for each pull client that runs in a terminal pane."""

    def __init__(
        self,
        roster: Roster,
        ledger: Ledger,
        gate: Gate,
        leads: LeadDirectory,
        timers: Timers,
        restored: Iterable[ScheduledJob],
    ) -> None:
        self._roster = roster
        self._ledger = ledger
        self._gate = gate
        self._leads = leads
        self._timers = timers
        self._cycles = {Gid(job.id): _Cycle(job, _step_of(job)) for job in restored}
        self.handlers: Handlers = {Nudged: self._nudged}
        self.timer_handlers: TimerHandlers = {NUDGE: lambda name, now: self._on_timer(Gid(name[0]), now)}

    def start(self, now: Now) -> list[Action]:
        """Resume the stored schedules, and start one for each other client that has queued messages."""
        for gid in list(self._cycles):
            self._arm(gid, now)
        orphaned = [gid for gid in self._cycles if gid not in self._roster.entities]
        return [action for gid in [*orphaned, *self._roster.entities] for action in self._review(gid, now)]

    def observe(self, records: Sequence[StoreAction], now: Now) -> list[Action]:
        """Start, reset or end the schedule of each client affected by a batch of store actions."""
        touched: dict[Gid, bool] = {}
        offered = InboxState.OFFERED
        for action in records:
            if type(action) is StoreMessage or type(action) is RecordInbox:
                row = action.row
                touched[row.gid] = touched.get(row.gid, False) or row.state is offered
            elif type(action) is RecordEntity:
                touched.setdefault(action.entity.gid, False)
            elif type(action) is DropEntity:
                touched.setdefault(action.gid, False)
        return [found for gid, fetched in touched.items() for found in self._review(gid, now, fetched=fetched)]

    def undo_record(self, action: RecordJob, now: Now) -> None:
        """Retry a nudge that was not typed because its job could not be stored."""
        cycle = self._cycles.get(Gid(action.row.id))
        if cycle is not None and cycle.in_flight is not None:
            self._retry(Gid(action.row.id), cycle, now)

    def undo_drop(self, _action: DropJob, _now: Now) -> None:
        """Do nothing: `start` discards the job of an agent that needs no nudge."""

    def queued_counts(self, gid: Gid, now: Now) -> tuple[tuple[str, int], ...]:
        """Count the messages that `gid` could fetch now by sender, highest count first."""
        return tuple(Counter(map(self._leads.correspondent, self._deliverable(gid, now))).most_common())

    # --- scheduling

    def _deliverable(self, gid: Gid, now: Now) -> Iterator[InboxRow]:
        rows = (row for row in self._ledger.queue(gid) if row.when != CALL)
        return (row for row in rows if not isinstance(self._gate.check(row, now), Hold))

    def _review(self, gid: Gid, now: Now, *, fetched: bool = False) -> Iterator[Action]:
        entity = self._roster.entities.get(gid)
        cycle = self._cycles.get(gid)
        if cycle is None and (entity is None or not _can_nudge(entity)):
            return
        if entity is None or not _can_nudge(entity) or not any(self._deliverable(gid, now)):
            yield from self._end(gid)
        elif cycle is None or (fetched and cycle.step):
            first_ms = BACKOFF_MS[0] if fetched else FIRST_DELAY_MS
            yield self._schedule(gid, WallMs(now.wall + first_ms), 0, now)
        elif (
            entity.status == AgentStatus.IDLE
            and cycle.job.at <= now.wall
            and cycle.in_flight is None
            and not cycle.is_exhausted
        ):
            self._timers.set((NUDGE, gid), now.mono)  # the agent has just become idle

    def _schedule(self, gid: Gid, at: WallMs, step: int, now: Now) -> Action:
        before = self._cycles.get(gid)
        job = ScheduledJob(id=MsgId(gid), what=NUDGE, at=at, sender=gid, made_at=now.wall, request=str(step).encode())
        self._cycles[gid] = _Cycle(job, step, before.in_flight if before else None)
        self._arm(gid, now)
        return RecordJob(job)

    def _arm(self, gid: Gid, now: Now) -> None:
        cycle = self._cycles[gid]
        if cycle.is_exhausted:
            self._timers.cancel((NUDGE, gid))
        else:
            self._timers.set((NUDGE, gid), at_wall(cycle.job.at, now))

    def _end(self, gid: Gid) -> list[Action]:
        self._timers.cancel((NUDGE, gid))
        cycle = self._cycles.pop(gid, None)
        return [DropJob(cycle.job)] if cycle else []

    def _on_timer(self, gid: Gid, now: Now) -> list[Action]:
        cycle, entity = self._cycles.get(gid), self._roster.entities.get(gid)
        if cycle is None or entity is None or cycle.in_flight is not None or entity.status != AgentStatus.IDLE:
            return []  # `_review` restarts the timer when the agent becomes idle
        if now.wall < cycle.job.at:  # the wall clock was set back
            self._arm(gid, now)
            return []
        counts = self.queued_counts(gid, now)
        if not counts:
            return self._end(gid)
        in_flight, step = cycle.job, cycle.step + 1
        delay_ms = BACKOFF_MS[min(step, len(BACKOFF_MS)) - 1]
        recorded = self._schedule(gid, WallMs(now.wall + delay_ms), step, now)
        self._cycles[gid].in_flight = in_flight
        return [recorded, Nudge(gid, counts)]

    def _nudged(self, event: Nudged, now: Now) -> list[Action]:
        cycle = self._cycles.get(event.gid)
        if cycle is None or cycle.in_flight is None:
            return []
        if event.outcome != "nothing-written":
            cycle.in_flight = None
            self._arm(event.gid, now)
            return []
        self._retry(event.gid, cycle, now)
        return [RecordJob(self._cycles[event.gid].job)]

    def _retry(self, gid: Gid, cycle: _Cycle, now: Now) -> None:
        """Reschedule a nudge of which nothing was written, without advancing the backoff."""
        assert cycle.in_flight is not None
        self._cycles[gid] = _Cycle(cycle.in_flight, _step_of(cycle.in_flight))
        self._timers.set((NUDGE, gid), Seconds(now.mono + RETRY_S))


def _can_nudge(entity: Entity) -> bool:
    """Return whether the entity is a pull client with a pane to type into."""
    return (
        entity.takes == "pull" and bool(entity.target) and entity.status not in (AgentStatus.STOPPING, AgentStatus.GONE)
    )


def _step_of(job: ScheduledJob) -> int:
    return int(job.request) if job.request.isdigit() else 0
