"""Continue the tasks whose turn ended with pending work.

Rules:
1. The result of a request starts the task's next turn by itself. When background work ends, the client may start one.
   If nothing is pending and no turn has begun after `RESUME_S`, a notice from this gateway wakes the model.
2. A background command may be a server. If nothing else is pending, the model is told once that the task stays open.
3. If nothing happens for `REMIND_S`, the model is reminded, at doubling intervals. After `MAX_REMINDERS` with only
   commands pending, the task ends as `still-running`. Time alone never answers a task.
4. A notice is an ordinary message, so a pause holds it. It is withdrawn if the task continues or ends without it.
5. An agent with pending work announces it in `Entity.waits`, so that pools pass it over.
6. A task that an outage has stalled gets a notice as soon as its agent is available (`core.tasks.availability`). If
   that does not start its turn, it is repeated at doubling intervals.
"""

from collections.abc import Callable, Sequence

import msgspec

from fleettrio._util.answers import MAX_BODY_BYTES, fit_answer
from fleettrio.core.fleet.presence import HeartbeatSender
from fleettrio.core.fleet.roster import Roster
from fleettrio.core.model.actions import Action
from fleettrio.core.model.depth import HopContext
from fleettrio.core.model.endings import HOST_REVOKED, STILL_RUNNING
from fleettrio.core.model.handlers import TimerHandlers
from fleettrio.core.model.notices import queued_notice
from fleettrio.core.model.rows import InboxRow, Waits
from fleettrio.core.model.timers import Timers
from fleettrio.core.model.work_kinds import COMMAND
from fleettrio.core.state.ledger import Ledger
from fleettrio.core.tasks.open_tasks import WAKE_TIMER, OpenTasks, Task
from fleettrio.core.tasks.pending import Pending
from fleettrio.core.tasks.requests import Requests, request_for
from fleettrio.core.tasks.states import TaskState, Trigger
from fleettrio.ids import Gid, MsgId, Now, Seconds, short_id
from fleettrio.states import outage_text

RESUME_S = 3.0
REMIND_S = 600.0
MAX_REMINDERS = 3
_MAX_DOUBLINGS = 16


