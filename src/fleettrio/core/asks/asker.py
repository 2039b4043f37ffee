"""The asking side of ASK and ANSWER: send a question, then track it until it is answered or ends.

    (nothing) ──ask──► pending ──ANSWER──► answered
                         ├──the recipient is not listening──► failed(no-waiter)
                         ├──expiresAt──► expired
                         ├──broker link lost, and the recipient's host never got it──► failed(lost-with-broker)
                         ├──either host is revoked──► failed(host-revoked)
                         └──client disconnects, no poll for 90 s, agent's turn ends, daemon restarts──► abandoned

Rules:
1. A question is valid only while the asker waits. If the asker gives up, this host sends ABANDONED until the broker
   confirms it, and the recipient's host withdraws the question.
2. The first ANSWER wins and becomes the result of the current or next poll. It is injected as a message only if the
   asker cannot wait in a call, and only while the ask is pending.
3. An ANSWER to an ask that has ended or is already answered is dropped, and its sender gets TOO_LATE. An ANSWER from an
   entity that was not asked is refused as `not-party`.
4. A waiting call is better evidence than the agent's screen, so status observations never end an ask that has one.
"""

import functools
from collections.abc import Callable, Iterable, Sequence
from typing import Protocol

import msgspec

from fleettrio.core.asks.task_questions import with_task
from fleettrio.core.control.client import ImmediateSender
from fleettrio.core.fleet.roster import Roster, UnknownRecipient
from fleettrio.core.inbound.gate import Decision, End, is_barred
from fleettrio.core.inbound.inbox import Inbox
from fleettrio.core.model.actions import Action, Fail, RecordKey, RecordSent, Resolve, StoreMessage
from fleettrio.core.model.calls import Accepted, CallRegistry, WaitCall, not_attached
from fleettrio.core.model.depth import HopContext
from fleettrio.core.model.endings import HOST_REVOKED
from fleettrio.core.model.envelopes import GatewayIdentity, check_body, message, sent_row
from fleettrio.core.model.events import AgentSeen
from fleettrio.core.model.handlers import Refused
from fleettrio.core.model.kinds import LIVE_KINDS
from fleettrio.core.model.requests import AnswerRequested, AskRequested, CallAgain, CallEnded, CancelRequested
from fleettrio.core.model.rows import (
    CALL,
    Entity,
    InboxRow,
    InboxState,
    Key,
    Owed,
    SentRow,
    SentState,
    Source,
)
from fleettrio.core.model.timers import Timers, at_wall
from fleettrio.core.receipts.abandoned import AbandonNotifier
from fleettrio.core.state.ledger import Ledger
from fleettrio.core.state.outbox import Outbox
from fleettrio.core.state.outcomes import is_open
from fleettrio.core.state.receipt_queue import BACKLOG, NO_WAITER, TOO_LATE
from fleettrio.errors import FAILED, USAGE
from fleettrio.ids import Gid, MsgId, Now, Seconds, WallMs
from fleettrio.wire.envelope import Kind, default_lifetime_ms, encode_envelope, longest_lifetime_ms
from fleettrio.wire.kinds import format_duration_ms
from fleettrio.wire.signing import VerifiedEnvelope

ABANDONED = "abandoned"
LOST = "lost-with-broker"
POLL_S = 90.0
"""An ask is abandoned if its client does not poll again within this time."""


class Keys(Protocol):
    """The idempotency keys that questions and answers share with other messages (`core.outbound.idempotency`)."""

    def replay(
        self, event: AskRequested | AnswerRequested, to: Sequence[str], re: MsgId | None = None
    ) -> list[Action] | None: ...

    def register(self, key: str, sender: Gid, rows: dict[Key, SentRow]) -> RecordKey | None: ...


class _PendingAsk(msgspec.Struct):
    key: Key
    """The question's msgId and its recipient."""
    gid: Gid
    """The asker."""
    expires_at: WallMs
    has_call: bool
    call: int | None = None
    """The call that is currently waiting, if any."""
    session: str = ""
    """Client session of the latest call. Empty if that call told the client to poll again."""
    poll_deadline: Seconds = Seconds(0.0)
    """Deadline for the next poll."""
    answer: Key | None = None


