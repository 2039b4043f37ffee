"""At-most-once delivery through a push agent's own calls: a hook, a pending wake-up call or a poll.

    waiting ──returned to a call──► injecting ──confirmed──► injected
                                        └──timeout, call aborted──► unconfirmed ──confirmed late──► injected

Invariants:
1. Messages come from the same queue as for push delivery, in the same order and through the same `Gate`. Pauses, holds
   and suspension apply equally. A message never overtakes one with the same sender and `when` that is being injected.
   `injecting` is committed before the call returns.
2. A message is returned at most once. If the client does not confirm it, the outcome cannot be known: the message
   becomes `unconfirmed` and is never returned or typed again.
3. Pending calls take precedence over the transport: `Reserve` is emitted only for messages that no call can take. A
   wake-up call (`rewake`) takes messages only while the agent is idle and has no other delivery in flight.
4. A message becomes `injected` when the harness reports it, the agent replies to it or the client confirms it. A polled
   message is also confirmed by the normal end of the turn. The timeout is 10 s for a hook. A poll is confirmed by the
   client's next call, so its timeout is the pull lease. Late confirmations still count.
5. The transport does not write to the agent until that outcome is known. Polls are exempt, because a polling agent is
   already working.
6. A hook takes at most one message that wants a reply, so that each gets a final message of its own. For the same
   reason it takes none behind another host's message, if a later turn can. `now` messages are exempt, and so are polls.
7. What continues a waiting task needs a turn of its own (`core.inbound.shared_turn`). The hook of a running turn takes
   it only if the agent cannot be woken.
8. No call takes a task that needs a new conversation, and no wake-up overlaps the start of one.
9. While a write is in flight, a hook takes nothing from another host, which could reach the agent before it.
10. The first host's messages lead (`core.tasks.ownership`) if the hook runs at the end of a turn, or wakes the agent.
    The agent only seems idle if its hooks are late, so a wake-up leads no turn behind another host's unseen message.
    Nor does a reply or a notice put its host ahead of another host's message that comes next.
"""

import functools
from collections.abc import Callable, Iterable
from itertools import islice

import msgspec

from fleettrio.core.fleet.roster import Roster
from fleettrio.core.inbound.drift_check import DriftChecks
from fleettrio.core.inbound.gate import End, Gate, Hold, NeedsDriftCheck
from fleettrio.core.inbound.pull import LEASE_S
from fleettrio.core.inbound.push import PushDelivery
from fleettrio.core.inbound.selection import Selector
from fleettrio.core.inbound.shared_turn import SharedTurn, is_unsolicited
from fleettrio.core.model.actions import Action, RecordInbox, Resolve
from fleettrio.core.model.calls import CallRegistry, HookDeliveryCall, Offered
from fleettrio.core.model.events import HookDeliveryObserved
from fleettrio.core.model.handlers import CoreCallbacks, Handlers, TimerHandlers
from fleettrio.core.model.requests import CallEnded, HookDeliveryRequested
from fleettrio.core.model.rows import InboxRow, InboxState, Key
from fleettrio.core.model.timers import Timers
from fleettrio.core.state.ledger import Ledger
from fleettrio.ids import Gid, HostId, Now, Seconds

CONFIRM_TIMEOUT_S = 10.0
MAX_LATE_POLLS = 256
"""Maximum number of timed-out polls that are remembered for late confirmation."""
HOOK, POLL, REWAKE = "hook", "poll", "rewake"
_ENDING_STATUSES = ("stopping", "gone")


class _Batch(msgspec.Struct):
    """The messages returned to one call."""

    gid: Gid
    call: int
    session: str
    via: str
    pending: dict[Key, str]
    """Messages awaiting confirmation, each with the reason to record if none arrives."""
    turn: str
    """The agent's turn at the time of the call."""


