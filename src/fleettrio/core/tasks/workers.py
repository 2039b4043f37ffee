"""Take the results of *workers*: pull clients that hold several tasks at once, and report on them in batches.

Invariants:
1. A reply is stored in the transaction that acknowledges its task. From then on this host sends it until the broker has
   confirmed it, so the worker need not wait for that.
2. Every result ends its task. One that cannot be sent as a reply fails the task with the cause.
3. `Entity.room` is the sum over the entity's connected workers, so it is 0 after a restart until they reconnect.
   When a worker raises its room further than before, that is announced at once, because a batch may be waiting.
4. `Entity.serving` is sampled every `SERVING_S`, so that short tasks do not each cause two announcements. It makes the
   agent appear as `working`, but only its room limits the tasks that it gets.
5. Any agent can report a failure in place of a reply. That acknowledges the message, and no later turn answers it.
   Nothing is withdrawn, since the model knows that the task is over. Repeating the report changes nothing.
"""

from collections.abc import Callable

import msgspec

from fleettrio.core.fleet.presence import HeartbeatSender
from fleettrio.core.fleet.roster import Roster
from fleettrio.core.inbound.inbox import Inbox
from fleettrio.core.inbound.pull import SERVING_S, SERVING_TIMER
from fleettrio.core.model.actions import Action, Fail, Resolve
from fleettrio.core.model.calls import NO_CALL
from fleettrio.core.model.handlers import Handlers, TimerHandlers
from fleettrio.core.model.requests import CallEnded, FailureReported, ReplyRequested, WorkReported, WorkResult
from fleettrio.core.model.rows import DELIVERED_STATES, Answer, InboxRow, InboxState
from fleettrio.core.model.timers import Timers
from fleettrio.core.state.receipt_queue import MAX_SINGLE_DETAIL
from fleettrio.core.tasks.open_tasks import OpenTasks
from fleettrio.errors import FAILED, USAGE
from fleettrio.ids import Gid, Now, Seconds, short_id
from fleettrio.limits import MAX_ROOM
from fleettrio.wire.envelope import Kind

_RECEIVED = DELIVERED_STATES | {InboxState.INJECTING, InboxState.UNCONFIRMED, InboxState.OFFERED}
_CUT = " […] "


