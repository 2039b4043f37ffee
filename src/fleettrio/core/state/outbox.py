"""The state of outbound messages: one row per message and recipient, from `accepted` to a terminal state.

Invariants:
1. A timeout at the sender can only make a message `unknown`. Only the recipient's host decides the outcome (see
   `core.state.outcomes` for precedence). Questions are the exception, because the asker knows when it has stopped
   waiting (`core.asks.asker`).
2. A REPLY counts as `injected`.
3. An unknown outcome is requested with QUERY, and a message that must no longer be delivered is withdrawn with RECALL.
   This happens at `expiresAt` + 30 s, on cancellation, and whenever the host comes back online.
4. Only open rows are kept in memory. A finished row is cached briefly, and then exists only in the store. The ids
   of delivered requests stay until they are answered (`core.state.open_requests`).
5. Every resend goes through `reopen`, which records whether an earlier copy may exist. A message that has one, or that
   the gateway will resend by itself, does not fail because one attempt did.
6. A message that is `absent` and older than the broker's database was lost with that. `absent` alone is never final.

Most messages get a receipt almost immediately, so a new row has no timer of its own unless it expires soon. One shared
timer (`look`) scans all rows after a minute and gives each remaining row a deadline timer (`bound`).
"""

import math
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

import msgspec

from fleettrio.core.fleet.roster import Roster
from fleettrio.core.model.actions import Action, AppendJournal, RecordSent
from fleettrio.core.model.calls import AWAITING_CONFIRM, CallRegistry
from fleettrio.core.model.endings import HOST_REVOKED
from fleettrio.core.model.expiry import is_kept_until_read
from fleettrio.core.model.handlers import CoreCallbacks
from fleettrio.core.model.kinds import (
    ENDS_ELSEWHERE,
    QUERYABLE_KINDS,
    RECALLABLE_KINDS,
    RECEIPTED_KINDS,
    RETRYABLE_KINDS,
)
from fleettrio.core.model.outcome import BROKER_REBUILT, UNDELIVERED_STATES, is_given_up
from fleettrio.core.model.rows import UNSENT_STATES, Answer, BridgeStage, Key, Owed, SentRow, SentState, Source, Waits
from fleettrio.core.model.timers import EARLIEST, Timers, at_wall
from fleettrio.core.state.clock_guard import LEDGER_LOST
from fleettrio.core.state.open_requests import MAY_BE_DELIVERED, OpenRequests, awaits_reply
from fleettrio.core.state.outcomes import (
    BLOCKED,
    HOST_REMOVED,
    NO_REPLY_DETAILS,
    OTHER_COPY,
    PROGRESS_STATES,
    REPLY_COMPATIBLE_STATES,
    REPLY_FAILED,
    WAITING_STATES,
    Receipt,
    blocked_changes,
    concerns_one_copy,
    contradiction,
    is_ledger_lost,
    is_open,
    is_refusal,
    is_stored_failure,
    no_reply_reason,
    other_copy_changes,
    receipt_changes,
    source_lost_changes,
)
from fleettrio.core.state.recent import Recent
from fleettrio.ids import Gid, HostId, MsgId, Now, Seconds, WallMs
from fleettrio.wire.envelope import Kind
from fleettrio.wire.signing import SKEW_MS

GRACE_MS = 30_000
SCAN_INTERVAL_S = 60.0
SCAN_TIMER = ("look",)
FOLLOW_TIMER, FOLLOW_S = "follow", 600.0
"""The timer of each host that owes a reply, and its longest interval (`core.receipts.follow`)."""
FOLLOW_LOST_S = 10.0
"""That interval after a host has reported `ledger-lost`, in which the request may yet arrive from the broker."""
UNDO_RETRY_S = 5.0