class WaitingTasks:
    """Decides when a waiting task gets its next turn. `notify` queues a message from this gateway."""

    def __init__(
        self,
        roster: Roster,
        presence: HeartbeatSender,
        ledger: Ledger,
        timers: Timers,
        tasks: OpenTasks,
        requests: Requests,
        *,
        notify: Callable[[Gid, str, str, HopContext, Now], list[Action]],
    ) -> None:
        self._roster = roster
        self._presence = presence
        self._ledger = ledger
        self._timers = timers
        self._tasks = tasks
        self._requests = requests
        self._notify = notify
        self.timer_handlers: TimerHandlers = {
            WAKE_TIMER: lambda name, now: self._on_due(Gid(name[0]), MsgId(name[1]), now)
        }

    def start(self, now: Now) -> list[Action]:
        """Set the timers and announcements, after a restart or a store failure. Either may have undone a message."""
        self._tasks.changed.update(dict.fromkeys(self._roster.entities))
        actions: list[Action] = []
        for task in self._tasks:
            pending, gid = task.pending, task.row.gid
            pending.notice = pending.notice if (pending.notice, gid) in self._ledger.rows else None
            for request in pending.requests.values():
                request.result = request.result if (request.result, gid) in self._ledger.rows else None
            actions += self.review(task, now)
        return actions

    def continued_by(self, row: InboxRow) -> list[Task]:
        """Return the tasks that a queued message is for: as the result of a request, or as a notice."""
        return [
            task
            for task in self._tasks.of(row.gid)
            if row.msg_id in (task.pending.notice, task.pending.carrier)
            or task.pending.is_continued_by(request_for(task, row))
        ]

    def suspend(self, task: Task, output: bytes | None, now: Now) -> list[Action]:
        """Keep a task open after a turn. `output` is that turn's final message, if the sender may read it."""
        text = output.decode("utf-8", "replace").strip() if output else ""
        if text and not f"\n\n{task.progress}".endswith(f"\n\n{text}"):
            joined = f"{task.progress}\n\n{text}" if task.progress else text
            task.progress = fit_answer(joined.encode(), MAX_BODY_BYTES).decode()
        self._tasks.advance(task, Trigger.SUSPEND)
        task.pending.went_idle = False
        task.turn = ""
        task.pending.carrier = task.late_carrier
        task.pending.withheld = ""
        if task.pending.has_only_commands and task.pending.reminders >= MAX_REMINDERS:
            return self._tasks.end(task, Trigger.GIVE_UP, STILL_RUNNING, now)
        return self.review(task, now)

    def review(self, task: Task, now: Now) -> list[Action]:
        """Store a change in a task's pending work, and set the time of its next notice."""
        if not task.is_between_turns:
            return self._tasks.save(task, now)
        pending = task.pending
        timer = (WAKE_TIMER, task.row.gid, task.row.msg_id)
        delay_s: float | None
        if self._roster.is_cut_off(task.row.from_host):
            delay_s = 0.0
        elif pending.outage:
            entity = self._roster.entities.get(task.row.gid)
            backoff_s = min(RESUME_S * (2 ** min(pending.prompts, _MAX_DOUBLINGS) - 1), REMIND_S)
            delay_s = None if pending.notice or entity is None or entity.unavailable else backoff_s
        elif task.state is TaskState.OVERDUE and (pending.has_work or not pending.finished):
            delay_s = None
        elif pending.notice or any(request.result for request in pending.awaited):
            delay_s = None  # the change of that message's row leads here again
        elif not pending.has_work:
            delay_s = RESUME_S
        elif pending.has_only_commands and not pending.is_explained:
            delay_s = 0.0
        else:
            delay_s = REMIND_S * 2 ** min(pending.reminders, _MAX_DOUBLINGS)
        if delay_s is None:
            self._timers.cancel(timer)
        else:
            self._timers.set(timer, Seconds(now.mono + delay_s))
        is_outdated = pending.notice and not pending.has_work and Pending.decode(self._tasks.row(task).pending).has_work
        withdrawn = self._tasks.withdraw_notice(task, now) if is_outdated else []  # it would tell the model to wait
        return [*withdrawn, *self._tasks.save(task, now, turn="")]

    def drop_new_doubts(self, gid: Gid, now: Now) -> list[Action]:
        """Stop waiting for the work and requests of a turn that has proved to be another task's."""
        tasks = [t for t in self._tasks.of(gid) if t.new_doubts and t.is_between_turns and not t.pending.carrier]
        for task in tasks:
            for name in task.new_doubts:
                task.pending.work.pop(name, None)
                task.pending.requests.pop(name, None)
        return [action for task in tasks for action in self.review(task, now)]

    def settle(self, actions: Sequence[Action], now: Now) -> list[Action]:
        """Finish a batch: apply its messages to the tasks' requests, and announce the agents that wait."""
        changed = {task.row.key: task for task in self._requests.observe(actions)}
        saved = [action for task in changed.values() for action in self.review(task, now)]
        self.announce(now)
        return [*saved, *self.settle(saved, now)] if saved else []  # a review can withdraw a notice

    def announce(self, now: Now) -> None:
        """Bring `Entity.waits` up to date."""
        while self._tasks.changed:
            self._announce(self._tasks.changed.popitem()[0], now)

    def _announce(self, gid: Gid, now: Now) -> None:
        tasks = [task for task in self._tasks.of(gid) if task.state is not TaskState.OVERDUE]
        is_due = any(task.pending.outage or (task.is_between_turns and not task.pending.awaited) for task in tasks)
        if is_due or any(task.pending.work for task in tasks):
            waits = Waits.WORK
        else:
            waits = Waits.REQUESTS if any(task.pending.awaited for task in tasks) else Waits.NOTHING
        if (entity := self._roster.entities.get(gid)) and entity.waits is not waits:
            self._roster.put(msgspec.structs.replace(entity, waits=waits))
            self._presence.changed(gid, now)

    def _advice(self, pending: Pending) -> str:
        agents = {one.to: agent for one in pending.awaited if one.gid and (agent := self._roster.find(one.gid))}
        if blocked := ", ".join(to for to, one in agents.items() if one.status == "blocked" and not one.unavailable):
            return f"{blocked} is blocked: answer its question if it asked you one, or else say so and end your turn"
        outages = (outage_text(to, one.unavailable.reason) for to, one in agents.items() if one.unavailable)
        if unavailable := ", ".join(outages):
            return f"{unavailable}: if you can do without that, reply to the task now; otherwise end your turn"
        example = ", as with a server that keeps running" if COMMAND in pending.work.values() else ""
        return f"if that is not needed for the answer{example}, reply to the task now; otherwise end your turn"

    def _on_due(self, gid: Gid, msg_id: MsgId, now: Now) -> list[Action]:
        task = self._tasks.get(gid, msg_id)
        assert task is not None
        row, pending = task.row, task.pending
        if self._roster.is_cut_off(row.from_host):  # not even a reply could end it
            return self._tasks.end(task, Trigger.ABORT, HOST_REVOKED, now)
        subject = f"task {short_id(msg_id)} from {self._roster.address(row.sender, row.from_host)}"
        if pending.outage:
            text = f"an error ({pending.outage}) stopped your work on {subject}; continue it from where you were"
            pending.prompts += 1
        elif not pending.has_work:
            text = f"nothing is pending for {subject} any more; finish it now: your last message is the answer"
        else:
            text = f"{subject} stays open while it waits for {pending.summary()}; {self._advice(pending)}"
            pending.reminders += pending.is_explained or not pending.has_only_commands
            pending.is_explained |= pending.has_only_commands
        if missed := ", ".join(map(short_id, pending.missed)):
            text += f"; the result of {missed} may not have reached you, so do not assume that it succeeded"
        pending.missed_in_notice = len(pending.missed)
        queued = self._notify(gid, f"{WAKE_TIMER} {msg_id}", text, HopContext(max(1, row.depth), row.trace_id), now)
        pending.notice = notice.msg_id if (notice := queued_notice(queued)) else None
        return [*queued, *self._tasks.save(task, now)]