class PendingAsks:
    """Tracks the questions sent from this host whose askers are waiting for an answer."""

    def __init__(
        self,
        me: GatewayIdentity,
        roster: Roster,
        outbox: Outbox,
        inbox: Inbox,
        calls: CallRegistry,
        timers: Timers,
        abandon_notifier: AbandonNotifier,
    ) -> None:
        self._me = me
        self._roster = roster
        self._outbox = outbox
        self._inbox = inbox
        self._ledger = inbox.ledger
        self._calls = calls
        self._timers = timers
        self._abandon_notifier = abandon_notifier
        self._asks: dict[Key, _PendingAsk] = {}
        self.maybe_lost: set[Key] = set()
        """Open questions and answers from an earlier broker session, which the broker may have lost."""

    # --- the asker's calls

    def begin(self, key: Key, event: AskRequested, expires_at: WallMs, now: Now) -> None:
        """Start tracking a question that is about to be sent."""
        ask = _PendingAsk(key, event.sender, expires_at, event.has_call)
        ask.session = event.session if event.has_call else ""
        ask.poll_deadline = Seconds(now.mono + POLL_S)
        self._asks[key] = ask
        self._arm(ask, now)

    def poll_started(self, wait: WaitCall, now: Now) -> None:
        """Link a new waiting call to the asks that it waits for."""
        for ask in self._find(wait.rows):
            ask.call, ask.session = wait.call, wait.session
            self._arm(ask, now)

    def poll_ended(self, wait: WaitCall, now: Now) -> None:
        """Unlink a completed call from its asks, and give the client `POLL_S` to poll again."""
        for ask in self._find(wait.rows):
            ask.call, ask.poll_deadline = None, Seconds(now.mono + POLL_S)
            self._arm(ask, now)

    def call_ended(self, event: CallEnded, now: Now) -> list[Action]:
        """Unlink a cancelled call. If its client has disconnected, abandon that client's asks."""
        actions: list[Action] = []
        for ask in list(self._asks.values()):
            if event.call is not None and ask.call == event.call:
                ask.call, ask.poll_deadline = None, Seconds(now.mono + POLL_S)
                self._arm(ask, now)
            if event.gone and ask.session == event.session:
                actions += self._end(ask, ABANDONED, "the asking command exited", now)
        return actions

    def call_again(self, event: CallAgain) -> None:
        """Unlink asks from their client session, since the next poll may use a new connection."""
        for ask in self._asks.values():
            if ask.session == event.session:
                ask.session = ""

    def _find(self, rows: Iterable[Key]) -> list[_PendingAsk]:
        return [ask for key in rows if (ask := self._asks.get(key)) is not None]

    # --- incoming answers

    def receive_answer(self, message: VerifiedEnvelope, gid: Gid, question: SentRow | None, now: Now) -> list[Action]:
        """Accept an ANSWER to `question`, which is None if this host has no such message.

        Raises `Refused` if the answer does not match a question that `gid` sent to the answering entity.
        """
        envelope = message.envelope
        if (
            question is None
            or question.kind != Kind.ASK
            or question.sender != gid
            or not envelope.turn_id
            or question.turn_id != envelope.turn_id
        ):
            raise Refused("not-party", "the answer matches no question addressed to its sender")
        ask = self._asks.get(question.key)
        row = self._inbox.intake.control_row(message, gid, now)
        commit = StoreMessage(row, message.header, message.body, message.sig, message.proof)
        if ask is None or ask.answer or not is_open(question):
            detail = "answered" if question.answered_by or (ask and ask.answer) else ""
            return [commit, *self._ledger.finish(row, now, InboxState.FAILED, reason=TOO_LATE, detail=detail)]
        if is_barred(end := self._inbox.gate.check(row, now)):
            failed = self._ledger.finish(row, now, end.state, reason=end.reason, detail=end.detail)
            return [commit, *failed, *self._end(ask, end.reason, "a run's agent takes no answer from it", now)]
        row = msgspec.structs.replace(row, when=CALL if ask.has_call else "now")
        ask.answer = (row.msg_id, gid)
        self._ledger.enqueue(row, now)
        return [
            msgspec.structs.replace(commit, row=row),
            *self._deliver(ask, row, now),
            *self._outbox.answered(question, row.msg_id, now),
        ]

    def _deliver(self, ask: _PendingAsk, row: InboxRow, now: Now) -> list[Action]:
        """Deliver an answer to the asker.

        This must run before the question is marked answered, which would complete the waiting call without the answer.
        """
        if ask.has_call:
            wait = self._calls.answer_wait(row.gid, row.re, row.sender)
            if wait is None:
                return []
            self.poll_ended(wait, now)
            return self._inbox.pull_delivery.offer_replies(wait, [row], now)
        entity = self._roster.entities[row.gid]
        if entity.takes == "push":
            return self._inbox.push_delivery.pump(row.gid, now)
        pull = self._calls.pull_for(row.gid, row.sender)
        return self._inbox.pull_delivery.pull(pull, now) if pull else []

    def check(self, row: InboxRow, now: Now) -> Decision | None:
        """Fail an answer whose ask is no longer pending. This is a delivery policy for `core.inbound.gate`."""
        if row.re is None or row.kind != Kind.ANSWER or (row.re, row.sender) in self._asks:
            return None
        return End(InboxState.FAILED, TOO_LATE)

    def on_absent(self, row: SentRow, now: Now) -> list[Action]:
        """Handle a report that the recipient's host has not received a question or answer.

        The message counts as lost only if it was sent in an earlier broker session. Otherwise it may be in transit.
        """
        key = row.key
        if key not in self.maybe_lost:
            return []
        self.maybe_lost.discard(key)
        if not is_open(row):
            return []
        if ask := self._asks.get(key):
            return self._end(ask, LOST, f"the broker link dropped and {row.to_host} never received it", now)
        return self._outbox.lost(row, LOST, f"{row.to_host} never received it", now)

    # --- ending an ask

    def start(self, rows: Iterable[SentRow], now: Now) -> list[Action]:
        """Abandon the asks of the previous process and resend its unconfirmed ABANDONED messages."""
        actions: list[Action] = []
        for row in rows:
            if row.owes is Owed.ABANDONED:
                actions += self._abandon_notifier.notify(row, now)
            elif row.kind == Kind.ANSWER and is_open(row):
                self.maybe_lost.add(row.key)
            elif row.kind == Kind.ASK and is_open(row):
                actions += self._close(self._outbox.latest(row), ABANDONED, "restarted", now)
        return actions

    def session_closed(self) -> None:
        """Mark all open questions and answers that went through the broker as possibly lost."""
        self.maybe_lost = {
            row.key
            for row in self._outbox.open_rows()
            if row.kind in LIVE_KINDS and self._roster.needs_broker(row.to_host)
        }

    def on_agent_seen(self, before: Entity, event: AgentSeen, now: Now) -> list[Action]:
        """Abandon an agent's asks when its turn or session ends, except those that wait in a call (rule 4)."""
        was_working = before.shown and before.status == "working"  # observed, not merely assumed
        is_idle = was_working and event.status == "idle"
        is_over = is_idle or event.status in ("away", "stopping", "gone")
        asks = [ask for ask in self._asks.values() if is_over and ask.gid == before.gid and not ask.has_call]
        return [action for ask in asks for action in self._end(ask, ABANDONED, "the asker's turn ended", now)]

    def hosts_revoked(self, now: Now) -> list[Action]:
        """End the open questions that a revocation keeps from being answered."""
        questions = filter(None, map(self._outbox.get, list(self._asks)))
        ended = [row.key for row in questions if is_open(row) and self._roster.is_cut_off(row.to_host)]
        return [action for key in ended for action in self._end(self._asks[key], HOST_REVOKED, "", now)]

    def cancel(self, event: CancelRequested, now: Now) -> list[Action]:
        """Abandon an ask at the asker's request."""
        key = event.row.key
        ask = self._asks.get(key)
        ended = self._end(ask, ABANDONED, "", now) if ask else []
        return [*ended, Resolve(event.call, Accepted((self._outbox.latest(event.row),)))]

    def on_timer(self, name: tuple[str, ...], now: Now) -> list[Action]:
        """End an ask that has expired or whose client has stopped polling. Otherwise restart its timer."""
        ask = self._asks.get((MsgId(name[0]), Gid(name[1])))
        if ask is None:
            return []
        if ask.expires_at <= now.wall:
            return self._end(ask, "", "", now)
        if ask.has_call and ask.call is None and ask.poll_deadline <= now.mono:
            return self._end(ask, ABANDONED, f"the client did not poll for {POLL_S:.0f} s", now)
        self._arm(ask, now)
        return []

    def on_store_recovered(self, now: Now) -> list[Action]:
        """End the questions whose end the store failed to record, and let those whose answer it lost take one."""
        actions: list[Action] = []
        for row in [row for row in self._outbox.rows.values() if row.kind == Kind.ASK]:
            if ask := self._asks.get(row.key):
                ask.answer = ask.answer if row.answered_by else None
            else:
                actions += self._close(row, "" if row.expires_at <= now.wall else ABANDONED, "", now)
        return actions

    def _arm(self, ask: _PendingAsk, now: Now) -> None:
        deadline = at_wall(ask.expires_at, now)
        if ask.has_call and ask.call is None:
            deadline = min(deadline, ask.poll_deadline)
        self._timers.set(("turn", *ask.key), deadline)

    def _end(self, ask: _PendingAsk, reason: str, detail: str, now: Now) -> list[Action]:
        """End a pending ask. An empty `reason` means that it expired."""
        del self._asks[ask.key]
        self._timers.cancel(("turn", *ask.key))
        if ask.answer is not None:
            row = self._ledger.rows.get(ask.answer)
            if row is None or row.state is not InboxState.WAITING:
                return []
            return self._ledger.finish_undelivered(row, now, InboxState.FAILED, TOO_LATE)
        question = self._outbox.get(ask.key)
        return self._close(question, reason, detail, now) if question is not None and is_open(question) else []

    def _close(self, question: SentRow, reason: str, detail: str, now: Now) -> list[Action]:
        if not reason:
            return self._outbox.finish_ask(question, SentState.EXPIRED, "", "", now)
        closed = self._outbox.finish_ask(question, SentState.FAILED, reason, detail, now, owes=Owed.ABANDONED)
        return [*closed, *self._abandon_notifier.notify(self._outbox.latest(question), now)]


