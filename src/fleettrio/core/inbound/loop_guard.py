"""Detect agents that message each other endlessly, hold their messages and alert the operator.

    waiting ──loop detected on arrival──► waiting(loop) ──operator runs `resume`──► waiting, counters reset
                                              └── expires or is recalled like any other message

A *flow* is the traffic between one pair of entities within one trace.

Invariants:
1. The recipient's host checks each message on arrival. It detects a loop if the flow has changed direction 8 times
   without operator input, if a pair exchanges the same body twice within 5 minutes, or if the hop depth reaches 32.
2. Detection holds the flow's queued and future messages; other messages overtake them. This host raises one alarm. The
   sender's host gets a `held(loop)` receipt for each message, and another receipt when the message is released.
3. Messages from or to an operator are never a loop, and a message from an operator resets the count. Only an operator
   can release a flow; the released messages then count as the operator's own.
4. Rate limits (`core.inbound.rate_limit`) only delay messages, based on their signed timestamps. The first reply to a
   message is solicited, so it is exempt from the rate limits and the repeated-body check.
5. A question (ASK) cannot be held. If it is too deep, it is not delivered and the asker is notified immediately.
6. A flow stays held only while one of its held rows is queued, so the number of rows bounds memory use. History is
   bounded per host, so one host cannot evict another's.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Iterable

import msgspec

from fleettrio._accel import leaf_of
from fleettrio.core.fleet.roster import Roster
from fleettrio.core.inbound.gate import Hold
from fleettrio.core.inbound.rate_limit import PER_PAIR, PER_RECIPIENT, RateLimiter
from fleettrio.core.model.actions import Action, AppendJournal
from fleettrio.core.model.depth import MAX_DEPTH, Depths
from fleettrio.core.model.envelopes import GatewayIdentity
from fleettrio.core.model.kinds import ANSWER_KINDS
from fleettrio.core.model.rows import InboxRow, InboxState, Key, SentRow
from fleettrio.core.state.ledger import Ledger
from fleettrio.ids import Gid, HostId, MsgId, Now, TraceId, WallMs
from fleettrio.wire.envelope import Kind

__all__ = ("LOOP", "LoopGuard")

LOOP = "loop"
MAX_DIRECTION_CHANGES = 8
SAME_BODY_MS = 5 * 60_000
FLOWS_PER_HOST, BODIES_PER_HOST = 1_024, 1_024

Pair = tuple[Gid, Gid]
Flow = tuple[Gid, Gid, TraceId]


def pair_of(one: Gid, other: Gid) -> Pair:
    """Return a key for two entities that does not depend on their order."""
    return (one, other) if one <= other else (other, one)


class _FlowCount(msgspec.Struct):
    """A flow's last sender, and its direction changes since the operator input numbered `since`."""

    last_sender: Gid
    changes: int = 0
    since: int = 0


class _HostHistory:
    """Recent flows and body hashes for one host, least recently used first."""

    def __init__(self) -> None:
        self.flows: OrderedDict[Flow, _FlowCount] = OrderedDict()
        self.bodies: OrderedDict[tuple[Pair, bytes], tuple[MsgId, WallMs]] = OrderedDict()


