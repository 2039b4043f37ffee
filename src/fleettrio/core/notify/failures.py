"""Remember failed sends until they are reported at the top of the sender's next pull, hook output or session.

    failed, expired ──a call of the sender was waiting for the outcome──► reported
          └── unreported ──the sender's next pull, hook or session start──► reported

Rules:
1. A failure returned by any call counts as reported, even if the call began after the failure. So does one for which a
   model gets a notice (`core.notify.outcomes`), or whose notice the operator has fetched.
2. Only the newest 32 failures per sender are kept. Older ones still appear in `inbox --sent --all`.
3. Each failure is reported once, even across restarts: the store holds the time of the newest one reported.
4. *Endings*, the delivered requests that get no answer, are kept apart under the same rules. Only `fleet_poll` takes
   them. An interrupt is not among them: the sender has caused it, or gets a message.
"""

from collections.abc import Iterable, Sequence

from fleettrio.core.model.actions import Action, RecordInbox, RecordSent, RecordSetting, StoreAction, StoreMessage
from fleettrio.core.model.endings import INTERRUPTED, end_reason
from fleettrio.core.model.events import Event
from fleettrio.core.model.handlers import Handlers
from fleettrio.core.model.notices import request_of
from fleettrio.core.model.outcome import UNDELIVERED_STATES, has_failed
from fleettrio.core.model.rows import Answer, InboxState, Key, SentRow
from fleettrio.core.notify.operator import is_new_failure, reported_keys
from fleettrio.core.state.outbox import Outbox
from fleettrio.ids import Gid, Now, WallMs

REPORTED_PREFIX = "failures-told."
"""Prefix of the store setting that holds the time of a sender's newest reported failure. The gid follows it."""
ENDINGS_PREFIX = "endings-told."
MAX_PER_SENDER = 32

_ENDED = Answer.ENDED
_Queue = tuple[Gid, bool]
"""A sender, and whether these are its endings."""


class FailuresReported(Event, frozen=True):
    """An agent has been shown its unreported failures."""

    gid: Gid
    endings: bool = False


class FailuresReturned(Event, frozen=True):
    """A call has returned these rows to their sender, although the core's result did not contain them."""

    rows: Sequence[SentRow]


class Failures:
    """Tracks the failed and expired sends that have not been reported to their senders."""

    def __init__(self, gateway: Gid, outbox: Outbox, restored: Iterable[SentRow]) -> None:
        self._gateway = gateway
        self._outbox = outbox
        self._rows: dict[_Queue, dict[Key, SentRow]] = {}
        self._reported_until: dict[_Queue, WallMs] = {}
        """Time of the newest reported failure, for senders that still have unreported ones."""
        for row in sorted(restored, key=lambda row: row.at):
            if has_failed(row) or _is_ending(row):
                self._track(row)
        self.handlers: Handlers = {FailuresReported: self._on_reported, FailuresReturned: self._on_returned}

    def unreported(self, sender: Gid, *, endings: bool = False) -> list[SentRow]:
        """Return a sender's unreported failures, or else its endings, oldest first."""
        tracked = self._rows.get((sender, endings), {})
        if endings:
            return [*filter(_is_ending, map(self._outbox.latest, tracked.values()))]
        rows = [self._outbox.get(key) or row for key, row in tracked.items()]
        return [row for row in rows if has_failed(row)]

    def unreported_among(self, rows: Iterable[SentRow]) -> list[SentRow]:
        """Return the rows that show an unreported failure or ending."""
        if not self._rows:
            return []
        over = (row for row in rows if has_failed(row) or _is_ending(row))
        return [row for row in over if row.key in self._rows.get(_queue_of(row), ())]

    def observe(self, records: Sequence[StoreAction], effects: Sequence[Action]) -> list[Action]:
        """Track the failures in a batch of actions, and mark those that the batch returns to a call as reported."""
        failed = [
            action.row
            for action in records
            if type(action) is RecordSent
            and (action.row.state in UNDELIVERED_STATES or action.row.answer is _ENDED)
            and (is_new_failure(action) or _is_new_ending(action))
        ]
        if not failed and not self._rows:
            return []
        reported = reported_keys(effects).union(filter(None, map(self._told_by_notice, records)))
        for row in failed:
            if row.key not in reported:
                self._track(row)
        tracked = [row for rows in self._rows.values() for key, row in rows.items() if key in reported]
        return self._mark_reported([*(row for row in failed if row.key in reported), *tracked]) if reported else []

    def _told_by_notice(self, action: StoreAction) -> Key | None:
        if type(action) is StoreMessage and action.row.re:
            return request_of(action.row, self._gateway)
        if type(action) is RecordInbox and action.row.state is InboxState.OFFERED:
            return request_of(action.row, self._gateway)
        return None

    def _mark_reported(self, rows: Sequence[SentRow]) -> list[Action]:
        """Mark failures as reported. Store a sender's high-water mark once it has no unreported failures left."""
        for row in rows:
            self._rows.get(queue := _queue_of(row), {}).pop(row.key, None)
            self._reported_until[queue] = max(row.at, self._reported_until.get(queue, row.at))
        caught_up = [queue for queue in dict.fromkeys(map(_queue_of, rows)) if not self._rows.get(queue)]
        for queue in caught_up:
            self._rows.pop(queue, None)
        return [_high_water_mark(queue, self._reported_until.pop(queue)) for queue in caught_up]

    def _track(self, row: SentRow) -> None:
        rows = self._rows.setdefault(_queue_of(row), {})
        rows[row.key] = row
        if len(rows) > MAX_PER_SENDER:
            del rows[next(iter(rows))]

    def _on_reported(self, event: FailuresReported, _: Now) -> list[Action]:
        return self._mark_reported([*self._rows.get((event.gid, event.endings), {}).values()])

    def _on_returned(self, event: FailuresReturned, _: Now) -> list[Action]:
        return self._mark_reported(event.rows)


def _is_ending(row: SentRow) -> bool:
    if row.answer is not _ENDED or row.answered_by or row.state in UNDELIVERED_STATES:
        return False
    return row.wants_reply and end_reason(row.reason, row.detail) != INTERRUPTED


def _is_new_ending(action: RecordSent) -> bool:
    return _is_ending(action.row) and not (action.before and _is_ending(action.before))


def _queue_of(row: SentRow) -> _Queue:
    return row.sender, not has_failed(row)


def _high_water_mark(queue: _Queue, until: WallMs) -> RecordSetting:
    """Return the action that records a sender's failures up to `until` as reported."""
    sender, endings = queue
    return RecordSetting(f"{ENDINGS_PREFIX if endings else REPORTED_PREFIX}{sender}", str(until))
