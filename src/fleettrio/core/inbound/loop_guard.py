"""Detect agents that wake each other endlessly, hold their messages and alert the operator.

    waiting ──loop detected on arrival──► waiting(loop) ──operator runs `resume`──► waiting, counters reset
                                              └── expires or is recalled like any other message

A *flow* is the traffic between one pair of entities within one trace. A *call* is a request whose sender waits for the
reply. It is completed when that wait returns the reply, whether or not the request was flagged `call`.

Invariants:
1. The recipient's host checks each message on arrival. It detects a loop if the flow has used its budget of direction
   changes (`core.inbound.exchanges`, `core.inbound.budgets`), if a pair repeats a body too often
   (`core.inbound.repeats`), or if the hop depth reaches 32.
2. Detection holds the flow's queued and future messages; other messages overtake them. This host raises one alarm. The
   sender's host gets a `held(loop)` receipt for each message, and another receipt when the message is released.
3. The first reply to a request is never held. A completed call counts towards nothing, and leaves the caller's depth
   as it was. A reply is not a request, so waiting for the reply to one changes nothing.
4. Messages from or to an operator are never a loop, and a message from an operator resets the count. Only an operator
   can release a flow; the released messages then count as the operator's own.
5. Rate limits (`core.inbound.rate_limit`) only delay messages, based on their signed timestamps. They protect models
   from being woken, so they exempt calls, replies, and recipients that pull or run a command. The request after a
   completed call is exempt even if it is not flagged, and the one after an abandoned call is not even if it is.
6. A question (ASK) cannot be held. If it is too deep, it is not delivered and the asker is notified immediately.
7. A flow stays held only while one of its held rows is queued, so the number of rows bounds memory use.
8. An outcome notice counts as a reply, except that it can be held: the requests of its loop may reach no other host's
   guard. A wake-up counts towards nothing and is never held (`core.model.notices`).
9. Delegation uses none of the budget (`core.inbound.exchanges`), unless the operator has set one for the trace.
"""

from collections.abc import Callable, Iterable, Mapping

import msgspec

from fleettrio.core.fleet.roster import Roster
from fleettrio.core.inbound.budgets import Budgets
from fleettrio.core.inbound.exchanges import Exchanges
from fleettrio.core.inbound.gate import Hold
from fleettrio.core.inbound.rate_limit import Rate, RateLimiter
from fleettrio.core.inbound.repeats import WINDOW_MS, Pair, Repeats, pair_of
from fleettrio.core.model.actions import Action, AppendJournal
from fleettrio.core.model.depth import MAX_DEPTH, Depths
from fleettrio.core.model.endings import FAILURES
from fleettrio.core.model.notices import PROBE, WAKE_UP, request_of
from fleettrio.core.model.outcome import has_failed, may_get_reply
from fleettrio.core.model.rows import COMMAND_TRANSPORTS, InboxRow, InboxState, Key, SentRow
from fleettrio.core.model.settings import Settings
from fleettrio.core.state.clock_guard import RESTORED
from fleettrio.core.state.ledger import Ledger
from fleettrio.ids import Gid, HostId, Now, TraceId, WallMs
from fleettrio.wire.envelope import Envelope, Kind

LOOP = "loop"
MIN_SWEEP = 1_024
"""The size from which the tables of held flows and of arrivals are searched for finished messages."""
TASKS_PER_EXCHANGE = 10
"""How many delegated tasks are exempt, for each exchange of the configured budget."""
_COUNTED_KINDS = frozenset({Kind.SEND, Kind.REPLY, Kind.COORD})

Flow = tuple[Gid, Gid, TraceId]


class _Arrival(msgspec.Struct, frozen=True, gc=False):
    """The properties of a queued message that its row does not store."""

    exchange: int | None = None
    is_call: bool = False
    is_rate_limited: bool = False
    is_first_reply: bool = False
    sent_at: WallMs = WallMs(0)
    """For an outcome notice, when its request was sent."""


_UNKNOWN_ARRIVAL = _Arrival()