MAX_FOLLOWED = 8_192
MIN_RESCAN_S = 1.0
FORGET_MS = 31 * 24 * 60 * 60 * 1000
PARTIAL_QUERY_DELAY_S = 2.0
GIVEN_UP_QUERY_DELAY_S = 0.2
"""Lets one QUERY ask about a burst of lost messages."""
PARTLY = "partly"
"""The reason on a broadcast that may have reached only some members, because one member's broker queue was full."""
SLOW_LINK = "slow-link"
"""The reason on a message that is still being sent to the broker, but whose sender could not wait any longer."""
NO_CONFIRM, NO_RECEIPT = "no-confirm", "no-receipt"
"""The reasons on a message that the broker has not confirmed, and on one that its host has not reported on in time."""
_ANY = Gid("")
"""The gid under which a finished pool task, or a scheduled message that has moved, is cached besides its own."""
_UNKNOWN_CODES = (SLOW_LINK, "queue-unavailable")
"""The details of an `outcome-unknown` publish result that are reason codes. Any other is free text."""
_IGNORES_RECEIPTS = frozenset({Source.TURN, Source.LEFT})
_IGNORES_PUBLISH_RESULTS = _IGNORES_RECEIPTS | {Source.PEER}
_EXPIRE_HERE = UNSENT_STATES - {SentState.SCHEDULED}
"""The lifetime of a scheduled message starts when it is sent, however late."""
_UNDECIDED = AWAITING_CONFIRM | {SentState.OUTCOME_UNKNOWN}
_MAY_FAIL = AWAITING_CONFIRM | {SentState.OUTCOME_UNKNOWN, SentState.UNKNOWN}


def receipt_deadline(row: SentRow, now: Now) -> Seconds:
    """Return the monotonic time at which the sender stops waiting for a receipt, or a queued message expires."""
    return at_wall(row.expires_at if row.state in _EXPIRE_HERE else WallMs(row.expires_at + GRACE_MS), now)


def failed_attempt_changes(row: SentRow, reason: str, detail: str) -> dict[str, Any]:
    """Return the changes for a message whose latest attempt has certainly not reached the broker's queue."""
    if row.has_other_copy:
        return other_copy_changes(SentState.OUTCOME_UNKNOWN, reason, detail)
    if row.owes and not row.recalling:
        return {"state": SentState.QUEUED, "reason": reason, "detail": detail}
    return {"state": SentState.FAILED, "reason": reason, "detail": detail, "said_by": Source.OWN}


def may_have_copy(row: SentRow) -> bool:
    """Return whether a copy of the message may have arrived or may still arrive."""
    return row.state not in UNDELIVERED_STATES and row.state not in UNSENT_STATES