class LoopGuard:
    """The delivery policy that holds message loops and enforces rate limits."""

    def __init__(
        self,
        me: GatewayIdentity,
        depths: Depths,
        ledger: Ledger,
        roster: Roster,
        sent: Callable[[Key], SentRow | None],
    ) -> None:
        self._me = me
        self._depths = depths
        self._ledger = ledger
        self._roster = roster
        self._sent = sent
        self._pairs = RateLimiter(PER_PAIR)
        self._recipients = RateLimiter(PER_RECIPIENT)
        self._history: dict[HostId, _HostHistory] = {}
        self._held: dict[Flow, set[Key]] = {}
        self._sweep_at = FLOWS_PER_HOST
        self._input_seq = 0
        """Sequence number of the latest operator input."""
        self._last_input: OrderedDict[str, int] = OrderedDict()
        """Sequence number of the latest operator input for each gid or trace id."""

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

    def on_sent(self, row: SentRow, body: bytes, now: Now) -> None:
        """Count a message from a local entity to another host towards its flow."""
        if row.sender == self._me.human:
            return self._note_operator_input(row.gid, row.trace_id)
        history = self._history.setdefault(row.to_host, _HostHistory())
        pair = pair_of(row.sender, row.gid)
        self._count_direction_changes(history, (*pair, row.trace_id), row.sender, row.gid)
        if row.kind != Kind.REPLY:
            self._note_body(history, row, body, now)
        return None

    def on_received(self, row: InboxRow, body: bytes, now: Now) -> tuple[InboxRow, list[Action]]:
        """Check a new message for a loop before it is stored.

        Return the row to store, which may be marked as held, and the actions that hold its flow and raise the alarm.
        """
        if self._depths.is_operator(row.sender, row.from_host):
            self._note_operator_input(row.gid, row.trace_id)
            return row, []
        if row.gid == self._me.human:
            return row, []
        flow = _flow(row)
        history = self._history.setdefault(row.from_host, _HostHistory())
        changes = self._count_direction_changes(history, flow, row.sender, row.gid)
        is_repeated = self._note_body(history, row, body, now) and not self._is_first_reply(row)
        if self._is_held(flow):
            return self._hold(row, flow, "an earlier message in this conversation is held"), []
        reason = _loop_reason(row, changes, is_repeated=is_repeated)
        if not reason:
            return row, []
        actions = [action for other in self._waiting(flow) for action in self._hold_waiting(other, flow, reason, now)]
        sender = self._roster.address(row.sender, row.from_host)
        recipient = self._roster.address(row.gid, self._me.host)
        text = f"message loop between {sender} and {recipient}: {reason}"
        note = AppendJournal(LOOP, row.msg_id, row.gid, row.trace_id, row.from_host, "held", text, alarm=True)
        return self._hold(row, flow, reason), [*actions, note]

    def check_question_depth(self, question: InboxRow) -> list[Action]:
        """Return an alarm if `question` has reached the hop limit, or an empty list if it may be delivered."""
        if question.depth < MAX_DEPTH or self._depths.is_operator(question.sender, question.from_host):
            return []
        sender = self._roster.address(question.sender, question.from_host)
        recipient = self._roster.address(question.gid, self._me.host)
        text = f"question loop between {sender} and {recipient}: {_loop_reason(question, 0, is_repeated=False)}"
        subject = (question.msg_id, question.gid, question.trace_id, question.from_host)
        return [AppendJournal(LOOP, *subject, "not put", text, alarm=True)]

    def on_delivered(self, *rows: InboxRow) -> None:
        """Update hop depths and rate limits for messages that were injected or offered together."""
        self._depths.delivered(*rows)
        for row in rows:
            if self._is_rate_limited(row):
                self._pairs.consume(pair_of(row.sender, row.gid), row.ts)
                self._recipients.consume(row.gid, row.ts)

    # --- delivery policy

    def check(self, row: InboxRow, now: Now) -> Hold | None:
        """Hold `row` if it is part of a loop or exceeds a rate limit."""
        if row.held == LOOP:
            return Hold(f"message loop detected: {row.detail}", allows_overtaking=True)
        if not self._is_rate_limited(row):
            return None
        pair = pair_of(row.sender, row.gid)
        free_at = max(self._pairs.available_at(pair, row.ts), self._recipients.available_at(row.gid, row.ts))
        if free_at <= row.ts:
            return None
        peer = self._roster.peers.get(row.from_host)
        at = WallMs(free_at - (peer.offset_ms if peer else 0))
        return Hold("delivery rate limit reached", until=at) if at > now.wall else None

    # --- operator input

    def resume(self, rows: Iterable[InboxRow], now: Now, *names: str) -> list[Action]:
        """Release the held messages among `rows` and treat them as sent by the operator.

        `names` are the gids or trace ids whose counters to reset. If none are given, all counters are reset.
        """
        actions: list[Action] = []
        self._note_operator_input(*names)
        if not names:
            self._history.clear()
        for row in rows:
            if row.held != LOOP:
                continue
            self._held.pop(_flow(row), None)
            self._note_operator_input(row.gid, row.trace_id)
            actions += self._ledger.change_and_notify(row, now, held="", detail="", depth=0)
        return actions

    def on_prompt_typed(self, gid: Gid) -> None:
        """Reset an agent's counters because the operator typed a prompt into it."""
        self._note_operator_input(gid)

    # --- internals

    def _note_operator_input(self, *names: str) -> None:
        self._input_seq += 1
        for name in names:
            self._last_input[name] = self._input_seq
            self._last_input.move_to_end(name)
        while len(self._last_input) > FLOWS_PER_HOST:
            self._last_input.popitem(last=False)

    def _count_direction_changes(self, history: _HostHistory, flow: Flow, sender: Gid, recipient: Gid) -> int:
        """Count a message and return how often its flow has changed direction since the last operator input."""
        last_input = max(self._last_input.get(name, 0) for name in (sender, recipient, flow[2]))
        count = history.flows.pop(flow, None)
        if count is None or count.since < last_input:
            count = _FlowCount(sender, since=last_input)
        elif count.last_sender != sender:
            count.last_sender, count.changes = sender, count.changes + 1
        history.flows[flow] = count
        if len(history.flows) > FLOWS_PER_HOST:
            history.flows.popitem(last=False)
        return count.changes

    def _note_body(self, history: _HostHistory, row: InboxRow | SentRow, body: bytes, now: Now) -> bool:
        """Remember `body` and return whether the pair recently exchanged it in a different message."""
        name = (pair_of(row.sender, row.gid), leaf_of(b"", body))
        # The bridge can deliver several days' messages at once.
        sent_at = row.ts if isinstance(row, InboxRow) and row.from_host in self._roster.bridged else now.wall
        msg_id, at = history.bodies.pop(name, (row.msg_id, sent_at))
        history.bodies[name] = (row.msg_id, sent_at)
        if len(history.bodies) > BODIES_PER_HOST:
            history.bodies.popitem(last=False)
        return msg_id != row.msg_id and abs(sent_at - at) < SAME_BODY_MS

    def _is_rate_limited(self, row: InboxRow) -> bool:
        return not self._depths.is_operator(row.sender, row.from_host) and not self._is_first_reply(row)

    def _is_first_reply(self, row: InboxRow) -> bool:
        """Return whether `row` is the first reply or answer to a message that was not itself a reply."""
        if row.kind not in ANSWER_KINDS or row.re is None:
            return False
        original = self._sent((row.re, row.sender))
        return original is not None and original.kind != Kind.REPLY and original.answered_by in (None, row.msg_id)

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
            self._sweep_at = max(FLOWS_PER_HOST, 2 * sum(map(self._is_held, list(self._held))))
        self._held.setdefault(flow, set()).add(row.key)
        needs_receipt = row.from_host != self._me.host
        return msgspec.structs.replace(row, held=LOOP, detail=reason, notified=row.notified and not needs_receipt)

    def _hold_waiting(self, row: InboxRow, flow: Flow, reason: str, now: Now) -> list[Action]:
        held = self._hold(row, flow, reason)
        return self._ledger.change_and_notify(row, now, held=held.held, detail=reason)

    def _waiting(self, flow: Flow) -> list[InboxRow]:
        queues = [self._ledger.queue(gid) for gid in flow[:2] if gid in self._roster.entities]
        return [row for queue in queues for row in queue if _flow(row) == flow and row.held != LOOP]


def _flow(row: InboxRow) -> Flow:
    return (*pair_of(row.sender, row.gid), row.trace_id)


def _loop_reason(row: InboxRow, changes: int, *, is_repeated: bool) -> str:
    """Describe the loop condition that `row` meets, or return "" if there is none."""
    if changes >= MAX_DIRECTION_CHANGES:
        return f"{changes} exchanges without operator input"
    if is_repeated:
        return f"the same message twice within {SAME_BODY_MS // 60_000} minutes"
    if row.depth >= MAX_DEPTH:
        return f"{row.depth} hops without operator input"
    return ""