class HookDelivery:
    """Returns queued messages to an agent's hook and poll calls, and tracks their confirmation."""

    def __init__(
        self,
        ledger: Ledger,
        gate: Gate,
        roster: Roster,
        drift_checks: DriftChecks,
        calls: CallRegistry,
        timers: Timers,
        selector: Selector,
        push_delivery: PushDelivery,
        on_delivered: Callable[..., None],
        next_cursor: Callable[[], int],
        *,
        callbacks: CoreCallbacks,
    ) -> None:
        self._ledger = ledger
        self._gate = gate
        self._roster = roster
        self._drift_checks = drift_checks
        self._calls = calls
        self._timers = timers
        self._selector = selector
        self._push_delivery = push_delivery
        self._on_delivered = on_delivered
        self._next_cursor = next_cursor
        self._batches: dict[int, _Batch] = {}
        self._late_polls: dict[int, _Batch] = {}
        """Polls that timed out unconfirmed. The client may still confirm them."""
        self._callbacks = callbacks
        self.handlers: Handlers = {HookDeliveryRequested: self._on_requested, HookDeliveryObserved: self._on_observed}
        self.timer_handlers: TimerHandlers = {"handout": lambda name, now: self._on_timeout(int(name[0]), now)}

    # --- serving calls

    def _on_requested(self, event: HookDeliveryRequested, now: Now) -> list[Action]:
        call = HookDeliveryCall(
            event.call,
            event.session,
            event.gid,
            event.whens,
            event.max_chars,
            event.max_messages,
            event.via,
            wait=event.wait,
            accepts_task=event.accepts_task,
            ends_turn=event.ends_turn,
        )
        return self.begin(call, now)

    def begin(self, call: HookDeliveryCall, now: Now) -> list[Action]:
        """Register a call and serve it from the queue if possible."""
        self._calls.add_hook_call(call)
        return [*self._serve(call, now), *self._selector.resolve_if_nonblocking(call)]

    def serve_calls(self, gid: Gid, now: Now) -> list[Action]:
        """Serve the agent's pending calls. Push delivery calls this before it tries the transport."""
        return [action for call in self._calls.hook_calls_of(gid) for action in self._serve(call, now)]

    def on_drift_checked(self, gid: Gid, now: Now) -> list[Action]:
        """Resume the calls that were waiting for a drift check."""
        calls = self._calls.hook_calls_of(gid)
        return [
            action
            for call in calls
            for action in (*self._serve(call, now), *self._selector.resolve_if_nonblocking(call))
        ]

    def has_in_flight(self, gid: Gid) -> bool:
        """Return whether a delivery through one of the agent's hooks is awaiting confirmation."""
        return any(batch.gid == gid and batch.via != POLL for batch in self._batches.values())

    def _serve(self, call: HookDeliveryCall, now: Now) -> list[Action]:
        if not self._can_serve(call, now):
            return []
        if not self._drift_checks.has_results and (unchecked := self._needing_drift_check(call, now)):
            return self._drift_checks.request(call.gid, unchecked)
        on_hold = functools.partial(self._push_delivery.on_hold, now=now)
        tasks = None if call.via == POLL else int(call.accepts_task)
        selection = self._selector.select(
            self._candidates(call),
            on_hold,
            now,
            limit=call.max_messages,
            max_chars=call.max_chars,
            max_tasks=tasks,
            turn=self._turn_of(call),
        )
        actions = selection.actions
        if selection.rows:
            self._calls.end(call.call)
            actions += self._deliver(call, selection.rows, now)
        elif selection.unchecked:
            actions += self._drift_checks.request(call.gid, selection.unchecked)
        return [*actions, *(self._ledger.check_full(call.gid, now) if actions else [])]

    def _turn_of(self, call: HookDeliveryCall) -> SharedTurn | None:
        entity = self._roster.entities[call.gid]
        if call.via == REWAKE or (call.via == HOOK and (entity.wakes or entity.target)):
            return SharedTurn(self._gate, has_begun=call.via == HOOK)
        return None

    def _can_serve(self, call: HookDeliveryCall, now: Now) -> bool:
        entity = self._roster.entities.get(call.gid)
        if entity is None or entity.takes != "push" or entity.status in _ENDING_STATUSES:
            return False
        if self._push_delivery.is_suspended(call.gid, now):
            return False
        is_idle = entity.status == "idle" and self._push_delivery.current_injection(call.gid) is None
        if call.via != REWAKE:
            return True
        return is_idle and not self.has_in_flight(call.gid) and not self._push_delivery.may_be_renewing(entity)

    def _candidates(self, call: HookDeliveryCall) -> Iterable[InboxRow]:
        queued = self._ledger.queue(call.gid).in_order(call.sender)
        first = self._push_delivery.current_injection(call.gid)
        blocked = {(row.sender, row.when) for row in (first, *self._push_delivery.companions(first))} if first else ()
        host = first.from_host if first and call.via == HOOK else None
        rows = (row for row in queued if row.when in call.whens and host in (None, row.from_host))
        return (row for row in rows if (row.sender, row.when) not in blocked)

    def _needing_drift_check(self, call: HookDeliveryCall, now: Now) -> list[InboxRow]:
        """Return the messages that `call` would take but that need a drift check first."""
        decisions = ((row, self._gate.check(row, now)) for row in self._candidates(call))
        eligible = ((row, decision) for row, decision in decisions if not isinstance(decision, End | Hold))
        return [row for row, decision in islice(eligible, call.max_messages) if isinstance(decision, NeedsDriftCheck)]

    def _leader(self, call: HookDeliveryCall, rows: list[InboxRow]) -> HostId | None:
        """Return the host whose messages among `rows` lead the next turn, if any (invariant 10)."""
        first = rows[0].from_host
        first_unsolicited = next((row.from_host for row in rows if is_unsolicited(row)), first)
        if first_unsolicited != first:
            return None
        if call.ends_turn:
            return first
        if call.via == REWAKE and self._callbacks.unseen_hosts(call.gid) <= {first}:
            return first
        return None

    def _deliver(self, call: HookDeliveryCall, rows: list[InboxRow], now: Now) -> list[Action]:
        is_working = self._roster.entities[call.gid].status == "working"
        self._on_delivered(*rows)
        leader = self._leader(call, rows)
        taken = [
            self._ledger.dequeue(
                row, now, InboxState.INJECTING, self._drift_checks.note(row), leads=row.from_host == leader
            )
            for row in rows
        ]
        pending = {row.key: "mid-turn" if is_working and row.when == "now" else "not-observed" for row in rows}
        cursor = self._next_cursor()
        self._batches[cursor] = _Batch(
            call.gid, call.call, call.session, call.via, pending, self._callbacks.current_turn(call.gid)
        )
        for row in taken if call.via != POLL else ():
            self._callbacks.hook_returned(row)
        limit = LEASE_S if call.via == POLL else CONFIRM_TIMEOUT_S
        self._timers.set(("handout", str(cursor)), Seconds(now.mono + limit))
        records = [RecordInbox(after, row) for after, row in zip(taken, rows, strict=True)]
        begun = self._push_delivery.begin_conversation(self._roster.entities[call.gid])
        return [*begun, *records, Resolve(call.call, Offered(tuple(pending), cursor))]

    # --- confirmation

    def _on_observed(self, event: HookDeliveryObserved, now: Now) -> list[Action]:
        keys = [(msg_id, event.gid) for msg_id in event.ids]
        if len(keys) > 1:  # in the order in which the agent got them
            order = {key: index for batch in self._batches.values() for index, key in enumerate(batch.pending)}
            keys.sort(key=lambda key: order.get(key, -1))
        actions = self._confirm_all(keys, now, event.turn)
        for row in filter(None, map(self._ledger.get, keys)):  # these may have been injected by a transport
            actions += [
                *self._push_delivery.confirm_by_reply(row, now),
                *self._callbacks.message_injected(row, now, event.turn),
            ]
        return actions

    def on_turn_ended(self, gid: Gid, turn: str, now: Now) -> list[Action]:
        """Confirm the messages that the agent polled during a turn that has now ended normally."""
        tracked = [*self._late_polls.values(), *self._batches.values()]
        polled = [batch for batch in tracked if batch.gid == gid and batch.via == POLL and turn in ("", batch.turn)]
        return self._confirm_all([key for batch in polled for key in batch.pending], now)

    def confirm_by_reply(self, row: InboxRow, now: Now) -> list[Action]:
        """Treat the agent's reply to `row` as confirmation, if the delivery still awaits one."""
        key = row.key
        is_pending = any(key in batch.pending for batch in self._batches.values())
        return [*self._confirm(key, now), *self._after_delivery(row.gid, now)] if is_pending else []

    def acknowledge(self, session: str, cursor: int, now: Now) -> list[Action]:
        """Confirm the messages returned to the polls of `session`, up to and including `cursor`."""
        tracked = {**self._late_polls, **self._batches}
        batches = [batch for number, batch in tracked.items() if batch.session == session and number <= cursor]
        return self._confirm_all([key for batch in batches for key in batch.pending], now)

    def _confirm_all(self, keys: Iterable[Key], now: Now, turn: str = "") -> list[Action]:
        actions: list[Action] = []
        gids: dict[Gid, None] = {}
        for key in dict.fromkeys(keys):
            if confirmed := self._confirm(key, now, turn):
                actions += confirmed
                gids[key[1]] = None
        return [*actions, *(action for gid in gids for action in self._after_delivery(gid, now))]

    def _confirm(self, key: Key, now: Now, turn: str = "") -> list[Action]:
        """Mark a message `injected`, even if it has already been recorded as `unconfirmed`."""
        via = next((batch.via for batch in self._batches.values() if key in batch.pending), "")
        polls = (batch for batch in (*self._batches.values(), *self._late_polls.values()) if batch.via == POLL)
        turn = turn or next(
            (batch.turn or self._callbacks.current_turn(batch.gid) for batch in polls if key in batch.pending), ""
        )
        row = self._ledger.get(key)
        self._forget(key)
        is_in_flight = via and row is not None and row.state is InboxState.INJECTING
        if row is None or not (is_in_flight or row.state is InboxState.UNCONFIRMED):
            return []
        done = self._ledger.finish(row, now, InboxState.INJECTED, via=via or row.via)
        return [*done, *self._callbacks.message_injected(self._ledger.get(key) or row, now, turn)]

    def _on_timeout(self, cursor: int, now: Now) -> list[Action]:
        """Handle the confirmation timeout of a batch."""
        batch = self._batches[cursor]
        late = msgspec.structs.replace(batch, pending=dict(batch.pending))
        actions = [*self._mark_unconfirmed(cursor, "", now), *self._after_delivery(batch.gid, now)]
        if batch.via == POLL:
            self._late_polls[cursor] = late
        if len(self._late_polls) > MAX_LATE_POLLS:
            del self._late_polls[next(iter(self._late_polls))]
        return actions

    def _mark_unconfirmed(self, cursor: int, detail: str, now: Now) -> list[Action]:
        """Finish the remaining messages of a batch as `unconfirmed`. They are never delivered again."""
        batch, actions = self._batches[cursor], list[Action]()
        for key, reason in list(batch.pending.items()):
            self._forget(key)
            row = self._ledger.rows.get(key)
            if row is not None and row.state is InboxState.INJECTING:
                actions += self._ledger.finish(
                    row, now, InboxState.UNCONFIRMED, reason=reason, via=batch.via, detail=detail
                )
        return actions

    def call_ended(self, event: CallEnded, now: Now) -> list[Action]:
        """Mark messages `unconfirmed` if their call was aborted or their polling client disconnected.

        A hook's disconnection is not a failure: the hook process always exits after printing its messages.
        """
        if event.gone:
            self._late_polls = {
                number: batch for number, batch in self._late_polls.items() if batch.session != event.session
            }
        lost = {
            number: batch.gid
            for number, batch in self._batches.items()
            if batch.call == event.call or (event.gone and batch.session == event.session and batch.via == POLL)
        }
        actions = [action for number in lost for action in self._mark_unconfirmed(number, "the call was aborted", now)]
        return [*actions, *(action for gid in set(lost.values()) for action in self._after_delivery(gid, now))]

    def close(self, gid: Gid, now: Now) -> list[Action]:
        """End the pending calls of a removed agent and mark its in-flight messages `unconfirmed`."""
        calls = [action for call in self._calls.hook_calls_of(gid) for action in self._calls.resolve_empty(call.call)]
        cursors = [number for number, batch in self._batches.items() if batch.gid == gid]
        self._late_polls = {number: batch for number, batch in self._late_polls.items() if batch.gid != gid}
        return [
            *calls,
            *(action for number in cursors for action in self._mark_unconfirmed(number, "the agent was stopped", now)),
        ]

    def drop(self, row: InboxRow, now: Now) -> list[Action]:
        """Stop waiting for the confirmation of a message that could not be passed to the agent."""
        self._forget(row.key)
        return self._after_delivery(row.gid, now)

    def undo(self, row: InboxRow) -> None:
        """Stop tracking `row` after a failed store write.

        A row that is left in `injecting` is resolved when the store recovers.
        """
        self._forget(row.key)

    def _forget(self, key: Key) -> None:
        for batches in (self._late_polls, self._batches):
            for number, batch in list(batches.items()):
                if batch.pending.pop(key, None) is not None and not batch.pending:
                    del batches[number]
                    self._timers.cancel(("handout", str(number)))

    def _after_delivery(self, gid: Gid, now: Now) -> list[Action]:
        """Resume the work that a delivery was blocking: stopping the agent, or delivering its next message."""
        ended = self._callbacks.injection_finished(gid, now)
        return [*ended, *self._push_delivery.pump(gid, now), *self._ledger.check_full(gid, now)]
