"""The answering side of ASK and ANSWER: deliver questions to local entities and send their answers.

    (nothing) ──ASK, with a listener───► waiting ──a call fetches it──► offered ──answer──► drained
        │                                   ▲                              │
        │                                   └──the client disconnects──────┘   (marked `repeat`)
        ├──ASK, no listener──► failed(no-waiter)
        └──ABANDONED arrives first──► tombstone ──ASK──► recalled(abandoned)
    waiting, offered ──expiresAt──► expired · ──ABANDONED──► recalled · ──daemon restarts──► failed(no-waiter)

Rules:
1. A question is delivered only to a listener: a call that is waiting now, or the next call of a client that either was
   told to poll again less than 90 s ago, or pulled with `listen` and is still connected. It is never injected into an
   agent. Only a task question is kept for a later client (`core.asks.task_questions`).
2. A delivered question stays `offered` until it is answered. Only its recipient can answer it.
3. The asker's host decides which answer came first and whether the asker is still waiting. A second answer is therefore
   sent as well, since the first may have been lost.
4. If there is no listener, the asker gets NO_WAITER immediately. The asker detects the other endings by itself.
"""

import functools
from collections.abc import Iterable, Sequence

import msgspec

from fleettrio.core.asks.asker import ABANDONED, Keys, PendingAsks
from fleettrio.core.asks.task_questions import TaskQuestions, open_copy
from fleettrio.core.control.client import ImmediateSender
from fleettrio.core.fleet.roster import Roster
from fleettrio.core.inbound.gate import Hold
from fleettrio.core.inbound.inbox import Inbox
from fleettrio.core.inbound.loop_guard import LOOP
from fleettrio.core.inbound.tombstones import abandoned_tombstone
from fleettrio.core.model.actions import Ack, Action, AppendJournal, Fail, RecordInbox, Reject, StoreMessage
from fleettrio.core.model.calls import CallRegistry, PullCall, WaitCall
from fleettrio.core.model.envelopes import GatewayIdentity, check_body, message
from fleettrio.core.model.requests import AnswerRequested, CallAgain
from fleettrio.core.model.rows import CALL, InboxRow, InboxState, SentRow
from fleettrio.core.model.timers import Timers, at_wall
from fleettrio.core.state.loader import RowLoader
from fleettrio.core.state.receipt_queue import BACKLOG, NO_WAITER, TOO_LATE, ReceiptQueue
from fleettrio.errors import EXPIRED, FAILED, USAGE
from fleettrio.ids import Gid, MsgId, Now, Seconds, Tag, TurnId
from fleettrio.wire.bodies import TurnNotice
from fleettrio.wire.envelope import Kind, default_lifetime_ms
from fleettrio.wire.signing import VerifiedEnvelope

REPOLL_GRACE_S = 90.0
"""How long a client that was told to poll again still counts as listening."""
MAX_OPEN_QUESTIONS = 100
"""Maximum number of open questions per entity."""

PAUSED = "paused"
"""Detail of a `no-waiter` failure when the recipient is listening but delivery to it is paused."""


