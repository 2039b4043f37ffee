"""At-least-once delivery to clients that fetch their messages.

An *offer* is a batch of messages leased to a client until the client acknowledges its cursor.

    waiting ──pull, or a call waiting for it──► offered ──client acknowledges──► drained
       ▲                                           │
       ├──2 min lease expires, or client is gone───┤   (marked `repeat`: a possible redelivery)
       └──a worker returns it without starting it──┘

Invariants:
1. `offered` is committed before the client receives the message, so a redelivery after a crash is always marked.
2. Only the client can acknowledge a message, with `confirm(cursor)`, `ack(ids)` or a reply. Sending it to the client is
   not enough.
3. Questions are offered before other messages. An acknowledged question stays `offered` until it is answered
   (`core.asks.responder`).
4. If a call is cancelled before the client receives its result, the messages are requeued at once and not marked
   `repeat`. If they stayed leased, the acknowledgement of a later cursor would drain them.
5. A message that is recalled, superseded or expires while offered becomes `unconfirmed(offered)` when its lease ends,
   because the client may have read it.
6. A client that disconnects was probably working on the oldest message that it had. After `[limits] deliveries` such
   disconnects, that message becomes `unconfirmed(deliveries)`, so that it cannot keep a worker from those behind it.
7. The lease of a worker (`core.tasks.workers`) is renewed while it is connected, except for invariant 5. A message that
   it returns counts as unseen, so a recall that came meanwhile takes effect.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping

import msgspec

from fleettrio.core.inbound.drift_check import DriftChecks
from fleettrio.core.inbound.gate import Gate, Hold, is_withheld
from fleettrio.core.inbound.push import HOLD_REPORT_S, HOLD_TIMER
from fleettrio.core.inbound.selection import Selection, Selector
from fleettrio.core.model.actions import Action, RecordInbox, Resolve
from fleettrio.core.model.calls import CallRegistry, Offered, PullCall, WaitCall, WaitResult, not_attached
from fleettrio.core.model.kinds import ANSWER_KINDS
from fleettrio.core.model.rows import CALL, InboxRow, InboxState, Key, SentRow
from fleettrio.core.model.timers import Timers, at_wall
from fleettrio.core.state.ledger import Ledger
from fleettrio.ids import Gid, MsgId, Now, Seconds
from fleettrio.wire.envelope import Kind

LEASE_S = 120.0
FETCHING_S = 0.25
"""A client that fetched or acknowledged this recently is expected to fetch again immediately."""
SERVING_TIMER, SERVING_S = "serving", 1.0
"""The timer of `core.tasks.workers`, which a worker's lease starts."""
_ROLLED_BACK = ""
"""The session of a lease that a failed write has restored. Its client is no longer known."""


class _Offer(msgspec.Struct, frozen=True):
    session: str
    keys: tuple[Key, ...]
    call: int | None


