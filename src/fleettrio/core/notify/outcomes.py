"""Tell the sender of a request that it gets no answer: it failed, expired, ended, or is in doubt and given up.

    outcome ──a call returns it──► told
       └──► notice in the sender's inbox ──delivered──► told
                 └──a later call returns the outcome, or the outcome no longer holds──► withdrawn

Rules:
1. The notice is a message from this gateway, and is committed with the outcome. A model's has the request's id as
   `re`, so it continues a task as the reply would. The operator's has none, or a script could take it for the answer.
2. Nobody is told of their own cancellation or interrupt, or of a copy that lost its claim to another. A script gets a
   message only for another party's interrupt. For any sender but a model, the operator is notified.
3. A pull returns the operator's undelivered messages as failures (`core.notify.failures`), in place of their notices.
4. An inbox holds `MAX_NOTICES` for each task, and as many for no task. One more says that later ones are left out.
5. While more than `BATCH` of a model's requests are open, its notices wake it at doubling intervals.
"""

import itertools
from collections.abc import Callable, Iterable, Sequence

import msgspec

from fleettrio.core.control.claims import CLAIMED_BY
from fleettrio.core.fleet.roster import Roster
from fleettrio.core.inbound.gate import Hold
from fleettrio.core.inbound.inbox import Inbox
from fleettrio.core.model.actions import Action, RecordInbox, RecordSent, Resolve
from fleettrio.core.model.calls import NO_CALL, Accepted, CallRegistry, WaitResult
from fleettrio.core.model.depth import HopContext
from fleettrio.core.model.endings import INTERRUPTED, end_reason
from fleettrio.core.model.envelopes import GatewayIdentity, claim_of
from fleettrio.core.model.notices import queued_notice, request_of, subject_of
from fleettrio.core.model.outcome import UNDELIVERED_STATES, Outcome, has_failed, may_get_reply, outcome_of
from fleettrio.core.model.rows import Answer, Entity, InboxRow, InboxState, Key, SentRow
from fleettrio.core.notify.failures import Failures
from fleettrio.core.notify.operator import OperatorAlerts
from fleettrio.core.notify.request_counts import RequestCounts
from fleettrio.core.outbound.scheduler import Scheduler
from fleettrio.core.state.recent import Recent
from fleettrio.core.tasks.open_tasks import OpenTasks
from fleettrio.core.tasks.requests import name_of
from fleettrio.ids import Gid, MsgId, Now, WallMs, short_id
from fleettrio.wire.envelope import Kind, decode_envelope

MAX_NOTICES = 50
BATCH = 10
FIRST_INTERVAL_MS, MAX_INTERVAL_MS = 5_000, 600_000
_WHAT_HAPPENED = {
    Outcome.FAILED: "it was not delivered",
    Outcome.EXPIRED: "it expired before it was delivered",
    Outcome.UNKNOWN: "it was probably not delivered, but that host has yet to confirm it",
    Outcome.UNCONFIRMED: "it may or may not have been delivered, so sending it again may repeat the work",
}
_LEFT_OUT = (
    "Later requests that get no answer are not reported until you have read these notices. Do not assume that they"
    " succeeded: check each with `fleettrio inbox --sent` or fleet_trace."
)


class _Pace(msgspec.Struct, frozen=True):
    """When notices may wake a model again, and the interval that ends then."""

    at: WallMs = WallMs(0)
    interval_ms: int = 0