class Responder:
    """Delivers incoming questions to listening clients and sends their answers."""

    def __init__(
        self,
        me: GatewayIdentity,
        roster: Roster,
        immediate: ImmediateSender,
        inbox: Inbox,
        receipts: ReceiptQueue,
        loader: RowLoader,
        calls: CallRegistry,
        timers: Timers,
        pending_asks: PendingAsks,
        task_questions: TaskQuestions,
        keys: Keys,
        body_limit: int,
    ) -> None:
        self._me = me
        self._roster = roster
        self._immediate = immediate
        self._inbox = inbox
        self._ledger = inbox.ledger
        self._receipts = receipts
        self._loader = loader
        self._calls = calls
        self._timers = timers
        self._pending_asks = pending_asks
        self._task_questions = task_questions
        self._keys = keys
        self._body_limit = body_limit
        self._listeners: dict[str, Gid] = {}
        """Client sessions that listen until they end, with their entity."""
        self._between_polls: dict[str, tuple[Gid, Seconds]] = {}
        """Client sessions that are expected to poll again, with their entity and the time their last call ended."""

    def start(self, rows: Iterable[InboxRow], now: Now) -> list[Action]:
        """Close the questions and answers that the previous process left open, since their calls no longer exist."""
        actions: list[Action] = []
        for row in rows:
            if row.state.is_open and row.kind == Kind.ASK:
                actions += self._no_waiter(row, "restarted", now)
            elif row.state is InboxState.WAITING:
                actions += self._ledger.finish_undelivered(row, now, InboxState.FAILED, TOO_LATE)
            elif row.state.is_open:
                reason = "offered" if row.state is InboxState.OFFERED else "crashed"
                actions += self._ledger.finish(row, now, InboxState.UNCONFIRMED, reason=reason)
            elif not row.notified:
                actions += self._receipts.enqueue(row, now)
        return actions

    # --- incoming questions

    def arrive(self, message: VerifiedEnvelope, gid: Gid, now: Now) -> list[Action]:
        """Offer a question to a listener, or fail it with NO_WAITER."""
        row = msgspec.structs.replace(
            self._inbox.intake.control_row(message, gid, now),
            when=CALL,
            notified=not self._receipts.is_remote(message.envelope.host),
        )
        commit = StoreMessage(row, message.header, message.body, message.sig, message.proof)
        if self._ledger.is_full(gid) or sum(1 for _ in self.open_questions(gid)) >= MAX_OPEN_QUESTIONS:
            return [commit, *self._no_waiter(row, BACKLOG, now)]
        if alerts := self._inbox.loop_guard.check_question_depth(row):
            return [commit, *alerts, *self._no_waiter(row, LOOP, now)]
        if not self._is_listening(gid, row.sender, now) and not self._task_questions.may_keep(row):
            return [commit, *self._no_waiter(row, "", now)]
        match self._inbox.gate.check(row, now):
            case Hold(until=None):  # questions are not held indefinitely; report the reason to the asker
                return [commit, *self._no_waiter(row, PAUSED, now)]
        self._ledger.enqueue(row, now)
        offered = self._offer(row, now)
        current = self._ledger.rows.get(row.key)
        if current is None:  # the gate has ended it, and queued its receipt
            return [commit, *offered]
        self._arm(current, now)
        actions = [commit, *offered, *self._receipts.enqueue(current, now)]
        return [*actions, *self._attend(current, now)] if current.state is InboxState.WAITING else actions

    def _attend(self, row: InboxRow, now: Now) -> list[Action]:
        """Keep a task question, and end any other that has lost its listener."""

        def check_listener(row: InboxRow, now: Now) -> list[Action]:
            is_unheard = row.state is InboxState.WAITING and not self._is_listening(row.gid, row.sender, now)
            return self._no_waiter(row, "", now) if is_unheard else []

        return self._task_questions.attend(row, check_listener, now)

    def open_questions(self, gid: Gid) -> Iterable[InboxRow]:
        """Iterate over the unanswered questions addressed to `gid`."""
        return (row for row in self._ledger.rows.values() if row.gid == gid and row.kind == Kind.ASK)

    def _is_listening(self, gid: Gid, sender: Gid, now: Now) -> bool:
        if self._calls.listener(gid, sender) or self._calls.pull_for(gid, sender) or gid in self._listeners.values():
            return True
        return self._last_poll_end(gid) + REPOLL_GRACE_S > now.mono

    def _last_poll_end(self, gid: Gid) -> float:
        return max((at for listener, at in self._between_polls.values() if listener == gid), default=float("-inf"))

    def _offer(self, row: InboxRow, now: Now) -> list[Action]:
        if wait := self._calls.listener(row.gid, row.sender):
            return self._offer_to(wait, now)
        pull = self._calls.pull_for(row.gid, row.sender)
        return self._inbox.pull_delivery.pull(pull, now) if pull else []

    def _offer_to(self, wait: WaitCall, now: Now) -> list[Action]:
        actions = self._inbox.pull_delivery.offer_questions(wait, now)
        if not self._calls.is_waiting(wait.call):  # the call returned the question; its client will poll again
            self._between_polls[wait.session] = (wait.gid, now.mono)
            self._pending_asks.poll_ended(wait, now)
        return actions

    # --- the recipient's calls

    def call_began(self, call: WaitCall | PullCall, now: Now) -> list[Action]:
        """Offer a new call the questions that arrived between its client's polls."""
        self._between_polls.pop(call.session, None)
        if not isinstance(call, WaitCall):
            return []
        is_pending = any(row.kind == Kind.ASK for row in self._ledger.queue(call.gid).in_order(when=CALL))
        return self._offer_to(call, now) if is_pending else []

    def listen(self, session: str, gid: Gid) -> None:
        """Count a client as listening until its session ends."""
        self._listeners[session] = gid

    def session_gone(self, session: str) -> None:
        self._listeners.pop(session, None)

    def call_again(self, event: CallAgain, now: Now) -> None:
        """Count a client as listening for the next `REPOLL_GRACE_S` seconds."""
        self._between_polls = {
            name: (gid, at) for name, (gid, at) in self._between_polls.items() if at + REPOLL_GRACE_S > now.mono
        }
        self._between_polls[event.session] = (event.gid, now.mono)

    # --- answering

    def answer(self, event: AnswerRequested, now: Now) -> list[Action]:
        """Validate and send a local client's answer to a question."""
        named = self._ledger.get(event.question.key) or event.question
        question = open_copy(named, self.open_questions(named.gid))
        if (replayed := self._keys.replay(event, (question.sender,), question.msg_id)) is not None:
            return replayed
        if refused := self._validate(event, question, now):
            return [refused]
        if question.from_host != self._me.host:
            return self._answer(event, question, None, now)

        def on_loaded(_: Sequence[InboxRow | None], sent: Sequence[SentRow | None], now: Now) -> list[Action]:
            return self._answer(event, question, sent[0], now)

        return self._loader.look_up((), (question.key,), on_loaded, now)

    def _answer(self, event: AnswerRequested, question: InboxRow, sent: SentRow | None, now: Now) -> list[Action]:
        envelope = message(
            self._me,
            Kind.ANSWER,
            self._roster.entities[event.sender],
            question.sender,
            msg_id=event.msg_id,
            trace_id=question.trace_id,
            expires_in_ms=default_lifetime_ms(Kind.ANSWER),
            now=now,
            re=question.msg_id,
            turn_id=TurnId(question.turn_id),
            depth=question.depth + 1,
        )
        actions = self._immediate.send(
            event.call,
            envelope,
            event.body,
            question.sender,
            question.from_host,
            lambda answer, now: self._pending_asks.receive_answer(answer, question.sender, sent, now),
            now,
            functools.partial(self._keys.register, event.key, event.sender),
        )
        return [*self._end(question, InboxState.DRAINED, "", now, via="answer"), *actions]

    def _validate(self, event: AnswerRequested, question: InboxRow, now: Now) -> Fail | None:
        call = event.call
        if question.kind != Kind.ASK:
            hint, tool_hint = "fleettrio reply ID 'TEXT'", "use fleet_reply with the same id"
            return Fail(call, USAGE, "not-a-question", "that message is not a question", hint, tool_hint=tool_hint)
        if question.gid != event.sender or event.sender not in self._roster.entities:
            name = self._roster.address(question.gid, self._me.host)
            return Fail(call, FAILED, "not-yours", f"only the question's recipient, {name}, can answer it")
        if question.state.is_final and question.state is not InboxState.DRAINED:
            detail = question.reason or str(question.state)
            text = f"too late to answer: the asker is no longer waiting ({detail})"
            return Fail(call, EXPIRED if question.state is InboxState.EXPIRED else FAILED, TOO_LATE, text)
        if failed := check_body(call, event.body, self._body_limit, "answer"):
            return failed
        if question.from_host == self._me.host and question.sender not in self._roster.entities:
            return Fail(call, FAILED, "recipient-gone", "cannot answer: the asker is no longer on this host")
        return self._immediate.check_sendable(call, Kind.ANSWER, question.from_host, now)

    # --- ending a question

    def abandoned(self, tag: Tag, message: VerifiedEnvelope, now: Now) -> list[Action]:
        """Withdraw a question on ABANDONED. A host can abandon only its own questions."""
        envelope = message.envelope
        body = TurnNotice.from_bytes(message.body)
        key = (envelope.re or MsgId(""), Gid(body.gid))

        def on_loaded(rows: Sequence[InboxRow | None], _: Sequence[SentRow | None], now: Now) -> list[Action]:
            row = self._ledger.get(key) or rows[0]
            if row is None and key[1] in self._roster.entities:
                tombstone = abandoned_tombstone(key, envelope, ABANDONED, now)
                self._ledger.recent.put(key, tombstone)
                return [RecordInbox(tombstone), Ack(tag)]
            if row is None or row.from_host != envelope.host or row.turn_id != envelope.turn_id:
                note = AppendJournal("not-party", key[0], key[1], envelope.trace_id, envelope.host, ABANDONED)
                return [note, Reject(tag)]
            return [*self._end(row, InboxState.RECALLED, ABANDONED, now), Ack(tag)]

        return self._loader.look_up((key,), (), on_loaded, now)

    def abandoned_locally(self, question: SentRow, now: Now) -> list[Action]:
        """Withdraw a question that an asker on this host has abandoned."""
        row = self._ledger.rows.get(question.key)
        return self._end(row, InboxState.RECALLED, ABANDONED, now) if row else []

    def on_timer(self, name: tuple[str, ...], now: Now) -> list[Action]:
        """End a question that has expired or lost its listener. Otherwise restart its timer."""
        key = (MsgId(name[0]), Gid(name[1]))
        if (row := self._ledger.rows.get(key)) is None:
            return self._task_questions.ended(key, now)
        if row.expires_at <= now.wall:
            return self._end(row, InboxState.EXPIRED, "", now)
        self._arm(row, now)
        return self._attend(row, now)

    def _arm(self, row: InboxRow, now: Now) -> None:
        grace_end = self._last_poll_end(row.gid) + REPOLL_GRACE_S
        check_at = grace_end if row.state is InboxState.WAITING and grace_end > now.mono else now.mono + REPOLL_GRACE_S
        self._timers.set(("question", row.msg_id, row.gid), min(at_wall(row.expires_at, now), Seconds(check_at)))

    def _no_waiter(self, row: InboxRow, detail: str, now: Now) -> list[Action]:
        return self._end(row, InboxState.FAILED, NO_WAITER, now, detail=detail, notify=True)

    def _end(
        self,
        row: InboxRow,
        state: InboxState,
        reason: str,
        now: Now,
        *,
        detail: str = "",
        via: str = "",
        notify: bool = False,
    ) -> list[Action]:
        if not row.state.is_open:
            return []
        self._inbox.pull_delivery.forget(row)
        self._timers.cancel(("question", row.msg_id, row.gid))
        ended = self._ledger.finish(row, now, state, reason=reason, detail=detail, via=via, send_receipt=notify)
        return [*ended, *self._task_questions.ended(row.key, now), *self._ledger.check_full(row.gid, now)]