class Outbox:
    """Applies publish results, receipts, replies and timeouts to outbound messages."""

    def __init__(
        self, rows: Sequence[SentRow], roster: Roster, calls: CallRegistry, timers: Timers, *, callbacks: CoreCallbacks
    ) -> None:
        self.rows: dict[Key, SentRow] = {r.key: r for r in rows if is_open(r)}
        self.tasks: dict[MsgId, SentRow] = {r.msg_id: r for r in self.rows.values() if r.pool}
        """The open pool tasks, whose keys change."""
        self.broker_created_at = WallMs(0)
        """When the broker's database was created, by its own clock, or 0 if it does not say."""
        self.requests = OpenRequests()
        self._recent: Recent[SentRow] = Recent()
        self._followed: Recent[SentRow] = Recent(MAX_FOLLOWED)
        """The finished pool tasks that may still move: they await a reply, or an earlier member may send one."""
        self._calls = calls
        self._timers = timers
        self._progress: dict[Key, tuple[str, str]] = {}
        """The note and detail from each row's latest QUERY response. They are displayed but not stored."""
        self._queried: dict[HostId, set[Key]] = {}
        """The messages that each host was asked about when it came online, and has sent no receipt for since."""
        self._bridge_stages: dict[Key, BridgeStage | None] = {}
        self._earlier_reports: dict[Key, WallMs] = {}
        """The time in the refusal or report that preceded each retry, by which a duplicate of it is recognised."""
        self._unpublished: dict[Key, SentRow] = {}
        """The failures of publishes that could not be stored."""
        self._callbacks = callbacks
        self._roster = roster
        for row in rows:
            self.requests.update(row)
            if roster.is_local(row.to_host) and not is_open(row):
                self._put(row)  # so that the end of a local task is stored for both parties in one commit
            elif row.pool and (row.handoffs or awaits_reply(row)):
                self._put_task(row)

    def session_opened(self, broker_created_at: WallMs) -> None:
        self.broker_created_at = broker_created_at

    def get(self, key: Key) -> SentRow | None:
        """Return an open or recently finished row, which may be newer than the stored one."""
        return self.rows.get(key) or self._recent.get(key)

    def task(self, msg_id: MsgId) -> SentRow | None:
        """Return the row of a pool task that is open or may still move."""
        return self.tasks.get(msg_id) or self._followed.get((msg_id, _ANY))

    def latest(self, row: SentRow) -> SentRow:
        """Return the newest version of `row` in memory, or else `row`. It may have moved to another key."""
        if row.pool:
            return self.task(row.msg_id) or self._recent.get((row.msg_id, _ANY)) or row
        if row.is_unassigned:
            row = self._recent.get((row.msg_id, _ANY)) or row
        return self.get(row.key) or row

    def move(
        self, before: SentRow, row: SentRow, now: Now, left: SentRow | None = None, body: bytes = b""
    ) -> list[Action]:
        """Replace a message's row by one that may have another recipient. `left` is the outcome at the previous one.

        A receipt's outcome is kept in memory, so that a duplicate of it is recognised and changes nothing.
        """
        self.forget(before.key)
        if left is not None and not left.is_unassigned and left.said_by is not Source.OWN:
            self.requests.discard(left.to_host, left.key)
            self._recent.put(left.key, msgspec.structs.replace(left, said_by=Source.LEFT))
        if before.is_unassigned and not row.pool:
            self._recent.put((row.msg_id, _ANY), row)
        self.accept(row, now)
        if row.state in MAY_BE_DELIVERED:
            self._follow(row, now)
        self._calls.on_moved(before.key, row)
        resolved = self._calls.on_sent_changed(row.key, row)
        return [RecordSent(row, before, body=body), *resolved, *self._callbacks.outcome_recorded(row, now)]

    def accept(self, row: SentRow, now: Now) -> None:
        """Track a new or retried message. Its row is stored as part of the publish."""
        self._progress.pop(self._put(row), None)
        if row.expires_at + GRACE_MS - now.wall < 2 * 1000 * SCAN_INTERVAL_S:
            self._arm(row, now)
        else:
            self._timers.set_if_unset(SCAN_TIMER, Seconds(now.mono + SCAN_INTERVAL_S))

    def reopen(self, row: SentRow, now: Now) -> SentRow:
        """Return the row for another attempt to send a message. Pass it to `accept` unless the attempt has failed."""
        if row.said_by in (Source.PEER, Source.REPORT):
            self._earlier_reports[row.key] = row.at
        return msgspec.structs.replace(
            row,
            state=SentState.ACCEPTED,
            reason="",
            detail="",
            said_by=Source.NONE,
            at=now.wall,
            files_sent=row.files_sent and is_open(row),
            has_other_copy=may_have_copy(row),
        )

    def mark_copied(self, row: SentRow, now: Now) -> list[Action]:
        """Record that a member who is still waiting for a broadcast gets another copy, because it is sent again."""
        return self._change(row, now, has_other_copy=True, at=row.at) if is_open(row) else []

    def not_recorded(self, key: Key) -> None:
        """Drop a row that could not be stored and was never sent, unless it is resent or a copy needs an outcome."""
        row = self.rows.get(key)
        is_retry = row and row.kind == Kind.BROADCAST and row.state is not SentState.ACCEPTED
        if is_retry or (row and row.state is SentState.DEFERRED):  # the same failure has rolled back this attempt
            return
        if row is None or not (row.has_other_copy or row.owes or row.pool):
            self.forget(key)
        else:
            self._put(msgspec.structs.replace(row, **other_copy_changes(SentState.OUTCOME_UNKNOWN, "store", "")))

    def replace(self, row: SentRow) -> None:
        """Replace a row, if it is in memory, by one in the same state. Nothing is stored."""
        if self.get(row.key) or self.task(row.msg_id):
            self._put(row)

    def forget(self, key: Key) -> None:
        """Drop a row from memory, for example because it could not be stored and was never sent."""
        if self.rows.pop(key, None):
            self.tasks.pop(key[0], None)
        if (task := self._followed.get((key[0], _ANY))) and task.key == key:
            self._followed.drop((key[0], _ANY))
        self._recent.drop(key)
        self._drop_open(key)

    def undo(self, row: SentRow, before: SentRow | None, now: Now) -> None:
        """Roll back to `before` after the store failed to write `row`."""
        key = row.key
        has_failed = row.state is SentState.QUEUED or (row.state is SentState.FAILED and row.said_by is Source.OWN)
        if has_failed and before and before.key == key and _is_being_sent(before) and self.get(key) == row:
            self._unpublished[key] = row
        self.forget(key)
        if before is not None:
            if before.gid != row.gid:
                self._recent.drop((row.msg_id, _ANY))
                self._calls.on_moved(key, before)
            self._put(before)
            self._follow(before, now)
            self._arm(before, now, not_before=Seconds(now.mono + UNDO_RETRY_S))

    def progress_note(self, key: Key) -> str:
        return self._progress.get(key, ("", ""))[0]

    def progress_detail(self, key: Key) -> str:
        return self._progress.get(key, ("", ""))[1]

    def reported_hold(self, row: SentRow) -> tuple[str, str]:
        """Return the reason and detail with which another host has last explained why a message is undelivered."""
        return self._progress.get(row.key) or (row.reason if row.state is SentState.HELD else "", row.detail)

    def is_absent(self, row: SentRow) -> bool:
        """Return whether the recipient's host last reported that it has not received a message that is still wanted."""
        return row.state in WAITING_STATES and not row.recalling and self.progress_note(row.key) == "absent"

    def bridge_stage(self, key: Key) -> BridgeStage | None:
        """Return how far the parcel of an open message has travelled, or None if it has no known parcel."""
        return self._bridge_stages.get(key)

    def set_bridge_stage(self, key: Key, stage: BridgeStage | None) -> None:
        if key in self.rows:
            self._bridge_stages[key] = stage

    def open_rows(self) -> Iterator[SentRow]:
        """Return the messages that are under way, which a scheduled one is not."""
        return (r for r in self.rows.values() if is_open(r) and r.state is not SentState.SCHEDULED)

    # --- row updates

    def _change(self, row: SentRow, now: Now, may_wait: bool = False, /, **changes: Any) -> list[Action]:
        changes.setdefault("at", now.wall)
        changed = msgspec.structs.replace(row, **changes)
        if row.pool:
            reclaimed = [] if row.said_by is Source.LEFT else self._callbacks.reclaim_task(row, changed, now)
            if reclaimed is not None:
                return reclaimed
        key = self._put(changed)
        if row.wants_reply and changed.state in MAY_BE_DELIVERED:
            self._follow(changed, now)
        if not is_open(row):  # a finished row has no deadline timer, and needs one if it reopens
            self._arm(changed, now)
        if is_given_up(changed) and changed.kind in QUERYABLE_KINDS and not changed.recalling:
            self._timers.set_if_earlier(("query-due", row.to_host), Seconds(now.mono + GIVEN_UP_QUERY_DELAY_S))
        actions: list[Action] = [RecordSent(changed, row, may_wait), *self._calls.on_sent_changed(key, changed)]
        if changed.state is not row.state or row.pool or changed.reason == OTHER_COPY != row.reason:
            actions += self._callbacks.outcome_recorded(changed, now)
        return actions

    def _follow(self, row: SentRow, now: Now) -> None:
        if self.requests.update(row):
            self._timers.set_if_unset((FOLLOW_TIMER, row.to_host), Seconds(now.mono + FOLLOW_S))
        if row.reason == LEDGER_LOST and awaits_reply(row):
            self._timers.set_if_earlier((FOLLOW_TIMER, row.to_host), Seconds(now.mono + FOLLOW_LOST_S))

    def _put(self, row: SentRow) -> Key:
        key = row.key
        if is_open(row):
            self.rows[key] = row
        else:
            self.rows.pop(key, None)
            self._recent.put(key, row)
            self._drop_open(key)
        if row.pool:
            self._put_task(row)
        return key

    def _put_task(self, row: SentRow) -> None:
        self._followed.drop((row.msg_id, _ANY))
        if is_open(row):
            self.tasks[row.msg_id] = row
        else:
            self.tasks.pop(row.msg_id, None)
            self._recent.put((row.msg_id, _ANY), row)
            if row.handoffs or awaits_reply(row):
                self._followed.put((row.msg_id, _ANY), row)

    def _drop_open(self, key: Key) -> None:
        self._progress.pop(key, None)
        self._bridge_stages.pop(key, None)
        self._earlier_reports.pop(key, None)
        self._timers.cancel(("bound", *key))

    def _arm(self, row: SentRow, now: Now, not_before: Seconds = EARLIEST) -> None:
        if is_open(row):
            self._timers.set(("bound", row.msg_id, row.gid), max(receipt_deadline(row, now), not_before))

    def start(self, now: Now) -> list[Action]:
        """Restore timers after a restart, and mark unconfirmed messages `outcome-unknown`: they may have been sent."""
        for row in self.rows.values():
            self._arm(row, now)
        return self._mark_in_doubt("gateway-restarted", now)

    def on_store_recovered(self, now: Now) -> list[Action]:
        """Mark the messages whose publish result was rolled back. Their session has ended, so no other will come."""
        failed = [one for key, row in self._unpublished.items() for one in self.fail(key, row.reason, row.detail, now)]
        self._unpublished.clear()
        return [*failed, *self._mark_in_doubt(NO_CONFIRM, now)]

    def _mark_in_doubt(self, reason: str, now: Now) -> list[Action]:
        actions: list[Action] = []
        for row in list(self.rows.values()):
            if _is_being_sent(row):
                actions += self._change(row, now, state=SentState.OUTCOME_UNKNOWN, reason=reason, detail="")
        return actions

    # --- publish results

    def written(self, keys: Iterable[Key], wire_leaf: bytes | None) -> None:
        """Mark rows as handed to their lane. This is not stored: at start-up, `accepted` is treated as written."""
        for key in keys:
            if row := self.rows.get(key):
                state = SentState.WRITTEN if row.state is SentState.ACCEPTED else row.state
                self.rows[key] = msgspec.structs.replace(row, state=state, wire_leaf=wire_leaf or row.wire_leaf)

    def on_publish_result(self, key: Key, result: str, detail: str, now: Now) -> list[Action]:
        row = self.get(key)
        if row is None or row.said_by in _IGNORES_PUBLISH_RESULTS:
            return []
        match result:
            case "confirmed" if row.state in _UNDECIDED or row.said_by is Source.OWN:
                # A confirm after a local failure belongs to another attempt, but the broker still has the message.
                if row.is_head:
                    return self._change(row, now, state=SentState.DONE, reason="", detail="", said_by=Source.OWN)
                # This write needs no commit of its own. If a crash loses it, the row is treated as written and the
                # recipient's host is queried.
                can_wait = row.state in AWAITING_CONFIRM
                confirmed = self._change(
                    row, now, can_wait, state=SentState.CONFIRMED, reason="", detail="", said_by=Source.NONE
                )
                if row.kind in QUERYABLE_KINDS:
                    self._timers.set_if_unset(SCAN_TIMER, Seconds(now.mono + SCAN_INTERVAL_S))
                return confirmed
            case "nacked" if row.kind == Kind.BROADCAST:
                return self._broadcast_nacked(row, detail, now)
            case "unroutable" | "nacked" | "queue-unavailable" | "broker-rejected":
                return self.fail(key, result, detail, now)
            case "outcome-unknown" if _is_being_sent(row):
                reason, detail = (detail, "") if detail in _UNKNOWN_CODES else (NO_CONFIRM, detail)
                return self._change(row, now, state=SentState.OUTCOME_UNKNOWN, reason=reason, detail=detail)
        return []

    def _broadcast_nacked(self, row: SentRow, detail: str, now: Now) -> list[Action]:
        """Handle a nacked broadcast by scheduling a query to each member's host.

        One inbox was full and the others received the message, but the broker does not say which.
        """
        if row.state not in _UNDECIDED:
            return []
        if not row.is_head:
            self._timers.set(("partly", row.msg_id, row.gid), Seconds(now.mono + PARTIAL_QUERY_DELAY_S))
        return self._change(row, now, state=SentState.OUTCOME_UNKNOWN, reason=PARTLY, detail=detail)

    def fail(self, key: Key, reason: str, detail: str, now: Now) -> list[Action]:
        """Record that an attempt was not published, or that the broker did not accept it (see invariant 5)."""
        row = self.rows.get(key)
        if row is None or row.said_by is Source.PEER or row.state not in _MAY_FAIL:
            return []
        return self._change(row, now, **failed_attempt_changes(row, reason, detail))

    def lost(self, row: SentRow, reason: str, detail: str, now: Now) -> list[Action]:
        """Fail a message that the broker confirmed and then lost. A later receipt from the recipient overrides this."""
        return self._change(row, now, state=SentState.FAILED, reason=reason, detail=detail, said_by=Source.OWN)

    def host_removed(self, host: HostId, now: Now) -> list[Action]:
        """Finish the open messages to a host that was revoked or removed, since no receipt can arrive.

        The host may have delivered them before that, so they are unconfirmed and not failed.
        """
        keys = [key for key, row in self.rows.items() if row.to_host == host and row.kind not in ENDS_ELSEWHERE]
        outcome = {"state": SentState.UNCONFIRMED, "reason": HOST_REMOVED, "detail": "", "recalling": False}
        actions: list[Action] = []
        for row in filter(None, map(self.rows.get, keys)):  # the end of a SPAWN also ends its prompt
            if row.state in UNSENT_STATES:
                actions += self.end_queued(row, SentState.FAILED, now, HOST_REVOKED)
            else:
                answer = Answer.ENDED if row.wants_reply and self._roster.is_cut_off(host) else row.answer
                actions += self._change(row, now, **source_lost_changes(row), **outcome, answer=answer)
        return actions

    def end_queued(self, row: SentRow, state: SentState, now: Now, reason: str = "", detail: str = "") -> list[Action]:
        """Finish a message that never left this host."""
        return self._change(row, now, state=state, reason=reason, detail=detail, said_by=Source.OWN)

    def set_scheduled_hold(self, row: SentRow, reason: str, now: Now) -> list[Action]:
        """Record why a scheduled message is held, or that it is not."""
        return self._change(row, now, reason=reason, at=row.at)

    def end_replies(self, awaited: Iterable[SentRow], now: Now) -> list[Action]:
        """Record that no reply can come to those of the delivered messages whose host a revocation has cut off."""
        actions: list[Action] = []
        for stored in awaited:
            if self._roster.is_cut_off(stored.to_host) and stored.kind not in ENDS_ELSEWHERE:
                row = self.get(stored.key) or stored
                if row.state in REPLY_COMPATIBLE_STATES and not (row.answered_by or row.answer or is_open(row)):
                    actions += self._change(row, now, answer=Answer.ENDED, reason=row.reason or HOST_REVOKED, at=row.at)
        return actions

    def give_up_reply(self, row: SentRow, now: Now, **why: str) -> list[Action]:
        """End the waits for a reply, without changing the message's state. A later reply still counts."""
        return self._change(row, now, answer=Answer.ENDED, waits_for="", at=row.at, **why)

    def end_request(self, row: SentRow, reason: str, detail: str, now: Now) -> list[Action]:
        """Record why no reply will come. An unconfirmed request keeps the reason for the doubt, unless it had one."""
        if row.state is SentState.UNCONFIRMED and reason != REPLY_FAILED:
            return self.give_up_reply(row, now)
        return self.give_up_reply(row, now, reason=reason, detail=NO_REPLY_DETAILS.get(reason, detail))

    def finish_ask(
        self, row: SentRow, state: SentState, reason: str, detail: str, now: Now, *, owes: Owed = Owed.NOTHING
    ) -> list[Action]:
        """Finish a question whose asker has stopped waiting. `owes` names a notification for the recipient's host."""
        return self._change(row, now, state=state, reason=reason, detail=detail, said_by=Source.TURN, owes=owes)

    def set_owed(self, row: SentRow, owes: Owed, now: Now, *, may_wait: bool = False) -> list[Action]:
        """Record what still has to be sent to the recipient's host, or that nothing has."""
        return self._change(row, now, may_wait, owes=owes, at=row.at)

    def arrived_late(self, key: Key, host: HostId, now: Now) -> list[Action]:
        """Reopen a message that is `ledger-lost`, because its recipient's host has now asked for its files."""
        row = self.get(key)
        if row is None or row.to_host != host or row.said_by in _IGNORES_RECEIPTS or not is_ledger_lost(row):
            return []
        changes = {"reason": "", "detail": "", "answer": Answer.NONE, "said_by": Source.NONE, "has_other_copy": True}
        return self._change(row, now, state=SentState.CONFIRMED, **changes)

    def mark_files_sent(self, row: SentRow, now: Now) -> list[Action]:
        """Record that the message's files no longer depend on this host."""
        return [] if row.files_sent else self._change(row, now, files_sent=True, at=row.at)

    # --- receipts and replies

    def apply_receipt(self, row: SentRow, receipt: Receipt, source: Source, now: Now) -> list[Action]:
        """Apply a receipt from the recipient's host, a dead-letter reporter or this gateway."""
        if row.to_host in self._queried:
            self._queried[row.to_host].discard(row.key)
        if row.said_by in _IGNORES_RECEIPTS:
            return []
        is_followed = row.state in MAY_BE_DELIVERED and source is Source.PEER and awaits_reply(row)
        if is_followed and (reason := no_reply_reason(row, receipt)):
            return self.end_request(row, reason, receipt.detail, now)
        if (receipt.state, receipt.reason) == ("absent", BLOCKED):
            if is_given_up(row) and not row.recalling:
                return self._change(row, now, **blocked_changes(row))
            return self._note_progress(row, receipt.state, receipt.state, now)
        if receipt.state in PROGRESS_STATES:
            return self._note_progress(row, receipt.state, receipt.reason or receipt.state, now, receipt.detail)
        if row.kind == Kind.ASK and receipt.state == SentState.DRAINED:  # only the answer completes a question
            return self._note_progress(row, "offered", receipt.reason or "offered", now)
        if self._earlier_reports.get(row.key) == receipt.at and concerns_one_copy(receipt, source):
            return []
        changes = receipt_changes(row, receipt, source)
        if isinstance(changes, AppendJournal):
            if is_followed and is_stored_failure(receipt):
                return [changes, *self.end_request(row, LEDGER_LOST, "", now)]
            return [changes]
        self._progress.pop(row.key, None)
        return self._change(row, now, **changes) if changes else []

    def answered(self, row: SentRow, by: MsgId, now: Now, *, auto: bool = False) -> list[Action]:
        """Record a REPLY, which proves that the agent read the message whatever the receipts reported."""
        if row.said_by is Source.PEER and row.state not in REPLY_COMPATIBLE_STATES and not is_refusal(row):
            return [contradiction(row, "answered"), *self._change(row, now, answered_by=by)]
        state = SentState.DRAINED if row.state is SentState.DRAINED else SentState.INJECTED
        return self._change(
            row,
            now,
            state=state,
            reason="",
            detail="",
            said_by=Source.PEER,
            answered_by=by,
            answer=Answer.AUTO if auto else Answer.NONE,
            waits_for="",
            recalling=False,
        )

    # --- queries and recalls

    def can_recall(self, row: SentRow) -> bool:
        """Return whether a recall could still change the message's outcome."""
        return row.kind in RECALLABLE_KINDS and is_open(row) and not row.is_head

    def recall(self, row: SentRow, now: Now) -> list[Action]:
        """Mark a row so that a RECALL is sent whenever the recipient's host comes online."""
        return self._change(row, now, recalling=True)

    def to_query(self, host: HostId) -> list[SentRow]:
        """Return the rows whose outcome to request from `host` when it is first seen in a session."""
        queryable = [r for r in self.rows.values() if r.to_host == host and r.kind in QUERYABLE_KINDS]
        return [r for r in queryable if not r.recalling and self._awaits_receipt(r)]

    def note_queried(self, host: HostId, rows: list[SentRow]) -> None:
        """Expect a receipt from `host` for each of these rows, and no longer for any other."""
        self._queried.pop(host, None)
        if rows:
            self._queried[host] = {row.key for row in rows}

    def is_query_unanswered(self, row: SentRow) -> bool:
        return row.key in self._queried.get(row.to_host, ())

    def to_recall(self, host: HostId) -> list[SentRow]:
        return [r for r in self.rows.values() if r.to_host == host and r.recalling and self.can_recall(r)]

    def deadline_passed(self, key: Key, now: Now) -> tuple[SentRow | None, list[Action]]:
        """Mark a message `unknown` and recall it if it has no outcome 30 s after `expiresAt`.

        The row is dropped from memory 31 days after `expiresAt`, when the store also deletes it.
        """
        row = self.rows.get(key)
        if row is None:
            return None, []
        if row.state in _EXPIRE_HERE and now.wall >= row.expires_at:
            return None, self.end_queued(row, SentState.EXPIRED, now)
        if now.wall < row.expires_at + GRACE_MS:
            self._arm(row, now)
            return None, []
        if now.wall >= row.expires_at + FORGET_MS:
            self.forget(key)
            return None, []
        if row.is_head:  # the members have been queried, and no publish result can arrive any more
            return None, self._change(row, now, state=SentState.DONE, said_by=Source.OWN)
        if row.state in AWAITING_CONFIRM:  # its publish has no stored result yet, as during a store failure
            self._arm(row, now, not_before=Seconds(now.mono + SCAN_INTERVAL_S))
            return None, []
        self._timers.set(("bound", *key), at_wall(WallMs(row.expires_at + FORGET_MS), now))
        is_kept = row.state is SentState.HELD and is_kept_until_read(row, self._roster.operator_of(row.to_host))
        if is_kept or not self._awaits_receipt(row):
            return None, []
        wants_recall = self.can_recall(row)
        if row.state is SentState.HELD and wants_recall:  # a timeout never overrides the recipient's receipt
            changed = self._change(row, now, recalling=True)
        else:  # this includes a held COORD, which has ended by now but cannot be queried
            unknown = {
                "state": SentState.UNKNOWN,
                **({} if is_given_up(row) else {"reason": NO_RECEIPT, "detail": ""}),
                **source_lost_changes(row),
                "recalling": wants_recall,
            }
            changed = self._change(row, now, **unknown)
        return self.rows[key], changed

    def scan(self, now: Now) -> tuple[list[SentRow], list[Action]]:
        """Scan the open rows and return those to query: no receipt for 60 s although the recipient is available.

        Messages to local recipients are never queried, because their outcome is reported directly.
        """
        overdue: list[SentRow] = []
        rescan_s = math.inf
        for key, row in self.rows.items():
            self._timers.set_if_unset(("bound", *key), receipt_deadline(row, now))
            if row.state is SentState.CONFIRMED and row.kind in QUERYABLE_KINDS and key not in self._progress:
                since_ms = now.wall - row.at
                left_s = SCAN_INTERVAL_S - since_ms / 1000 if since_ms >= 0 else 0.0  # due now if the clock moved back
                if left_s > 0:
                    rescan_s = min(rescan_s, max(left_s, MIN_RESCAN_S))
                elif self._recipient_available(row, now):
                    overdue.append(row)
                else:
                    rescan_s = min(rescan_s, SCAN_INTERVAL_S)
        if rescan_s < math.inf:
            self._timers.set(SCAN_TIMER, Seconds(now.mono + rescan_s))
        unknown = [self._change(row, now, state=SentState.UNKNOWN, reason=NO_RECEIPT) for row in overdue]
        return overdue, [action for actions in unknown for action in actions]

    def _recipient_available(self, row: SentRow, now: Now) -> bool:
        if self._roster.is_local(row.to_host):
            return False
        recipient = self._roster.remote_entities.get(row.gid)
        is_idle = recipient is None or recipient.status == "idle" or recipient.waits is Waits.REQUESTS
        has_workers = recipient is not None and recipient.room > 0  # they may be working all night
        return (is_idle or has_workers) and not self._roster.is_offline(row.to_host, now.wall)

    # --- internals

    def _note_progress(self, row: SentRow, state: str, note: str, now: Now, detail: str = "") -> list[Action]:
        key = row.key
        if key not in self.rows:
            return []
        self._progress[key] = note, detail
        self._callbacks.progress_noted(row)
        if self.is_absent(row) and not is_given_up(row) and self._predates_broker(row, now):
            return self._change(row, now, state=SentState.UNKNOWN, reason=BROKER_REBUILT, detail="")
        if row.state in (SentState.OUTCOME_UNKNOWN, SentState.UNKNOWN) and state != "absent":
            return self._change(row, now, state=SentState.CONFIRMED, reason="", detail="")
        return []

    def _predates_broker(self, row: SentRow, now: Now) -> bool:
        """Return whether every copy of a message went to an earlier database of the broker."""
        if row.kind not in RETRYABLE_KINDS or row.to_host in self._roster.bridged:
            return False
        if row.pool or row.has_other_copy:  # a task is resent by its pool, and `at` may not date the latest copy
            return False
        return row.at + SKEW_MS < self.broker_created_at <= now.wall + SKEW_MS

    def _awaits_receipt(self, row: SentRow) -> bool:
        if row.is_head or row.kind not in RECEIPTED_KINDS:
            return False
        return row.state in WAITING_STATES or row.state is SentState.HELD


def _is_being_sent(row: SentRow) -> bool:
    return row.state in AWAITING_CONFIRM or (row.state is SentState.OUTCOME_UNKNOWN and row.reason == SLOW_LINK)