class PullDelivery:
    """Offers queued messages to clients and tracks the leases."""

    def __init__(
        self,
        ledger: Ledger,
        gate: Gate,
        drift_checks: DriftChecks,
        calls: CallRegistry,
        timers: Timers,
        selector: Selector,
        on_delivered: Callable[..., None],
    ) -> None:
        self._offers: dict[int, _Offer] = {}
        self._cursors_by_session: dict[str, dict[int, None]] = {}
        self._cursor_by_key: dict[Key, int] = {}
        """The cursor of each row's current offer. Older offers no longer affect the row."""
        self._cursor = 0
        self._withdrawn: set[Key] = set()
        """Offered rows that must not be offered again (invariant 5)."""
        self._recalled: set[Key] = set()
        """Offered rows that their senders want back (invariant 7)."""
        self.workers: dict[str, tuple[Gid, int]] = {}
        """The entity and the room of each session that is a worker."""
        self._workers_by_gid: dict[Gid, dict[str, None]] = {}
        self._fetched_at: dict[Gid, Seconds] = {}
        """When each entity's client last fetched or acknowledged messages."""
        self._ledger = ledger
        self._gate = gate
        self._drift_checks = drift_checks
        self._calls = calls
        self._timers = timers
        self._selector = selector
        self._on_delivered = on_delivered

    def put_worker(self, session: str, gid: Gid, room: int) -> None:
        self.drop_worker(session)
        self.workers[session] = gid, room
        self._workers_by_gid.setdefault(gid, {})[session] = None

    def drop_worker(self, session: str) -> Gid | None:
        """Forget a session's worker, if it has one, and return its entity."""
        if session not in self.workers:
            return None
        gid, _ = self.workers.pop(session)
        del self._workers_by_gid[gid][session]
        if not self._workers_by_gid[gid]:
            del self._workers_by_gid[gid]
        return gid

    def room_of(self, gid: Gid) -> int:
        return sum(self.workers[session][1] for session in self._workers_by_gid.get(gid, ()))

    def held_by_workers(self, gid: Gid) -> Iterator[InboxRow]:
        """Iterate over the messages that the workers of `gid` have on lease."""
        for session in self._workers_by_gid.get(gid, ()):
            yield from (self._ledger.rows[key] for key in self._leased_to(session))

    def _leased_to(self, session: str) -> Iterator[Key]:
        for cursor in self._cursors_by_session.get(session, ()):
            yield from (key for key in self._offers[cursor].keys if self._is_leased(key, cursor))

    def is_fetching(self, gid: Gid, now: Now) -> bool:
        """Return whether the client of `gid` is likely to fetch its queued messages very soon."""
        fetched_at = self._fetched_at.get(gid)
        return fetched_at is not None and now.mono < fetched_at + FETCHING_S

    def pull(self, call: PullCall, now: Now) -> list[Action]:
        """Offer queued messages to a pull call. If none are deliverable, the call stays open."""
        selection = self._select(call.gid, self._candidates(call), now, call.limit)
        rows, actions = selection.rows, selection.actions
        if selection.unchecked and not (rows and self._drift_checks.has_results):
            return [*actions, *self._drift_checks.request(call.gid, selection.unchecked)]
        if not rows:
            return actions
        self._calls.end(call.call)
        cursor, records = self._offer(call.session, call.call, rows, now)
        keys = tuple(row.key for row in rows)
        return [*actions, *records, Resolve(call.call, Offered(keys, cursor))]

    def _candidates(self, call: PullCall) -> Iterator[InboxRow]:
        if call.msg_id is not None:
            row = self._ledger.rows.get((call.msg_id, call.gid))
            if row and row.state is InboxState.WAITING and row.when != CALL and call.sender in (None, row.sender):
                yield row
            return
        yield from self._questions(call.gid, call.sender)
        if not call.only_questions:
            yield from (row for row in self._ledger.queue(call.gid).in_order(call.sender) if row.when != CALL)

    def _questions(self, gid: Gid, sender: Gid | None = None) -> Iterator[InboxRow]:
        return (row for row in self._ledger.queue(gid).in_order(sender, CALL) if row.kind == Kind.ASK)

    def offer_questions(self, wait: WaitCall, now: Now) -> list[Action]:
        """Offer queued questions to a wait call. If there are none, the call stays open."""
        selection = self._select(wait.gid, self._questions(wait.gid), now)
        rows, actions = selection.rows, selection.actions
        if not rows:
            return actions
        self._calls.end(wait.call)
        cursor, records = self._offer(wait.session, wait.call, rows, now)
        keys = tuple(row.key for row in rows)
        return [*actions, *records, Resolve(wait.call, WaitResult(tuple(wait.rows.values()), (), cursor, keys))]

    def on_drift_checked(self, gid: Gid, now: Now) -> list[Action]:
        """Resume the pull calls that were waiting for a drift check."""
        pulls = self._calls.pulls_of(gid)
        return [
            action for pull in pulls for action in (*self.pull(pull, now), *self._selector.resolve_if_nonblocking(pull))
        ]

    def _select(self, gid: Gid, waiting: Iterable[InboxRow], now: Now, limit: int | None = None) -> Selection:
        """Select the messages to offer, and set a timer to retry any that are held until a fixed time."""

        def on_hold(row: InboxRow, hold: Hold) -> None:
            self._timers.set_if_unset((HOLD_TIMER, gid), Seconds(now.mono + HOLD_REPORT_S))
            if hold.until is not None:
                self._timers.set_if_earlier(("offer", row.gid), at_wall(hold.until, now))

        selection = self._selector.select(waiting, on_hold, now, limit=limit)
        selection.actions += self._ledger.check_full(gid, now)
        return selection

    def offer_replies(self, wait: WaitCall, rows: list[InboxRow], now: Now) -> list[Action]:
        """Resolve a wait call with the replies in `rows`."""
        self._calls.end(wait.call)
        cursor, records = self._offer(wait.session, wait.call, rows, now, wait.rows)
        keys = tuple(row.key for row in rows)
        reply_ids = {(row.re, row.sender): row.msg_id for row in rows}
        sent = tuple(
            msgspec.structs.replace(row, answered_by=reply_ids.get(key, row.answered_by))
            for key, row in wait.rows.items()
        )
        return [*records, Resolve(wait.call, WaitResult(sent, keys, cursor))]

    def offer_queued_replies(self, wait: WaitCall, now: Now) -> list[Action]:
        """Resolve a wait call with queued replies, which arrived before the call began or were held until now."""
        rows = [self._ledger.rows[key] for key in self._ledger.queue(wait.gid).replies_to(wait.rows)]
        deliverable = [row for row in rows if row.kind in ANSWER_KINDS and not is_withheld(self._gate.check(row, now))]
        return self.offer_replies(wait, deliverable[: wait.max_answers], now) if deliverable else []

    def acknowledge(self, session: str, cursor: int, now: Now) -> list[Action]:
        """Acknowledge all offers made to `session`, up to and including `cursor`."""
        actions: list[Action] = []
        for number in [n for n in self._cursors_by_session.get(session, ()) if n <= cursor]:
            rows = self._close(number)
            for row in rows:
                self._withdrawn.discard(row.key)
                if row.kind != Kind.ASK:
                    actions += self._ledger.finish(row, now, InboxState.DRAINED, via="pull")
            for gid in dict.fromkeys(row.gid for row in rows):
                self._fetched_at[gid] = now.mono
                actions += self._ledger.check_full(gid, now)
        return actions

    def on_acknowledged(self, row: InboxRow, now: Now) -> None:
        """Note that a client acknowledged `row` by its id. A question stays offered, but is not offered again."""
        self._fetched_at[row.gid] = now.mono
        if row.kind == Kind.ASK:
            self.forget(row)

    def confirm_by_reply(self, row: InboxRow, now: Now) -> list[Action]:
        """Treat a reply to an offered message as its acknowledgement, even if the lease has expired."""
        current = self._ledger.rows.get(row.key)
        if current is None or current.kind == Kind.ASK or not is_unacknowledged(current):
            return []
        self.forget(current)
        drained = self._ledger.finish(current, now, InboxState.DRAINED, via="pull", is_answered=True)
        return [*drained, *self._ledger.check_full(current.gid, now)]

    def end_lease(self, cursor: int, now: Now, *, may_be_seen: bool = True, suspect: Key | None = None) -> list[Action]:
        """Requeue the messages of an unacknowledged offer, or finish those that must not be offered again.

        Requeued messages are marked `repeat` unless the client cannot have seen them. See invariant 6 for `suspect`.
        """
        actions: list[Action] = []
        for row in self._close(cursor):
            key = row.key
            if self._is_unwanted(row, now):
                self._withdrawn.discard(key)
                actions += self._ledger.finish(row, now, InboxState.UNCONFIRMED, reason="offered")
                actions += self._ledger.check_full(row.gid, now)
                continue
            if key == suspect:
                actions += self._ledger.requeue_after_disconnect(row, now)
            else:
                actions += self._ledger.requeue(row, now, repeat=may_be_seen or row.repeat)
            actions += self._ledger.check_full(row.gid, now)
            if pull := self._calls.pull_for(row.gid, row.sender):
                actions += self.pull(pull, now)
        return actions

    def on_lease_due(self, cursor: int, now: Now) -> list[Action]:
        """End a lease whose time is up, or renew it for a worker."""
        offer = self._offers.get(cursor)
        keys = offer.keys if offer and offer.session in self.workers else ()
        if not (rows := [self._ledger.rows[key] for key in keys if self._is_leased(key, cursor)]):
            return self.end_lease(cursor, now)
        self._timers.set(("lease", str(cursor)), Seconds(now.mono + LEASE_S))
        return self.finish_offered([row for row in rows if self._is_unwanted(row, now)], now)

    def take_back(self, session: str, gid: Gid, msg_ids: Iterable[MsgId], now: Now) -> list[Action]:
        """Requeue the messages that a worker has on lease and has not started."""
        actions: list[Action] = []
        for key in [(msg_id, gid) for msg_id in msg_ids]:
            row, offer = self._ledger.rows.get(key), self._offers.get(self._cursor_by_key.get(key, 0))
            is_leased = offer is not None and offer.session in (session, _ROLLED_BACK)
            if row is None or not is_leased or row.state is not InboxState.OFFERED:
                continue
            if key in self._recalled and not row.repeat:
                self.forget(row)
                actions += self._ledger.finish(row, now, InboxState.RECALLED)
            elif key in self._withdrawn:
                actions += self.finish_offered([row], now)
            else:
                self.forget(row)
                actions += self._ledger.requeue(row, now, repeat=row.repeat)
        return [*actions, *self._ledger.check_full(gid, now)]

    def _is_unwanted(self, row: InboxRow, now: Now) -> bool:
        return row.key in self._withdrawn or self._ledger.has_expired(row, now)

    def finish_offered(self, rows: Iterable[InboxRow], now: Now) -> list[Action]:
        """Finish the offered messages among `rows` now, for example because their inbox was removed."""
        actions: list[Action] = []
        for row in [row for row in rows if row.state is InboxState.OFFERED]:
            self.forget(row)
            state = InboxState.FAILED if row.kind == Kind.ASK else InboxState.UNCONFIRMED
            actions += self._ledger.finish(row, now, state, reason="offered")
            actions += self._ledger.check_full(row.gid, now)
        return actions

    def forget(self, row: InboxRow) -> None:
        """Detach a finished message from its offer, so that lease expiry and acknowledgements no longer affect it."""
        key = row.key
        cursor = self._cursor_by_key.pop(key, 0)
        self._withdrawn.discard(key)
        self._recalled.discard(key)
        offer = self._offers.get(cursor)
        if offer and all(self._cursor_by_key.get(other) != cursor for other in reversed(offer.keys)):
            self._close(cursor)

    def close(self, gid: Gid) -> list[Action]:
        """Fail the pending fetches of a permanently removed entity, so that its clients learn of that at once."""
        self._fetched_at.pop(gid, None)
        pulls = self._calls.pulls_of(gid)
        for pull in pulls:
            self._calls.end(pull.call)
        return [not_attached(pull.call) for pull in pulls]

    def session_recipients(self, session: str) -> set[Gid]:
        """Return the recipients of the messages currently offered to `session`."""
        return {gid for cursor in self._cursors_by_session.get(session, ()) for _, gid in self._offers[cursor].keys}

    def offer_recipients(self, cursor: int) -> set[Gid]:
        """Return the recipients of the messages in one offer."""
        offer = self._offers.get(cursor)
        return {gid for _, gid in (offer.keys if offer else ())}

    def call_ended(self, call: int, now: Now) -> list[Action]:
        """Requeue the messages of a call that was cancelled before the client received its result."""
        cursors = [number for number, offer in self._offers.items() if offer.call == call]
        return [action for cursor in cursors for action in self.end_lease(cursor, now, may_be_seen=False)]

    def session_gone(self, session: str, now: Now, *, hung_up: bool) -> list[Action]:
        """Drop the calls of a disconnected client and requeue the messages offered to it."""
        self._calls.end_session(session)
        cursors = [*self._cursors_by_session.get(session, ())]
        suspect = next(self._leased_to(session), None) if hung_up else None
        return [action for cursor in cursors for action in self.end_lease(cursor, now, suspect=suspect)]

    def _is_leased(self, key: Key, cursor: int) -> bool:
        """Return whether an offer still has a message. Questions and answers do not count: they end with their call."""
        row = self._ledger.rows.get(key)
        return self._cursor_by_key.get(key) == cursor and row is not None and row.when != CALL

    def undo(self, row: InboxRow, before: InboxRow | None, now: Now) -> None:
        """Handle a failed store write. A row that rolls back to `offered` gets a new lease of its own."""
        key, was_offered = row.key, before is not None and before.state is InboxState.OFFERED
        if was_offered and row.state is InboxState.OFFERED:  # it still has its lease
            return
        self._cursor_by_key.pop(key, None)
        self._recalled.discard(key)
        if was_offered:
            self._lease(_ROLLED_BACK, None, (key,), now)

    def withdraw(self, row: InboxRow) -> None:
        """Finish `row` when its lease ends instead of offering it again."""
        self._withdrawn.add(row.key)

    def recall_if_returned(self, row: InboxRow) -> None:
        """Recall an offered message should its worker return it."""
        if row.key in self._cursor_by_key:
            self._recalled.add(row.key)

    def _offer(
        self, session: str, call: int, rows: list[InboxRow], now: Now, awaited: Mapping[Key, SentRow] | None = None
    ) -> tuple[int, list[Action]]:
        self._lease(session, call, tuple(row.key for row in rows), now)
        if worker := self.workers.get(session):
            self._timers.set_if_unset((SERVING_TIMER, worker[0]), Seconds(now.mono + SERVING_S))
        self._on_delivered(*rows, awaited=awaited)
        self._fetched_at |= {row.gid: now.mono for row in rows}
        offered = InboxState.OFFERED
        taken = [self._ledger.dequeue(row, now, offered, self._drift_checks.note(row)) for row in rows]
        return self._cursor, [RecordInbox(after, row) for after, row in zip(taken, rows, strict=True)]

    def next_cursor(self) -> int:
        """Allocate the cursor for a new offer."""
        self._cursor += 1
        return self._cursor

    def _lease(self, session: str, call: int | None, keys: tuple[Key, ...], now: Now) -> None:
        self.next_cursor()
        self._offers[self._cursor] = _Offer(session, keys, call)
        self._cursors_by_session.setdefault(session, {})[self._cursor] = None
        self._cursor_by_key.update(dict.fromkeys(keys, self._cursor))
        self._timers.set(("lease", str(self._cursor)), Seconds(now.mono + LEASE_S))

    def _close(self, cursor: int) -> list[InboxRow]:
        """Remove an offer and return the rows that it still had on lease."""
        self._timers.cancel(("lease", str(cursor)))
        offer = self._offers.pop(cursor, None)
        if offer is None:
            return []
        del self._cursors_by_session[offer.session][cursor]
        if not self._cursors_by_session[offer.session]:
            del self._cursors_by_session[offer.session]
        keys = [key for key in offer.keys if self._cursor_by_key.get(key) == cursor]
        for key in keys:
            del self._cursor_by_key[key]
        self._recalled.difference_update(keys)
        rows = [self._ledger.rows.get(key) for key in keys]
        offered = InboxState.OFFERED
        return [row for row in rows if row is not None and row.state is offered]


def is_unacknowledged(row: InboxRow) -> bool:
    """Return whether a client has fetched an open message."""
    return row.state is InboxState.OFFERED or (row.state is InboxState.WAITING and row.repeat)