class OutcomeNotices:
    """Reads the actions of each batch, because a request can end in many places."""

    def __init__(
        self,
        me: GatewayIdentity,
        roster: Roster,
        inbox: Inbox,
        calls: CallRegistry,
        tasks: OpenTasks,
        scheduler: Scheduler,
        failures: Failures,
        alerts: OperatorAlerts,
        *,
        is_own_interrupt: Callable[[SentRow, Now], bool],
    ) -> None:
        self._me = me
        self._roster = roster
        self._inbox = inbox
        self._ledger = inbox.ledger
        self._calls = calls
        self._tasks = tasks
        self._scheduler = scheduler
        self._failures = failures
        self._alerts = alerts
        self._is_own_interrupt = is_own_interrupt
        self.open_requests = RequestCounts(roster)
        self._notices: dict[Key, Key] = {}
        """The notice about each request. Only the ledger says whether it is still queued."""
        self._awaited: dict[int, list[Key]] = {}
        """The requests with a notice that each pending wait includes. It shows them even if it times out."""
        self._rivals = Recent[set[Key]]()
        """For each copy of a message with a claim, the copies that have not been refused it."""
        self._paces: dict[Gid, _Pace] = {}
        self._numbers = itertools.count()

    def start(self, received: Iterable[InboxRow], sent: Iterable[SentRow]) -> None:
        """Restore the queued notices and the open requests."""
        self._notices = {request: row.key for row in received if (request := request_of(row, self._me.gid))}
        for row in sent:
            if row.wants_reply:
                self.open_requests.update(row)

    def settle(self, actions: Sequence[Action], now: Now) -> list[Action]:
        """Finish a batch: queue and withdraw notices, and start their delivery, which can end other requests."""
        if self._notices:
            if next(reversed(self._notices.values())) not in self._ledger.rows:
                self._notices.popitem()
            return self._settle(actions, now)
        for action in actions:
            if type(action) is RecordSent and action.row.wants_reply and self._is_followed(action.row):
                return self._settle(actions, now)
        return []

    def before_pull(self, gid: Gid, now: Now) -> list[Action]:
        """Withdraw the notices of the failures that a pull is about to return."""
        return self._withdraw([row.key for row in self._failures.unreported(gid)], now) if self._notices else []

    def check(self, row: InboxRow, now: Now) -> Hold | None:
        """Hold a notice while more are likely to follow. This is a delivery policy for `core.inbound.gate`."""
        if not self._paces or (pace := self._paces.get(row.gid)) is None or now.wall >= pace.at:
            return None
        if self.open_requests.count(row.gid) <= BATCH or not request_of(row, self._me.gid):
            return None
        return Hold("more outcomes of its requests are being collected", allows_overtaking=True, until=pace.at)

    # --- reading a batch

    def _is_followed(self, row: SentRow) -> bool:
        """Return whether a change to a request can matter while no notice is queued."""
        if row.state in UNDELIVERED_STATES or (row.answer and row.answer is Answer.ENDED) or claim_of(row):
            return True
        return row.sender in self._roster.entities and self._roster.entities[row.sender].harness != ""

    def _settle(self, actions: Sequence[Action], now: Now) -> list[Action]:
        outcomes: dict[Key, SentRow] = {}
        known: list[Key] = []
        for action in actions:
            if type(action) is RecordSent:
                if action.row.wants_reply:
                    self._on_changed(action, outcomes, known)
            elif type(action) is Resolve:
                self._on_result(action, outcomes, known)
            elif self._notices and type(action) is RecordInbox and action.row.state is InboxState.INJECTING:
                self._on_delivering(action.row, now)
        added = self._withdraw(known, now) if known else []
        if not outcomes:
            return added
        self._notices = {request: key for request, key in self._notices.items() if key in self._ledger.rows}
        self._awaited = {call: keys for call, keys in self._awaited.items() if self._calls.is_waiting(call)}
        added += [action for row in outcomes.values() for action in self._tell(row, now)]
        added += self._inbox.intake.end_batch(now)
        return [*added, *self._settle(added, now)]

    def _on_changed(self, action: RecordSent, outcomes: dict[Key, SentRow], known: list[Key]) -> None:
        row, before = action.row, action.before
        self.open_requests.update(row)
        if _has_no_answer(row):
            if before is None or not _has_no_answer(before) or row.key in outcomes:
                outcomes[row.key] = row
        elif self._notices or outcomes:
            outcomes.pop(row.key, None)
            known.append(row.key)

    def _on_result(self, action: Resolve, outcomes: dict[Key, SentRow], known: list[Key]) -> None:
        result = action.result
        if result is None:
            known += self._awaited.pop(action.call, ())
        elif (type(result) is Accepted or type(result) is WaitResult) and action.call != NO_CALL:
            if len(result.rows) > 1 and type(result) is Accepted and claim_of(result.rows[0]):
                self._note_rivals(result.rows)
            for row in result.rows:
                if self._notices:
                    known.append(row.key)  # if it has no outcome, it is being retried
                if outcomes and _has_no_answer(row):
                    outcomes.pop(row.key, None)

    def _note_rivals(self, copies: Sequence[SentRow]) -> None:
        rivals = {row.key for row in copies if row.reason != CLAIMED_BY}
        for key in rivals:
            self._rivals.put(key, rivals)

    def _lost_to_a_copy(self, row: SentRow) -> bool:
        rivals = self._rivals.get(row.key) if row.reason == CLAIMED_BY else None
        if rivals:
            rivals.discard(row.key)
        return bool(rivals)

    def _on_delivering(self, row: InboxRow, now: Now) -> None:
        pace = self._paces.get(row.gid, _Pace())
        if not request_of(row, self._me.gid):
            return
        if self.open_requests.count(row.gid) <= BATCH:
            self._paces.pop(row.gid, None)
        elif now.wall >= pace.at:
            interval_ms = min(2 * pace.interval_ms or FIRST_INTERVAL_MS, MAX_INTERVAL_MS)
            self._paces[row.gid] = _Pace(WallMs(now.wall + interval_ms), interval_ms)

    # --- notices

    def _withdraw(self, requests: Iterable[Key], now: Now) -> list[Action]:
        keys = filter(None, map(self._notices.get, requests))
        return [action for key in keys for action in self._ledger.withdraw_notice(key, now)]

    def _tell(self, row: SentRow, now: Now) -> list[Action]:
        sender, is_failure = self._roster.entities.get(row.sender), has_failed(row)
        is_scheduled = row.is_unassigned and not row.pool  # the scheduler has warned its sender
        if sender is None or row.is_head or row.kind not in (Kind.SEND, Kind.BROADCAST) or is_scheduled:
            return []
        if self._lost_to_a_copy(row) or (not is_failure and self._is_own_interrupt(row, now)):
            return []
        wait, actions = self._calls.answer_wait(row.sender, row.msg_id, row.gid), list[Action]()
        if sender.is_model or (sender.gid == self._me.human and not (is_failure and self._calls.pulls_of(sender.gid))):
            actions = self._queue(row, sender, now)
        elif end_reason(row.reason, row.detail) == INTERRUPTED:
            recipient = self._roster.address(row.gid, row.to_host)
            text = (
                f"{recipient} was interrupted while working on your task {short_id(row.msg_id)}; do not expect a reply"
            )
            actions = self._scheduler.warn(row.sender, subject_of(row.key), text, HopContext(1, row.trace_id), now)
        if wait:
            self._awaited.setdefault(wait.call, []).append(row.key)
        elif not (sender.is_model or is_failure):  # `OperatorAlerts` finds every failure by itself
            actions += self._alerts.on_no_answer(row, self._notices.get(row.key), now)
        return actions

    def _queue(self, row: SentRow, sender: Entity, now: Now) -> list[Action]:
        name = name_of(row)
        tasks = {task.row.msg_id for task in self._tasks.of(sender.gid) if task.pending.waits_for(name)}
        if (count := self._count(sender.gid, tasks)) > MAX_NOTICES:
            return self._inbox.push_delivery.pump(sender.gid, now)  # the end of a batch lifts their hold
        text = self._describe(row, quotes_request=not sender.is_model)
        depth = (decode_envelope(row.header).depth or 0) if row.header else 0
        actions = self._scheduler.warn(
            sender.gid,
            f"{subject_of(row.key)} {next(self._numbers)}",
            f"{text}\n\n{_LEFT_OUT}" if count == MAX_NOTICES else text,
            HopContext(max(1, depth - 1), row.trace_id),
            now,
            subject=subject_of(row.key),
            re=row.msg_id if sender.is_model else None,
        )
        if notice := queued_notice(actions):
            self._notices[row.key] = notice.key
        return actions

    def _count(self, gid: Gid, tasks: set[MsgId]) -> int:
        """Count the notices in an inbox that continue exactly these tasks."""
        rows = self._ledger.queue(gid).in_order(self._me.gid)
        return sum(self._inbox.gate.tasks_of(row) == tasks for row in rows if request_of(row, self._me.gid))

    def _describe(self, row: SentRow, *, quotes_request: bool) -> str:
        to = f"the pool {row.pool}" if row.is_unassigned else self._roster.address(row.gid, row.to_host)
        cause, what = ": ".join(filter(None, (row.reason, row.detail))), _WHAT_HAPPENED.get(outcome_of(row))
        why = f"{what} ({cause})" if what and cause else what or cause or "no reply is expected any more"
        text = f"{to} did not answer {short_id(row.msg_id)}: {why}"
        if quotes_request:
            text += f"\nThe request: {row.preview_and_size[0]}"
        return f"{text}\n\nIts progress, which is not an answer:\n{row.progress}" if row.progress else text


def _has_no_answer(row: SentRow) -> bool:
    return not (may_get_reply(row) or row.answered_by or outcome_of(row) is Outcome.CANCELLED)