class Workers:
    """Handles `WorkReported` and `FailureReported`. The result of each is a tuple of warnings."""

    def __init__(
        self,
        roster: Roster,
        presence: HeartbeatSender,
        inbox: Inbox,
        timers: Timers,
        tasks: OpenTasks,
        *,
        reply: Callable[[ReplyRequested, Now], list[Action]],
    ) -> None:
        self._roster = roster
        self._presence = presence
        self._inbox = inbox
        self._timers = timers
        self._largest_room_by_session: dict[str, int] = {}
        self._reply = reply
        self._tasks = tasks
        self.handlers: Handlers = {WorkReported: self._on_reported, FailureReported: self._fail}
        self.timer_handlers: TimerHandlers = {SERVING_TIMER: self._on_sample_due}

    def start(self, now: Now) -> None:
        for gid in [entity.gid for entity in self._roster.entities.values() if entity.room or entity.serving]:
            self._announce(gid, now)

    def call_ended(self, event: CallEnded, now: Now) -> list[Action]:
        if event.gone and (gid := self._inbox.pull_delivery.drop_worker(event.session)):
            del self._largest_room_by_session[event.session]
            self._announce(gid, now)
        return []

    def _on_reported(self, event: WorkReported, now: Now) -> list[Action]:
        entity = self._roster.entities.get(event.gid)
        if entity is None or entity.takes != "pull":
            hint = "use the token of an agent that was attached with `--takes pull`"
            return [Fail(event.call, USAGE, "usage", "only an agent that fetches its messages can be a worker", hint)]
        before = self._inbox.pull_delivery.workers.get(event.session)
        actions: list[Action] = []
        if before != (event.gid, event.room) or bool(event.room) > bool(entity.room):  # an attach resets the entity
            actions += self._set_room(event, now)
            if before and before[0] != event.gid:
                self._announce(before[0], now)
        warnings: list[str] = []
        actions += [action for result in event.results for action in self._finish(result, warnings, now)]
        if event.returned:
            actions += self._inbox.pull_delivery.take_back(event.session, event.gid, event.returned, now)
            actions += self._inbox.intake.release([event.gid], now)
        return [*actions, Resolve(event.call, tuple(warnings))]

    def _set_room(self, event: WorkReported, now: Now) -> list[Action]:
        self._inbox.pull_delivery.put_worker(event.session, event.gid, event.room)
        if event.room > self._largest_room_by_session.setdefault(event.session, event.room):
            self._largest_room_by_session[event.session] = event.room
            return self._presence.announce(event.gid, now) if self._sample(event.gid, now) else []
        self._announce(event.gid, now)
        return []

    def _finish(self, result: WorkResult, warnings: list[str], now: Now) -> list[Action]:
        task, failure = result.original, result.failure
        if not task.wants_reply:
            return self._inbox.confirm_by_reply(task, now)
        if not failure:
            request = ReplyRequested(
                NO_CALL, sender=task.gid, original=task, body=result.body, msg_id=result.msg_id, is_stored_first=True
            )
            actions = self._reply(request, now)
            if not isinstance(error := actions[0], Fail):
                return actions
            failure = f"its reply could not be sent: {error.message}"
            warnings.append(f"{short_id(task.msg_id)}: {failure}")
        actions = self._fail(FailureReported(NO_CALL, task, failure), now)
        return [action for action in actions if not (isinstance(action, Resolve | Fail) and action.call == NO_CALL)]

    def _on_sample_due(self, name: tuple[str, ...], now: Now) -> list[Action]:
        self._announce(Gid(name[0]), now)
        return []

    def _announce(self, gid: Gid, now: Now) -> None:
        if self._sample(gid, now):
            self._presence.changed(gid, now)

    def _sample(self, gid: Gid, now: Now) -> bool:
        """Update an entity from its workers, and return whether it has changed."""
        room = min(MAX_ROOM, self._inbox.pull_delivery.room_of(gid))
        if serving := any(self._inbox.pull_delivery.held_by_workers(gid)):
            self._timers.set_if_unset((SERVING_TIMER, gid), Seconds(now.mono + SERVING_S))
        if (entity := self._roster.entities.get(gid)) and (entity.room, entity.serving) != (room, serving):
            since = entity.since if entity.serving == serving else now.wall
            self._roster.put(msgspec.structs.replace(entity, room=room, serving=serving, since=since))
            return True
        return False

    def _fail(self, event: FailureReported, now: Now) -> list[Action]:
        row = self._inbox.ledger.get(event.original.key) or event.original
        if error := _refusal(event.call, row):
            return [error]
        has_ended = row.answer is Answer.ENDED and row.state is not InboxState.UNCONFIRMED
        has_lapsed = row.answer is Answer.ENDED and not has_ended  # a confirmation would be an end without the reason
        actions = [] if has_lapsed else self._inbox.confirm_by_reply(row, now)
        if row.wants_reply:
            detail = None if has_ended else _fit(event.text)
            actions += self._tasks.failed_by_worker(self._inbox.ledger.get(row.key) or row, detail, now)
        return [*actions, Resolve(event.call, self._warnings(row))]

    def _warnings(self, row: InboxRow) -> tuple[str, ...]:
        if not row.wants_reply:
            return (f"{short_id(row.msg_id)} wants no reply, so its sender is not told of the failure",)
        return ()


def _refusal(call: int, row: InboxRow) -> Fail | None:
    short = short_id(row.msg_id)
    if row.kind == Kind.ASK:
        hint = "answer it, and say what went wrong"
        return Fail(call, USAGE, "usage", f"{short} is a question, and only a task can fail", hint)
    if row.answer in (Answer.REPLIED, Answer.AUTO):
        return Fail(call, FAILED, "already-answered", f"{short} has been answered", "send a correction as a reply")
    if row.state not in _RECEIVED and not (row.state is InboxState.WAITING and row.repeat):
        text = f"{short} has not been delivered, so it cannot fail"
        return Fail(call, FAILED, "not-taken", text, "fleettrio inbox --take", tool_hint="call fleet_poll first")
    return None


def _fit(text: str) -> str:
    """Keep both ends of a long text, since a traceback has its cause last."""
    part = (MAX_SINGLE_DETAIL - len(_CUT)) // 2
    return text if len(text) <= MAX_SINGLE_DETAIL else text[:part] + _CUT + text[-part:]
