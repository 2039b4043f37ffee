"""Keep the time of each local agent's last activity, and report the agents whose tasks show none.

Rules:
1. *Activity* is the start of a task, a model's output, or a tool's start or end. The daemon samples it at intervals
   (`daemon.agents.activity_watch`), so that no message or hook costs a write.
2. A short turn that only responds to this gateway's reminder is not activity.
3. An agent with a task is *inactive* after `INACTIVE_MS` without any. The time starts again after a wait that has a
   known cause: an obstacle, a pause, or the reply of another agent.
4. Its host announces that. The operator is told once, there and on each host that waits for the agent. No task ends.
"""

import contextlib
from collections.abc import Callable, Iterable

import msgspec

from fleettrio.core.control.pause import Pauses
from fleettrio.core.fleet.presence import HeartbeatSender
from fleettrio.core.fleet.roster import Roster
from fleettrio.core.inbound.inbox import Inbox
from fleettrio.core.model.actions import Action, RecordSetting, StoreMessage
from fleettrio.core.model.delegates import Delegations
from fleettrio.core.model.events import Event
from fleettrio.core.model.handlers import Handlers
from fleettrio.core.model.notices import WAKE_UP
from fleettrio.core.model.obstacle import obstacle_of
from fleettrio.core.model.rows import InboxRow
from fleettrio.core.model.settings import Settings
from fleettrio.core.state.outbox import Outbox
from fleettrio.core.tasks.open_tasks import OpenTasks, Task
from fleettrio.core.tasks.states import TaskState
from fleettrio.ids import Gid, Now, WallMs

SETTING = "activity"
INACTIVE_MS = 30 * 60_000
REMINDER_TURN_MS = 120_000
"""A model that is still active this long after a reminder has gone back to work."""


class ActivitySampled(Event, frozen=True):
    """A local agent's latest sign of activity is from `at`, at the latest."""

    gid: Gid
    at: WallMs
    mark: int
    """Identifies that sign, so that it counts once."""


class ActivityCheckDue(Event, frozen=True):
    """Every agent that has a task has just been sampled."""


class _Record(msgspec.Struct, omit_defaults=True):
    active_at: int = 0
    mark: int = 0
    reminded_at: int = 0
    waited_at: int = 0
    """When it was last seen to wait for a known cause."""
    told: int = 0
    """The start of the inactivity that was last notified. An agent of another host has only this field."""


class Activity:
    """Maintains the local part of `Roster.inactive`."""

    def __init__(
        self,
        settings: Settings,
        roster: Roster,
        presence: HeartbeatSender,
        inbox: Inbox,
        outbox: Outbox,
        tasks: OpenTasks,
        pauses: Pauses,
        delegations: Delegations,
        *,
        notify: Callable[[Gid, Now], Iterable[Action]],
    ) -> None:
        self._roster = roster
        self._presence = presence
        self._inbox = inbox
        self._outbox = outbox
        self._tasks = tasks
        self._pauses = pauses
        self._delegations = delegations
        self._notify = notify
        self._stored = settings.activity or "{}"
        self._records: dict[Gid, _Record] = {}
        with contextlib.suppress(msgspec.DecodeError):
            self._records = msgspec.json.decode(self._stored, type=dict[Gid, _Record])
        roster.inactive.restore(settings.inactive_agents)
        self.handlers: Handlers = {ActivitySampled: self._on_sampled, ActivityCheckDue: self._check}

    def oldest_task(self, gid: Gid) -> InboxRow | None:
        """Return the task that a local agent, or one of its workers, has had for longest."""
        rows = [*map(self._tasks.row, self._awaited_tasks(gid)), *self._inbox.pull_delivery.held_by_workers(gid)]
        return min(rows, key=lambda row: row.at, default=None)

    def active_at(self, gid: Gid) -> int:
        """Return the time of a local agent's last activity, or 0 if none is known."""
        task = self.oldest_task(gid)
        return max(self._records.get(gid, _Record()).active_at, task.at if task else 0)

    def inactive(self, now: Now) -> dict[Gid, WallMs]:
        """Return the inactive agents that concern this host, and since when they are."""
        return {gid: since for gid, since in self._roster.inactive.since.items() if self._concerns_us(gid, now)}

    def note_reminders(self, actions: Iterable[Action], now: Now) -> None:
        """Follow the actions of the timers, among which are all reminders."""
        for action in actions:
            if type(action) is StoreMessage and action.row.subject == WAKE_UP:
                self._records.setdefault(action.row.gid, _Record()).reminded_at = now.wall

    def _concerns_us(self, gid: Gid, now: Now) -> bool:
        agent = self._roster.remote_entities.get(gid)
        if agent is None:
            return bool(self._inactive_since(gid, now)) and not self._delegations.over(gid)
        if self._roster.is_offline(agent.host, now.wall):
            return False
        has_open_task = any(row.gid == gid and row.wants_reply for row in self._outbox.open_rows())
        return has_open_task or self._outbox.requests.is_owed_by(agent.host, gid)

    def _awaited_tasks(self, gid: Gid) -> list[Task]:
        return [task for task in self._tasks.of(gid) if task.state is not TaskState.OVERDUE]

    def _inactive_since(self, gid: Gid, now: Now) -> int:
        if self.oldest_task(gid) is None:
            return 0
        since = max(self.active_at(gid), self._records.get(gid, _Record()).waited_at)
        return since if now.wall - since >= INACTIVE_MS else 0

    def _waits_for_known_cause(self, gid: Gid) -> bool:
        if obstacle_of(self._roster.entities[gid]):
            return True
        tasks = self._awaited_tasks(gid)
        is_paused = self._pauses.for_agent(gid) is not None
        return bool(tasks) and all(task.is_between_turns and (is_paused or task.pending.awaited) for task in tasks)

    def _on_sampled(self, event: ActivitySampled, now: Now) -> list[Action]:
        record = self._records.setdefault(event.gid, _Record())
        if event.mark != record.mark and not self._responds_to_reminder(event):
            record.active_at = min(max(record.active_at, event.at), now.wall)
        record.mark = event.mark
        return []

    def _responds_to_reminder(self, event: ActivitySampled) -> bool:
        if not 0 <= event.at - self._records[event.gid].reminded_at < REMINDER_TURN_MS:
            return False
        return any(task.pending.reminders for task in self._tasks.of(event.gid))  # the end of any work resets them

    def _check(self, _: ActivityCheckDue, now: Now) -> list[Action]:
        actions = [action for gid in [*self._roster.entities] for action in self._check_agent(gid, now)]
        for gid in [gid for gid in self._roster.inactive.since if not self._roster.knows(gid)]:
            actions += self._roster.inactive.put(gid, 0)
        for gid, since in self.inactive(now).items():
            record = self._records.setdefault(gid, _Record())
            if record.told != since:
                record.told = since
                actions += self._notify(gid, now)
        return [*actions, *self._save()]

    def _check_agent(self, gid: Gid, now: Now) -> list[Action]:
        if self.oldest_task(gid) and self._waits_for_known_cause(gid):
            self._records.setdefault(gid, _Record()).waited_at = now.wall
        if actions := self._roster.inactive.put(gid, self._inactive_since(gid, now)):
            self._roster.put(self._roster.entities[gid])  # peers ignore an entry without a new revision
            self._presence.changed(gid, now)
        return actions

    def _save(self) -> list[Action]:
        self._records = {gid: record for gid, record in self._records.items() if self._roster.knows(gid)}
        before = self._stored
        self._stored = msgspec.json.encode(self._records).decode()
        return [] if self._stored == before else [RecordSetting(SETTING, self._stored)]
