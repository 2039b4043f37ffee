"""Suspend sending, receiving and delivery while the store is not writable, for example on a full or failed disk.

Invariants:
1. A change that could not be stored is rolled back, and the calls that requested it fail.
2. The broker session is ended, which stops consumption and requeues all in-flight deliveries in order.
3. The store is probed every 5 s, and the gateway resumes automatically once it is writable.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Protocol

from fleettrio.core.fleet.roster import Roster
from fleettrio.core.inbound.inbox import Inbox
from fleettrio.core.inbound.push import UNAVAILABLE_STATUSES
from fleettrio.core.model.actions import (
    Action,
    DropJob,
    EndSession,
    Fail,
    ProbeStore,
    RecordEntity,
    RecordInbox,
    RecordJob,
    RecordSent,
    StoreMessage,
    WatchEntity,
)
from fleettrio.core.model.calls import CallRegistry
from fleettrio.core.model.events import LoadFailed, StoreFailed, StoreRecovered
from fleettrio.core.model.handlers import Handlers, TimerHandlers
from fleettrio.core.model.rows import Key
from fleettrio.core.model.timers import Timers
from fleettrio.core.outbound.send import Sender
from fleettrio.core.state.loader import RowLoader
from fleettrio.core.state.outbox import Outbox
from fleettrio.core.tasks.requests import Requests
from fleettrio.core.tasks.tracker import TaskTracker
from fleettrio.errors import FAILED
from fleettrio.ids import Now, Seconds

PROBE_S = 5.0

Undo = Callable[[Any, Now], None]


class JobOwner(Protocol):
    """The component that keeps one kind of job in memory."""

    def undo_record(self, action: RecordJob, now: Now, /) -> None: ...
    def undo_drop(self, action: DropJob, now: Now, /) -> None: ...


class StoreFailureHandler:
    """Rolls back failed writes and resumes the gateway when the store recovers."""

    def __init__(
        self,
        inbox: Inbox,
        tasks: TaskTracker,
        requests: Requests,
        outbox: Outbox,
        outbound: Sender,
        loader: RowLoader,
        roster: Roster,
        timers: Timers,
        calls: CallRegistry,
        *,
        undo: Mapping[type, Undo],
        on_failed: Callable[[], None],
        on_recovered: Sequence[Callable[[Now], list[Action]]],
    ) -> None:
        self.error = ""
        """The reason why the store is not writable; empty if it is."""
        self._inbox = inbox
        self._tasks = tasks
        self._requests = requests
        self._outbox = outbox
        self._outbound = outbound
        self._loader = loader
        self._roster = roster
        self._timers = timers
        self._calls = calls
        self._undo: dict[type, Undo] = {
            StoreMessage: lambda action, now: inbox.undo(action.row, None, now),
            RecordInbox: self._undo_inbox,
            RecordSent: self._undo_sent,
            **undo,
        }
        """For each store action, the function that rolls back its in-memory effect."""
        self._on_failed = on_failed
        self._on_recovered = on_recovered
        self.handlers: Handlers = {
            StoreFailed: self._failed,
            StoreRecovered: self._recovered,
            LoadFailed: self._load_failed,
        }
        self.timer_handlers: TimerHandlers = {"probe": self._probe}

    def _undo_inbox(self, action: RecordInbox, now: Now) -> None:
        self._inbox.undo(action.row, action.before, now)
        self._tasks.undo(action)

    def _undo_sent(self, action: RecordSent, now: Now) -> None:
        self._outbox.undo(action.row, action.before, now)
        self._requests.undo_sent(action)

    def _suspend(self, reason: str, now: Now) -> list[Action]:
        is_first, self.error = not self.error, reason
        self._inbox.push_delivery.suspend("this host cannot write to its store")
        self._on_failed()
        self._timers.set_if_unset(("probe",), Seconds(now.mono + PROBE_S))
        return [EndSession(f"store: {reason}")] if is_first else []

    def publish_not_recorded(self, keys: Iterable[Key], reason: str, now: Now) -> list[Action]:
        """Fail the messages whose outbox rows the publisher could not store, and suspend the gateway."""
        return [*self._suspend(reason, now), *self._outbound.not_recorded(keys, reason)]

    def refuse(self, call: int) -> Fail:
        """Return the error for a request that needs a writable store."""
        text = f"this host cannot record messages: {self.error}"
        return Fail(call, FAILED, "store", text, "run `fleettrio doctor` for the remedy")

    def _failed(self, event: StoreFailed, now: Now) -> list[Action]:
        actions, calls = self._suspend(event.reason, now), [*event.calls]
        for action in event.undone:
            if undo := self._undo.get(type(action)):
                undo(action, now)
            if isinstance(action, RecordSent) and action.before is None:  # its calls may still await a publish
                calls += self._calls.end_sends_of(action.row.key)
        self._outbound.keys.clear()
        return [*map(self.refuse, calls), *actions]

    def _load_failed(self, event: LoadFailed, now: Now) -> list[Action]:
        self._loader.load_failed(event.load_id)
        return self._suspend(event.reason, now)

    def _recovered(self, _: StoreRecovered, now: Now) -> list[Action]:
        """Resume delivery, and store and watch every agent again in case one attached during the outage."""
        self.error = ""
        self._inbox.push_delivery.resume()
        agents: list[Action] = []
        for entity in self._roster.entities.values():
            may_return = entity.status == "away" and entity.wakes
            present = may_return or entity.status not in UNAVAILABLE_STATUSES
            agents += [RecordEntity(entity), WatchEntity(entity, present=present)]
        resumed = [action for recovered in self._on_recovered for action in recovered(now)]
        return [*agents, *resumed, *self._inbox.on_store_recovered(now), *self._tasks.on_store_recovered(now)]

    def _probe(self, _: tuple[str, ...], now: Now) -> list[Action]:
        if not self.error:
            return []
        self._timers.set(("probe",), Seconds(now.mono + PROBE_S))
        return [ProbeStore()]
