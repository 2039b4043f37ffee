"""Take the results of *workers*: pull clients that hold several tasks at once, and report on them in batches.

Invariants:
1. A reply is stored in the transaction that acknowledges its task. From then on this host sends it until the broker has
   confirmed it, so the worker need not wait for that.
2. Every result ends its task. One that cannot be sent as a reply fails the task with the cause.
3. `Entity.room` is the sum over the entity's connected workers, so it is 0 after a restart until they reconnect.
4. `Entity.serving` is sampled every `SERVING_S`, so that short tasks do not each cause two announcements. It makes the
   agent appear as `working`, but only its room limits the tasks that it gets.
"""

from __future__ import annotations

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
from fleettrio.core.model.timers import Timers
from fleettrio.errors import USAGE
from fleettrio.ids import Gid, Now, Seconds, short_id
from fleettrio.limits import MAX_ROOM

__all__ = ("Workers",)


class Workers:
    """Handles `WorkReported`. Its result is a tuple of warnings."""

    def __init__(
        self,
        roster: Roster,
        presence: HeartbeatSender,
        inbox: Inbox,
        timers: Timers,
        *,
        reply: Callable[[ReplyRequested, Now], list[Action]],
        fail: Callable[[FailureReported, Now], list[Action]],
    ) -> None:
        self._roster = roster
        self._presence = presence
        self._inbox = inbox
        self._timers = timers
        self._sessions = inbox.pull_delivery.workers
        self._reply = reply
        self._fail = fail
        self.handlers: Handlers = {WorkReported: self._on_reported}
        self.timer_handlers: TimerHandlers = {SERVING_TIMER: self._on_sample_due}

    def start(self, now: Now) -> None:
        for gid in [entity.gid for entity in self._roster.entities.values() if entity.room or entity.serving]:
            self._announce(gid, now)

    def call_ended(self, event: CallEnded, now: Now) -> list[Action]:
        if event.gone and (worker := self._sessions.pop(event.session, None)):
            self._announce(worker[0], now)
        return []

    def _on_reported(self, event: WorkReported, now: Now) -> list[Action]:
        entity = self._roster.entities.get(event.gid)
        if entity is None or entity.takes != "pull":
            hint = "use the token of an agent that was attached with `--takes pull`"
            return [Fail(event.call, USAGE, "usage", "only an agent that fetches its messages can be a worker", hint)]
        before, self._sessions[event.session] = self._sessions.get(event.session), (event.gid, event.room)
        if before != (event.gid, event.room) or bool(event.room) > bool(entity.room):  # an attach resets the entity
            for gid in dict.fromkeys((before[0] if before else event.gid, event.gid)):
                self._announce(gid, now)
        warnings: list[str] = []
        actions = [action for result in event.results for action in self._finish(result, warnings, now)]
        if event.returned:
            actions += self._inbox.pull_delivery.take_back(event.session, event.gid, event.returned, now)
            actions += self._inbox.intake.release([event.gid], now)
        return [*actions, Resolve(event.call, tuple(warnings))]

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
        room = min(MAX_ROOM, sum(room for owner, room in self._sessions.values() if owner == gid))
        if serving := any(self._inbox.pull_delivery.held_by_workers(gid)):
            self._timers.set_if_unset((SERVING_TIMER, gid), Seconds(now.mono + SERVING_S))
        if (entity := self._roster.entities.get(gid)) and (entity.room, entity.serving) != (room, serving):
            since = entity.since if entity.serving == serving else now.wall
            self._roster.put(msgspec.structs.replace(entity, room=room, serving=serving, since=since))
            self._presence.changed(gid, now)
