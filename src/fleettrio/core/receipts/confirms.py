"""Track each publish until it has a result, and pass that result to the component that published it.

The result of a message updates its outbox row, and the result of a receipt updates the ledger rows that it reports.
Results that nothing waits for, such as those of heartbeats, are ignored.
"""

from collections.abc import Callable, Iterable
from itertools import zip_longest

from fleettrio.core.fleet.link import CONFIRM_LIMIT_S, BrokerLink, ForAbandon, ForCall, ForReceipt, ForSent, Purpose
from fleettrio.core.model.actions import Action, ChunkId, Resolve, with_body
from fleettrio.core.model.events import PublishNotWritten, PublishSettled, PublishWritten, SessionClosed
from fleettrio.core.model.handlers import CoreCallbacks
from fleettrio.core.model.rows import Key
from fleettrio.core.receipts.abandoned import AbandonNotifier
from fleettrio.core.receipts.interrupted import InterruptedSends
from fleettrio.core.state.ledger import Ledger
from fleettrio.core.state.outbox import NO_CONFIRM, SLOW_LINK, Outbox
from fleettrio.ids import Now

UNKNOWN = "outcome-unknown"
_FINAL_RESULTS = ("confirmed", "unroutable")
"""Results after which the broker has finished with the publish."""
_QUEUE_UNAVAILABLE = "queue-unavailable"
STORE = "store"
"""Reason code: the message was not published because its row could not be recorded."""


class ConfirmHandler:
    """Handles publisher confirms, returns, timeouts and session loss for one broker link."""

    def __init__(
        self,
        link: BrokerLink,
        outbox: Outbox,
        ledger: Ledger,
        abandon_notifier: AbandonNotifier,
        interrupted: InterruptedSends,
        *,
        before_result: Callable[[Iterable[Key], str, Now], list[Action]],
        callbacks: CoreCallbacks,
    ) -> None:
        self.interrupted = interrupted
        self._link = link
        self._abandon_notifier = abandon_notifier
        self._before_result = before_result
        self._callbacks = callbacks
        self._outbox = outbox
        self._ledger = ledger

    def on_written(self, event: PublishWritten, now: Now) -> list[Action]:
        """Record that publishes were signed, stored and handed to their lane."""
        for purpose, leaf in zip_longest(self._link.mark_written(event.ids, now), event.leaves):
            if isinstance(purpose, ForSent):
                self._outbox.written(purpose.keys, leaf)
        return []

    def on_not_written(self, event: PublishNotWritten, now: Now) -> list[Action]:
        """Fail a publish that was never written to the broker connection, unless the next session can send it."""
        is_stored = self._link.is_with_lane(event.id)
        purpose = self._link.complete(event.id)
        if event.reason == "broker-unreachable":
            self._link.ending(event.detail)
            if is_stored and isinstance(purpose, ForSent) and self.interrupted.keep_waiting(event.id, purpose):
                return self.apply_result(purpose, UNKNOWN, event.detail, now)
        return self.not_written(purpose, event.reason, event.detail, now)

    def not_written(self, purpose: Purpose | None, reason: str, detail: str, now: Now) -> list[Action]:
        """Fail a publish that never left this host."""
        if reason == STORE:
            keys = purpose.keys if isinstance(purpose, ForSent) else ()
            actions = [*self._before_result(keys, STORE, now), *self._callbacks.publish_not_recorded(keys, detail, now)]
            return actions if keys else [*actions, *self.apply_result(purpose, reason, "", now)]
        if isinstance(purpose, ForSent):
            return with_body(self._fail(purpose, reason, detail, now), purpose.body)
        return self.apply_result(purpose, reason, "", now)

    def on_settled(self, event: PublishSettled, now: Now) -> list[Action]:
        """Apply the result of a publish."""
        purpose = self._link.complete(event.id)
        if event.result != UNKNOWN:
            self._link.record_activity(now.mono)
        elif isinstance(purpose, ForSent) and event.detail != _QUEUE_UNAVAILABLE:  # that one leaves the session open
            self.interrupted.keep_unconfirmed(event.id, purpose)
        return self.apply_result(purpose, event.result, event.detail, now)

    def on_timeout(self, now: Now) -> list[Action]:
        """Report `outcome-unknown` for messages whose confirm is overdue. A result that arrives later still counts."""
        detail = f"the broker did not confirm within {CONFIRM_LIMIT_S:.0f} s"
        actions: list[Action] = []
        for purpose, is_stalled in self._link.timed_out(now):
            if isinstance(purpose, ForSent):
                actions += self.apply_result(purpose, UNKNOWN, detail if is_stalled else SLOW_LINK, now)
            elif isinstance(purpose, ChunkId):
                actions += self.apply_result(purpose, NO_CONFIRM, "", now)
        return actions

    def session_closed(self, event: SessionClosed, now: Now) -> list[Action]:
        """Resolve all open publishes. Written ones may have arrived, so their outcome is unknown; the rest fail."""
        actions: list[Action] = []
        for publish_id, purpose, was_written in self._link.closed(event.reason, event.cause, event.fix):
            if isinstance(purpose, ForSent) and not was_written:
                actions += self.not_written(purpose, "broker-unreachable", "the session ended", now)
                continue
            if isinstance(purpose, ForSent):
                self.interrupted.keep_unconfirmed(publish_id, purpose)
            actions += self.apply_result(purpose, UNKNOWN, f"the link was lost: {event.reason}", now)
        return actions

    def apply_result(self, purpose: Purpose | None, result: str, detail: str, now: Now) -> list[Action]:
        """Pass a publish result to the component or call that `purpose` identifies."""
        if type(purpose) is ForSent:  # fast path for the most common case
            keys = purpose.keys
            actions = self._before_result(keys, result, now)
            for key in keys:
                actions += self._outbox.on_publish_result(key, result, detail, now)
            return actions
        match purpose:
            case ForReceipt():
                return self._ledger.on_receipt_result(purpose, result, now)
            case ForAbandon():
                return self._abandon_notifier.on_publish_result(purpose, result, now)
            case ChunkId():
                return self._callbacks.chunk_settled(purpose, result, now)
            case ForCall(call, journal_entry):
                return [*([journal_entry] if journal_entry and result in _FINAL_RESULTS else []), Resolve(call, result)]
        return []

    def _fail(self, purpose: ForSent, reason: str, detail: str, now: Now) -> list[Action]:
        actions = self._before_result(purpose.keys, reason, now)
        return [*actions, *(action for key in purpose.keys for action in self._outbox.fail(key, reason, detail, now))]