class Asker:
    """Validates and sends the questions of local clients.

    The recipient must be able to answer now: it cannot be the asker itself, and its host must be online. A question to
    a full inbox fails without being sent, because it would sit unseen behind the backlog.
    """

    def __init__(
        self,
        me: GatewayIdentity,
        roster: Roster,
        immediate: ImmediateSender,
        ledger: Ledger,
        pending_asks: PendingAsks,
        task_from: Callable[[Gid, Gid], MsgId | None],
        step: Callable[[Entity], HopContext],
        keys: Keys,
        body_limit: int,
        *,
        deliver_locally: Callable[[VerifiedEnvelope, Gid, Now], list[Action]],
    ) -> None:
        self._me = me
        self._roster = roster
        self._immediate = immediate
        self._ledger = ledger
        self._pending_asks = pending_asks
        self._task_from = task_from
        self._step = step
        self._keys = keys
        self._body_limit = body_limit
        self._deliver_locally = deliver_locally

    def ask(self, event: AskRequested, now: Now) -> list[Action]:
        """Send a question and register it as pending, or fail the call."""
        if (replayed := self._keys.replay(event, (event.to,))) is not None:
            return replayed
        sender = self._roster.entities.get(event.sender)
        if sender is None:
            return [not_attached(event.call)]
        target = self._roster.resolve(event.to)
        if isinstance(target, UnknownRecipient):
            return [Fail(event.call, FAILED, "no-such-recipient", target.message, target.hint, target.tool_hint)]
        if target.gid == sender.gid:
            text = "you cannot send a question to yourself"
            hint, tool_hint = "run `fleettrio list` to find a recipient", "call fleet_list to find a recipient"
            return [Fail(event.call, USAGE, "own-question", text, hint, tool_hint=tool_hint)]
        if refused := self._validate(event) or self._immediate.check_sendable(event.call, Kind.ASK, target.host, now):
            return [refused]
        step = event.step or self._step(sender)
        task = self._task_from(sender.gid, target.gid) if sender.is_model else None
        envelope = message(
            self._me,
            Kind.ASK,
            sender,
            target.gid,
            msg_id=event.msg_id,
            trace_id=step.trace_id or event.trace_id,
            expires_in_ms=event.expires_in_ms or default_lifetime_ms(Kind.ASK),
            now=now,
            depth=step.depth,
            turn_id=with_task(event.turn_id, task) if task else event.turn_id,
        )
        register_key = functools.partial(self._keys.register, event.key, event.sender)
        if self._is_full(target.gid):
            row = sent_row(envelope, encode_envelope(envelope), event.body, target.gid, target.host)
            failed = msgspec.structs.replace(
                row, state=SentState.FAILED, reason=NO_WAITER, detail=BACKLOG, said_by=Source.OWN
            )
            keyed = register_key({failed.key: failed})
            record = RecordSent(failed, body=event.body)
            return [*([keyed] if keyed else []), record, Resolve(event.call, Accepted((failed,)))]
        self._pending_asks.begin((event.msg_id, target.gid), event, envelope.expires_at, now)
        return self._immediate.send(
            event.call,
            envelope,
            event.body,
            target.gid,
            target.host,
            lambda question, now: self._deliver_locally(question, target.gid, now),
            now,
            register_key,
        )

    def _validate(self, event: AskRequested) -> Action | None:
        max_ms = longest_lifetime_ms(Kind.ASK)
        if event.expires_in_ms is not None and not 0 < event.expires_in_ms <= max_ms:
            text = f"the timeout of a question must be positive and at most {format_duration_ms(max_ms)}"
            return Fail(
                event.call, USAGE, "lifetime", text, "use a shorter --timeout", tool_hint="use a shorter timeout_s"
            )
        return check_body(event.call, event.body, self._body_limit, "question")

    def _is_full(self, gid: Gid) -> bool:
        other = self._roster.remote_entities.get(gid)
        return self._ledger.is_full(gid) or (other is not None and other.full)