class LoopGuard:
    """The delivery policy that holds message loops and enforces rate limits."""

    def __init__(
        self, settings: Settings, depths: Depths, ledger: Ledger, roster: Roster, sent: Callable[[Key], SentRow | None]
    ) -> None:
        self._me = settings.me
        self._limits = limits = settings.loops
        self._depths = depths
        self._ledger = ledger
        self._roster = roster
        self._sent = sent
        self.budgets = Budgets(settings.budgets)
        self._exchanges = Exchanges()
        self._repeats = Repeats()
        self._pairs = RateLimiter(Rate(limits.pair_burst, limits.pair_interval_ms))
        self._recipients = RateLimiter(Rate(limits.recipient_burst, limits.recipient_interval_ms))
        self._arrivals: dict[Key, _Arrival] = {}
        self._after_call: dict[Pair, bool] = {}
        """Whether the latest call from a sender to a recipient was completed, until the next request."""
        self._awaited: dict[str, Iterable[Key]] = {}
        """The messages of each session's latest wait."""
        self._held: dict[Flow, set[Key]] = {}
        self._sweep_at = self._sweep_arrivals_at = MIN_SWEEP

    def start(self, rows: Iterable[InboxRow]) -> None:
        """Restore the holds recorded by the previous process."""
        for row in rows:
            if row.held == LOOP and row.state is InboxState.WAITING:
                self._held.setdefault(_flow(row), set()).add(row.key)

    def held_traces(self) -> list[TraceId]:
        """Return the traces in which messages are held until the operator resumes them."""
        rows = self._ledger.rows
        return [*{trace_id: None for (_, _, trace_id), keys in self._held.items() if any(key in rows for key in keys)}]

    def is_operator(self, gid: Gid, host: HostId) -> bool:
        """Return whether `gid` is the operator of `host`."""
        return self._depths.is_operator(gid, host)

    # --- traffic accounting

    def stamp(self, envelope: Envelope, host: HostId, body: bytes, now: Now, gids: Pair | None = None) -> Envelope:
        """Count a message from a local entity to `host`, and add what that host's guard needs to its header.

        Pass `gids` if this host knows the sender and the recipient by other gids than the header does.
        """
        sender, recipient = gids or (envelope.sender, Gid(envelope.to))
        trace_id = envelope.trace_id
        if sender == self._me.human or sender in self._depths.delegates:
            self._exchanges.reset(recipient, trace_id)
            return envelope
        if self._depths.is_operator(recipient, host):
            return envelope
        depth = (envelope.depth or 1) - 1
        repeats, after_call = 0, None
        task = None
        if envelope.kind == Kind.REPLY:
            depth = min(depth, self._depths.next_hop(sender).depth - 1)
        else:
            key = (envelope.msg_id, recipient)
            content = _content(envelope, body)
            repeats = self._repeats.sent(key, sender, host, content, now.wall, is_call=bool(envelope.call))
            if repeats and repeats + 1 >= self._limits.repeats:
                repeats -= self._repeats.discount_failures(key, self._has_failed, self._limits.budget // 2)
            task = content if envelope.expects_reply else None
            after_call = self._after_call.pop((sender, recipient), None)
        budget, budget_at = self.budgets.get(trace_id)
        allowance = 0 if budget else TASKS_PER_EXCHANGE * self._limits.budget
        return msgspec.structs.replace(
            envelope,
            exchange=self._exchanges.sent(sender, recipient, host, trace_id, depth, envelope.msg_id, task, allowance),
            repeats=repeats or None,
            after_call=None if after_call is envelope.call else after_call,
            budget=budget,
            budget_at=budget_at,
        )

    def not_sent(self, key: Key) -> None:
        """Stop counting the body of a message that failed at once, so that its sender can try again."""
        self._repeats.discount(key)

    def on_received(self, row: InboxRow, envelope: Envelope, body: bytes, now: Now) -> tuple[InboxRow, list[Action]]:
        """Check a new message for a loop before it is stored.

        Return the row to store, which may be marked as held, and the actions that hold its flow and raise the alarm.
        """
        actions: list[Action] = []
        if envelope.budget is not None:
            actions += self.budgets.learn(
                row.trace_id, envelope.budget, min(envelope.budget_at or row.ts, row.expires_at)
            )
        if self._is_for_operator(row):
            self._exchanges.reset(row.gid, row.trace_id)
            return row, actions
        if row.gid == self._me.human:
            return row, actions
        if row.subject:
            return self._on_notice(row)
        is_reply = row.kind == Kind.REPLY
        is_first_reply = is_reply and self._is_first_reply(row, envelope)
        is_awaited = envelope.call if envelope.after_call is None else envelope.after_call
        is_exempt = is_reply or is_awaited or not self._may_wake_model(row.gid)
        self._remember(row.key, _Arrival(envelope.exchange, bool(envelope.call), not is_exempt, is_first_reply))
        if is_first_reply:
            return row, actions
        flow, reason = _flow(row), self._loop_reason(row, envelope, body, now)
        if self._is_held(flow):
            return self._hold(row, flow, "an earlier message in this conversation is held"), actions
        if not reason:
            return row, actions
        actions += [action for other in self._waiting(flow) for action in self._hold_waiting(other, flow, reason, now)]
        alarm = self._alarm(row, self._roster.address(row.sender, row.from_host), reason)
        return self._hold(row, flow, reason), [*actions, alarm]

    def _on_notice(self, row: InboxRow) -> tuple[InboxRow, list[Action]]:
        if (key := request_of(row, self._me.gid)) is None:
            return row, []
        request, flow = self._sent(key), _flow(row)
        arrival = _Arrival(sent_at=request.ts if request else row.ts)
        self._remember(row.key, arrival)
        if (count := self._exchanges.count_notice(row, arrival.sent_at)) < self._budget(row):
            return row, []
        reason = f"{(count + 1) // 2} requests in turn got no answer, without operator input"
        other = (request.pool if request else "") or self._roster.address(key[1], HostId(""))
        alarms: list[Action] = [] if self._is_held(flow) else [self._alarm(row, other, reason)]
        return self._hold(row, flow, reason), alarms

    def _alarm(self, row: InboxRow, other: str, reason: str) -> AppendJournal:
        text = f"message loop between {other} and {self._roster.address(row.gid, self._me.host)}: {reason}"
        return AppendJournal(LOOP, row.msg_id, row.gid, row.trace_id, row.from_host, "held", text, alarm=True)

    def check_question_depth(self, question: InboxRow) -> list[Action]:
        """Return an alarm if `question` has reached the hop limit, or an empty list if it may be delivered."""
        if question.depth < MAX_DEPTH or self._depths.is_operator(question.sender, question.from_host):
            return []
        sender = self._roster.address(question.sender, question.from_host)
        recipient = self._roster.address(question.gid, self._me.host)
        text = f"question loop between {sender} and {recipient}: {_too_deep(question)}"
        subject = (question.msg_id, question.gid, question.trace_id, question.from_host)
        return [AppendJournal(LOOP, *subject, "not put", text, alarm=True)]

    def on_delivered(self, *rows: InboxRow, awaited: Mapping[Key, SentRow] | None = None) -> None:
        """Update the counts, hop depths and rate limits for messages that were injected or offered together.

        If they go to a waiting call, `awaited` holds the messages that it waits for.
        """
        counted, depths = list[InboxRow](), list[int]()
        for row in rows:
            arrival = self._arrivals.pop(row.key, _UNKNOWN_ARRIVAL)
            if row.subject:
                self._notice_delivered(row, arrival)
                counted.append(row)
                depths.append(row.depth)
                continue
            if row.re is not None and self._complete_call(row, (row.re, row.sender), awaited) and row.depth:
                continue
            if arrival.is_rate_limited:
                self._pairs.consume(pair_of(row.sender, row.gid), row.ts)
                self._recipients.consume(row.gid, row.ts)
            is_exchange = row.kind in _COUNTED_KINDS and self._is_between_agents(row)
            counted.append(row)
            depths.append(
                self._exchanges.delivered(
                    row, arrival.exchange, is_call=arrival.is_call, is_first_reply=arrival.is_first_reply
                )
                if is_exchange
                else row.depth
            )
        self._depths.delivered(*counted, depths=depths)

    def _notice_delivered(self, row: InboxRow, arrival: _Arrival) -> None:
        if key := request_of(row, self._me.gid):
            self._not_awaited(key)
            self._exchanges.notice_delivered(row, arrival.sent_at)

    def on_wait(self, session: str, keys: Iterable[Key]) -> None:
        """Note that a client waits for the replies to these messages."""
        self._awaited[session] = keys

    def on_session_gone(self, session: str) -> None:
        """Count the calls that a client abandoned as ordinary messages."""
        for key in self._awaited.pop(session, ()):
            self._not_awaited(key)

    # --- delivery policy

    def check(self, row: InboxRow, now: Now) -> Hold | None:
        """Hold `row` if it is part of a loop or exceeds a rate limit."""
        if row.held == LOOP:
            return Hold(f"message loop detected: {row.detail}", allows_overtaking=True)
        if not self._arrivals.get(row.key, _UNKNOWN_ARRIVAL).is_rate_limited or not self._may_wake_model(row.gid):
            return None
        pair = pair_of(row.sender, row.gid)
        free_at = max(self._pairs.available_at(pair, row.ts), self._recipients.available_at(row.gid, row.ts))
        if free_at <= row.ts:
            return None
        peer = self._roster.peers.get(row.from_host)
        at = WallMs(free_at - (peer.offset_ms if peer else 0))
        if at <= now.wall:
            return None
        return Hold(
            "delivery rate limit reached; it clears by itself, and the operator can raise it in [loops]",
            allows_overtaking=row.sender == self._me.gid,
            until=at,
        )

    # --- operator input

    def resume(self, rows: Iterable[InboxRow], now: Now, *names: str) -> list[Action]:
        """Release the held messages among `rows` and treat them as sent by the operator.

        `names` are the gids or trace ids whose counters to reset. If none are given, all counters are reset.
        """
        actions: list[Action] = []
        self._exchanges.reset(*names)
        if not names:
            self._repeats.clear()
        for row in rows:
            if row.held != LOOP:
                continue
            self._held.pop(_flow(row), None)
            self._exchanges.reset(row.gid, row.trace_id)
            actions += self._ledger.change_and_notify(row, now, held="", detail="", depth=0)
        return actions

    def on_prompt_typed(self, gid: Gid) -> None:
        """Reset an agent's counters because the operator typed a prompt into it."""
        self._exchanges.reset(gid)

    # --- internals

    def _loop_reason(self, row: InboxRow, envelope: Envelope, body: bytes, now: Now) -> str:
        """Count the message's body, and describe the loop condition that it meets, or return "" if there is none."""
        copies = self._earlier_copies(row, envelope, body, now) + 1
        count = self._exchanges.count(row, envelope.exchange) if row.kind in _COUNTED_KINDS else 0
        if count and count >= self._budget(row):
            return f"{count} exchanges without operator input"
        if copies >= self._limits.repeats:
            return f"the same message {copies} times within {WINDOW_MS // 60_000} minutes"
        return _too_deep(row) if row.depth >= MAX_DEPTH else ""

    def _has_failed(self, key: Key) -> bool:
        row = self._sent(key)
        if row is None or row.answered_by or may_get_reply(row):
            return False
        return row.reason in FAILURES or has_failed(row)

    def _budget(self, row: InboxRow) -> int:
        return self.budgets.get(row.trace_id)[0] or self._limits.budget

    def _earlier_copies(self, row: InboxRow, envelope: Envelope, body: bytes, now: Now) -> int:
        claimed = (envelope.repeats or 0) if row.kind != Kind.REPLY and envelope.exchange is not None else None
        if claimed is not None and row.from_host == self._me.host:
            return claimed  # `stamp` has counted it
        # The bridge can deliver several days' messages at once.
        sent_at = row.ts if row.from_host in self._roster.bridged else now.wall
        pair, content = pair_of(row.sender, row.gid), _content(envelope, body)
        return self._repeats.received(row.msg_id, pair, row.from_host, content, sent_at, claimed)

    def _complete_call(self, reply: InboxRow, key: Key, awaited: Mapping[Key, SentRow] | None) -> bool:
        """Return whether `reply` completes a call, and account for its request `key` accordingly."""
        request = awaited.get(key) if awaited else None
        if request is None or request.kind == Kind.REPLY:
            self._not_awaited(key)
            return False
        self._repeats.discount(key)
        self._note_call(reply.gid, reply.sender, is_completed=True)
        return True

    def _not_awaited(self, key: Key) -> None:
        if caller := self._repeats.not_awaited(key):
            self._note_call(caller, key[1], is_completed=False)

    def _note_call(self, caller: Gid, recipient: Gid, *, is_completed: bool) -> None:
        if len(self._after_call) >= MIN_SWEEP:
            self._after_call.clear()
        self._after_call[caller, recipient] = is_completed

    def _is_between_agents(self, row: InboxRow) -> bool:
        return row.gid != self._me.human and not self._is_for_operator(row)

    def _is_for_operator(self, row: InboxRow) -> bool:
        """Return whether a message was sent by an operator, or by a delegate on behalf of one."""
        is_delegate = row.sender in self._depths.delegates and row.from_host == self._me.host
        return is_delegate or self._depths.is_operator(row.sender, row.from_host)

    def _may_wake_model(self, gid: Gid) -> bool:
        entity = self._roster.entities.get(gid)
        return entity is not None and entity.takes == "push" and entity.transport not in COMMAND_TRANSPORTS

    def _is_first_reply(self, reply: InboxRow, envelope: Envelope) -> bool:
        """Return whether `reply` is the first reply to a message that was not itself a reply.

        If that message is no longer in memory, the reply qualifies unless no request could have led to its counts.
        """
        request = self._sent((reply.re, reply.sender)) if reply.re else None
        if request is None:
            return reply.depth <= MAX_DEPTH and self._exchanges.count(reply, envelope.exchange) <= self._budget(reply)
        return request.kind != Kind.REPLY and request.answered_by in (None, reply.msg_id)

    def _remember(self, key: Key, arrival: _Arrival) -> None:
        if len(self._arrivals) > self._sweep_arrivals_at:
            self._arrivals = {key: kept for key, kept in self._arrivals.items() if key in self._ledger.rows}
            self._sweep_arrivals_at = max(MIN_SWEEP, 2 * len(self._arrivals))
        self._arrivals[key] = arrival

    def _is_held(self, flow: Flow) -> bool:
        """Return whether `flow` still has a held message queued, and forget the hold if not."""
        keys = self._held.get(flow)
        if keys is None:
            return False
        if any((row := self._ledger.rows.get(key)) and row.held == LOOP for key in keys):
            return True
        del self._held[flow]
        return False

    def _hold(self, row: InboxRow, flow: Flow, reason: str) -> InboxRow:
        if len(self._held) > self._sweep_at:
            self._sweep_at = max(MIN_SWEEP, 2 * sum(map(self._is_held, list(self._held))))
        self._held.setdefault(flow, set()).add(row.key)
        needs_receipt = row.from_host != self._me.host
        return msgspec.structs.replace(row, held=LOOP, detail=reason, notified=row.notified and not needs_receipt)

    def _hold_waiting(self, row: InboxRow, flow: Flow, reason: str, now: Now) -> list[Action]:
        held = self._hold(row, flow, reason)
        return self._ledger.change_and_notify(row, now, held=held.held, detail=reason)

    def _waiting(self, flow: Flow) -> list[InboxRow]:
        queues = [self._ledger.queue(gid) for gid in flow[:2] if gid in self._roster.entities]
        rows = (row for queue in queues for row in queue if _flow(row) == flow and row.held not in (LOOP, RESTORED))
        rows = (row for row in rows if row.subject not in (WAKE_UP, PROBE))
        restored = _Arrival(is_first_reply=True)
        return [
            row for row in rows if row.kind != Kind.REPLY or not self._arrivals.get(row.key, restored).is_first_reply
        ]


def _flow(row: InboxRow) -> Flow:
    return (*pair_of(row.sender, row.gid), row.trace_id)


def _too_deep(row: InboxRow) -> str:
    return f"{row.depth} hops without operator input"


def _content(envelope: Envelope, body: bytes) -> bytes:
    """Return what must be identical for a message to count as a repeat."""
    return body + envelope.files if envelope.files else body
