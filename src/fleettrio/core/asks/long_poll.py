"""Life cycle of the client calls that wait for messages, answers or delivery outcomes.

A new wait completes with the first of these that is available: an answer, a final outcome that rules out an answer, or
a question addressed to the caller.

Only the core knows whether a call has a result, because the result is stored before it is returned and the call can
time out in between. The caller therefore reports a timeout as an event (`CallTimedOut`), and always learns how the call
ended from a `Resolve`.
"""

from collections.abc import Callable, Iterable, Sequence

from fleettrio.core.asks.asker import PendingAsks
from fleettrio.core.asks.responder import Responder
from fleettrio.core.fleet.ping import Pings
from fleettrio.core.inbound.inbox import Inbox
from fleettrio.core.model.actions import Action, Resolve
from fleettrio.core.model.calls import CallRegistry, PullCall, WaitCall
from fleettrio.core.model.handlers import Handlers
from fleettrio.core.model.requests import (
    Acknowledged,
    CallAgain,
    CallEnded,
    CallTimedOut,
    Confirmed,
    PullRequested,
    WaitRequested,
)
from fleettrio.core.model.rows import SentRow
from fleettrio.core.state.outbox import Outbox
from fleettrio.ids import Gid, Now


class LongPolls:
    """Registers waiting calls and routes their life cycle events to the components that serve them."""

    def __init__(
        self,
        calls: CallRegistry,
        outbox: Outbox,
        inbox: Inbox,
        pings: Pings,
        pending_asks: PendingAsks,
        responder: Responder,
        *,
        on_waiting_pull: Callable[[Gid, Now], None],
        on_answer_wait: Callable[[Iterable[SentRow]], None],
        on_call_ended: Sequence[Callable[[CallEnded, Now], list[Action]]],
    ) -> None:
        self._calls = calls
        self._outbox = outbox
        self._inbox = inbox
        self._pings = pings
        self._pending_asks = pending_asks
        self._responder = responder
        self._on_waiting_pull = on_waiting_pull
        self._on_answer_wait = on_answer_wait
        self._on_call_ended = on_call_ended
        self.handlers: Handlers = {
            WaitRequested: self.wait,
            Confirmed: self.confirmed,
            Acknowledged: self.acknowledged,
            CallEnded: self.ended,
            CallTimedOut: self.timed_out,
            CallAgain: self.call_again,
        }

    def wait(self, event: WaitRequested, now: Now) -> list[Action]:
        """Start waiting for the delivery of sent messages, or for their answers."""
        rows = {row.key: row for row in map(self._outbox.latest, event.rows)}
        wait = WaitCall(
            event.call, rows, event.session, event.gid, event.until, event.takes_questions, event.max_answers
        )
        self._calls.add_wait(wait)
        if event.until != "answer":
            return self._calls.resolve_if_complete(wait)
        self._inbox.loop_guard.on_wait(event.session, rows.keys())
        self._on_answer_wait(rows.values())
        self._pending_asks.poll_started(wait, now)
        actions = self._inbox.pull_delivery.offer_queued_replies(wait, now)
        actions += self._outbox.end_replies(event.rows, now)
        if self._calls.is_waiting(wait.call):
            actions += self._calls.resolve_if_complete(wait)
        if wait.takes_questions and self._calls.is_waiting(wait.call):
            actions += self._responder.call_began(wait, now)
        if not self._calls.is_waiting(wait.call):
            self._pending_asks.poll_ended(wait, now)
        return actions

    def hosts_revoked(self, now: Now) -> list[Action]:
        """End the waits for answers that a revocation has ruled out."""
        return [*self._pending_asks.hosts_revoked(now), *self._outbox.end_replies(self._calls.awaiting_answers(), now)]

    def pull(self, event: PullRequested, now: Now) -> list[Action]:
        """Offer queued messages to a client, or wait for some if the request asks for it."""
        pull = PullCall(event.call, event.session, event.gid, event.limit, event.sender, event.wait, event.msg_id)
        self._calls.add_pull(pull)
        if event.listen:
            self._responder.listen(event.session, event.gid)
        if pull.wait:
            self._on_waiting_pull(event.gid, now)
            self._responder.call_began(pull, now)
        return [*self._inbox.pull(pull, now), *self._inbox.selector.resolve_if_nonblocking(pull)]

    def confirmed(self, event: Confirmed, now: Now) -> list[Action]:
        """Apply a client's acknowledgement of the messages that it received."""
        session, cursor = event.session, event.cursor
        acknowledged = self._inbox.hook_delivery.acknowledge(session, cursor, now)
        return [*self._inbox.pull_delivery.acknowledge(session, cursor, now), *acknowledged, Resolve(event.call, None)]

    def acknowledged(self, event: Acknowledged, now: Now) -> list[Action]:
        """Apply a client's acknowledgement of individual messages, which has the same effect as replying to them."""
        actions: list[Action] = []
        for msg_id in event.msg_ids:
            if row := self._inbox.ledger.get((msg_id, event.gid)):
                self._inbox.pull_delivery.on_acknowledged(row, now)
                actions += self._inbox.confirm_by_reply(row, now)
        return [*actions, Resolve(event.call, None, is_urgent=event.is_urgent)]

    def ended(self, event: CallEnded, now: Now) -> list[Action]:
        """Release everything held by a cancelled call or a disconnected client."""
        if event.call is not None:
            self._calls.end(event.call)
            self._pings.end(event.call)
        actions: list[Action] = []
        if event.gone:
            self._inbox.loop_guard.on_session_gone(event.session)
            self._responder.session_gone(event.session)
            actions += self._inbox.session_gone(event.session, now, hung_up=event.hung_up)
        actions += self._inbox.pull_delivery.call_ended(event.call, now) if event.call is not None else []
        actions += self._inbox.hook_delivery.call_ended(event, now)
        for end in self._on_call_ended:
            actions += end(event, now)
        return [*actions, *self._pending_asks.call_ended(event, now)]

    def timed_out(self, event: CallTimedOut, now: Now) -> list[Action]:
        """Complete a call with None, unless it already has a result."""
        if not self._calls.is_open(event.call):
            return []
        return [*self.ended(CallEnded(event.call, event.session, gone=False), now), Resolve(event.call, None)]

    def call_again(self, event: CallAgain, now: Now) -> list[Action]:
        """Record that a client was told to poll again, so that it still counts as waiting."""
        self._responder.call_again(event, now)
        self._pending_asks.call_again(event)
        return []
