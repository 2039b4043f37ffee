"""Outbox state transitions caused by delivery receipts.

Rules:
1. The recipient's host (`peer`) decides a message's outcome. Its receipt overrides a dead-letter report (`report`), a
   local conclusion (`own`) and an earlier refusal.
2. The recipient's first terminal receipt stands. The only transitions between its receipts are `held` → any state,
   `unconfirmed` → `injected` and, because a restored store can release a cancelled message, `recalled` → `drained`.
   Any other is ignored, and journalled as a contradiction unless it is to `unconfirmed`.
3. A reply proves that the agent read the message, whatever the receipts report.
4. Once the asker of a question has stopped waiting (`turn`), all receipts for it are ignored.
5. `failed` means that no copy can arrive. A refusal, a dead-letter report or a failed publish concerns one copy and
   does not say which, so it only makes a message with several (`has_other_copy`) unknown. Anyone at the broker can make
   a copy with another signature or other unsigned headers, so a refusal for those implies that there may be several.
   So does a refusal that its host has no room to remember (`core.receipts.refused_copies`).
6. `unconfirmed(ledger-lost)` is provisional: the message may still be at the broker, so an outcome from the recipient's
   ledger replaces it. The failure of a copy does not, because the lost ledger may have held another.
7. A delivered request ends without a reply if the recipient's host says so, or no longer has a record of it.
   It also ends if that host contradicts the delivery, which only a copy of its store can do.
8. A broker can lose a message that the recipient's host has stored but not acknowledged, and anyone who saw the copy
   can replay it. Such a message is unknown (`is_given_up`) until that host reports it absent and `BLOCKED`.
"""

from typing import Any

import msgspec

from fleettrio.core.model.actions import AppendJournal
from fleettrio.core.model.calls import AWAITING_CONFIRM
from fleettrio.core.model.endings import HOST_REVOKED
from fleettrio.core.model.outcome import (
    BROKER_REBUILT,
    GIVEN_UP_REASONS,
    UNDELIVERED_STATES,
    Outcome,
    is_given_up,
    outcome_of,
)
from fleettrio.core.model.rows import ENDED, UNSENT_STATES, Answer, Key, SentRow, SentState, Source
from fleettrio.core.state.clock_guard import LEDGER_LOST
from fleettrio.ids import Gid, Leaf, MsgId, WallMs
from fleettrio.wire.envelope import Kind
from fleettrio.wire.signing import SENT_WITH_CC

REFUSED = "refused: "
"""The prefix of a refusal's reason. The host did not accept the message, but may accept a retry."""
HOST_REMOVED = "host-removed"
OTHER_COPY = "other-copy"
"""Reason code: one copy failed, as the detail describes, but another may have arrived or may still arrive."""
BLOCKED = "blocked"
"""The reason on an `absent` whose host will refuse the copy that the receipt names."""
NOT_REMEMBERED = "the host has no room to remember this refusal"
"""The detail of a refusal that does not rule out a later delivery of the same copy."""
OFFERED = "offered"
"""The reason on an `unconfirmed` message that a client fetched, never acknowledged and will not be offered again."""
DELIVERIES = "deliveries"
"""The reason on an `unconfirmed` message whose client disconnected too often while it had it (`core.inbound.pull`)."""
RECIPIENT_GONE = "recipient-gone"
REPLY_FAILED = "reply-failed"
"""The reason on a request whose reply cannot be delivered, for the reason in its detail."""
NOT_KEPT = "not-kept"
"""That detail if the replier's host no longer has the reply."""
NO_REPLY_DETAILS = {
    RECIPIENT_GONE: "the agent was stopped or removed",
    LEDGER_LOST: "its host's store was restored or replaced, or no longer has the message",
}
"""Status text for the other reasons for which a delivered request gets no reply."""
_PERMANENT_REFUSALS = ("expired", "revoked")
"""The host has no copy of the message, and will refuse every later one."""
_SIGNATURE_REFUSALS = ("signature", "wrong-fleet")

WAITING_STATES = frozenset({SentState.OUTCOME_UNKNOWN, SentState.CONFIRMED, SentState.UNKNOWN})
TERMINAL_STATES = frozenset(
    {
        SentState.INJECTED,
        SentState.DRAINED,
        SentState.EXPIRED,
        SentState.RECALLED,
        SentState.SUPERSEDED,
        SentState.FAILED,
        SentState.READY,
        SentState.DONE,
    }
)
OPEN_STATES = WAITING_STATES | AWAITING_CONFIRM | UNSENT_STATES | {SentState.HELD}
RECEIPT_STATES = TERMINAL_STATES | {SentState.HELD, SentState.UNCONFIRMED}
"""The states that a receipt can set on an outbox row."""
_STATE_BY_WORD = {str(state): state for state in RECEIPT_STATES}
PROGRESS_STATES = frozenset({"absent", "waiting", "injecting", "offered"})
"""Intermediate states that a host can report. They are displayed but not stored."""
PEER_TRANSITIONS: dict[SentState, frozenset[SentState]] = {
    SentState.HELD: TERMINAL_STATES | {SentState.UNCONFIRMED},
    SentState.UNCONFIRMED: frozenset({SentState.INJECTED}),
    SentState.RECALLED: frozenset({SentState.DRAINED}),
}
"""The transitions allowed between two receipts from the recipient's host."""
REPLY_COMPATIBLE_STATES = frozenset({SentState.HELD, SentState.UNCONFIRMED, SentState.INJECTED, SentState.DRAINED})
"""The states that are consistent with having received a reply."""


class Receipt(msgspec.Struct, frozen=True, gc=False):
    """The reported status of one message.

    `state` is not validated. It may be in `RECEIPT_STATES` or `PROGRESS_STATES`, be `ended`, or be unrecognised.
    """

    msg_id: MsgId
    gid: Gid
    leaf: Leaf
    state: str
    reason: str
    detail: str
    via: str
    at: WallMs
    stale: str = ""
    turn_id: str = ""
    """Identifies the ask in a receipt for a question or answer, which carries no message hash."""
    no_reply: bool = False
    waits_for: str = ""
    progress: str = ""
    """The last three are those of `wire.bodies.OutcomeEntry`."""

    @property
    def key(self) -> Key:
        return self.msg_id, self.gid


def is_open(row: SentRow) -> bool:
    """Return whether the message's outcome is still unknown."""
    return row.state in OPEN_STATES


def is_refusal(row: SentRow) -> bool:
    """Return whether the host refused the message but may still accept it.

    A message refused as expired is final. So is a refused question, because its asker has stopped waiting.
    """
    return row.state is SentState.FAILED and row.reason.startswith(REFUSED) and row.kind != Kind.ASK


def concerns_one_copy(receipt: Receipt, said_by: Source) -> bool:
    """Return whether a receipt is a refusal or a dead-letter report."""
    return said_by is Source.REPORT or receipt.reason.startswith(REFUSED)


def is_stored_failure(receipt: Receipt) -> bool:
    """Return whether a receipt shows a final record of non-delivery. `recipient-gone` is also reported without one."""
    return receipt.state in UNDELIVERED_STATES and receipt.reason != RECIPIENT_GONE


def refusal_reason(reason: str) -> str:
    """Return the code in a reason such as `refused: signature at beta`."""
    return reason.removeprefix(REFUSED).partition(" at ")[0]


def other_copy_changes(state: SentState, reason: str, detail: str) -> dict[str, Any]:
    """Return the changes for a message of which one of several copies has failed for `reason`."""
    return {"state": state, "reason": OTHER_COPY, "detail": f"{reason}: {detail}" if detail else reason}


def source_lost_changes(row: SentRow) -> dict[str, Any]:
    """Return the changes for a row whose state no longer has a source. A copy that its host reported still counts."""
    return {"said_by": Source.NONE, "has_other_copy": row.has_other_copy or row.said_by is Source.PEER}


def contradiction(row: SentRow, then: str) -> AppendJournal:
    """Build the alarm for a reported state that contradicts the row's current state."""
    return journal_alarm("contradiction", row, f"{row.state} then {then}")


def journal_alarm(what: str, row: SentRow, reason: str) -> AppendJournal:
    """Build a journal alarm about an outbound message."""
    return AppendJournal(what, row.msg_id, row.gid, row.trace_id, row.to_host, reason[:64], alarm=True)


def no_reply_reason(row: SentRow, receipt: Receipt) -> str:
    """Return why a request that awaits its reply will get none, if a receipt from its recipient's host implies it."""
    if receipt.no_reply and (receipt.reason == REPLY_FAILED or receipt.reason in NO_REPLY_DETAILS):
        return receipt.reason
    has_no_record = (
        receipt.state == "absent"
        or (receipt.state, receipt.reason) == (SentState.UNCONFIRMED, LEDGER_LOST)
        or ((receipt.state, receipt.reason) == (SentState.FAILED, RECIPIENT_GONE) and not is_ledger_lost(row))
    )
    return LEDGER_LOST if has_no_record and receipt.at > row.at else ""  # an earlier receipt may be redelivered


def receipt_changes(row: SentRow, receipt: Receipt, said_by: Source) -> dict[str, Any] | AppendJournal:
    """Return the fields of `row` that a receipt changes, if any, or an alarm if it is invalid or contradictory."""
    changes = _state_changes(row, receipt, said_by)
    is_about_task = receipt.no_reply or receipt.waits_for or receipt.progress or row.waits_for
    if (is_about_task or (receipt.reason == OFFERED and row.wants_reply)) and isinstance(changes, dict):
        is_settled = row.answered_by or changes.get("state", row.state) in UNDELIVERED_STATES
        return _task_changes(row, receipt) | changes if said_by is Source.PEER and not is_settled else changes
    return changes


def _task_changes(row: SentRow, receipt: Receipt) -> dict[str, Any]:
    """Return the changes in what is known about the work on a task. They leave the time of its state as it is."""
    if receipt.state not in (SentState.INJECTED, SentState.UNCONFIRMED, ENDED) or row.answer is Answer.ENDED:
        return {}
    is_ended = (receipt.no_reply or receipt.reason == OFFERED) and receipt.state == SentState.UNCONFIRMED
    fields = {
        "waits_for": receipt.waits_for,
        "progress": receipt.progress or row.progress,
        "answer": Answer.ENDED if is_ended else row.answer,
    }
    if is_ended and receipt.reason and not is_ledger_lost(row):  # how it ended may have replaced the doubt
        fields |= {"reason": receipt.reason, "detail": receipt.detail}
    changes = {name: value for name, value in fields.items() if value != getattr(row, name)}
    return changes and changes | {"at": row.at}


def _state_changes(row: SentRow, receipt: Receipt, said_by: Source) -> dict[str, Any] | AppendJournal:
    if receipt.state == ENDED:
        return _turn_ended_changes(row, receipt, said_by)
    if (new := _STATE_BY_WORD.get(receipt.state)) is None:
        return journal_alarm("unknown-word", row, receipt.state)
    if concerns_one_copy(receipt, said_by):
        return _copy_failed_changes(row, new, receipt, said_by)
    if is_ledger_lost(row):
        return {} if new is row.state else _receipt_fields(row, new, receipt, said_by) | {"answer": Answer.NONE}
    has_failed = row.said_by is Source.REPORT or (row.state is SentState.FAILED and not row.recalling)
    if row.pool and has_failed and new is SentState.RECALLED:
        return {}  # the pool's own recall would count as a cancellation
    if is_refusal(row) and new is SentState.RECALLED and not row.recalling:
        return {}  # the refusal has overtaken the answer to a recall, and both mean that it was not delivered
    if row.said_by is Source.PEER and not is_refusal(row):
        return _later_receipt_changes(row, new, receipt) if said_by is Source.PEER else {}
    return _receipt_fields(row, new, receipt, said_by)


def is_ledger_lost(row: SentRow) -> bool:
    return row.reason == LEDGER_LOST and row.state is SentState.UNCONFIRMED


def _copy_failed_changes(row: SentRow, new: SentState, receipt: Receipt, said_by: Source) -> dict[str, Any]:
    """Return the changes for a refusal or a dead-letter report."""
    if row.said_by in (Source.PEER, said_by) or is_ledger_lost(row) or is_refusal(row):
        return {}
    is_permanent = said_by is Source.PEER and refusal_reason(receipt.reason) in _PERMANENT_REFUSALS
    has_other_copy = row.has_other_copy or (may_be_altered(receipt.reason, receipt.detail) and row.kind != Kind.ASK)
    has_other_copy = has_other_copy or receipt.detail == NOT_REMEMBERED
    if not has_other_copy and said_by is Source.REPORT and (is_given_up(row) or _may_be_stored(receipt)):
        is_news = is_open(row) and row.state not in UNSENT_STATES and not is_given_up(row)
        return {"state": SentState.UNKNOWN, "reason": receipt.reason, "detail": receipt.detail} if is_news else {}
    if not has_other_copy or (is_permanent and is_open(row)):
        return _receipt_fields(row, new, receipt, said_by)
    if row.state is SentState.ACCEPTED or not is_open(row):  # the latest copy has yet to be sent
        return {}
    return other_copy_changes(SentState.UNKNOWN, receipt.reason, receipt.detail) | {"has_other_copy": True}


def _may_be_stored(report: Receipt) -> bool:
    """Return whether a report concerns the recipient's queue. A relay reports only what it has never passed on."""
    return report.reason in GIVEN_UP_REASONS and not report.detail.startswith("in relay.")


def blocked_changes(row: SentRow) -> dict[str, Any]:
    """Return the changes for a message that the broker has lost, once its recipient's host has blocked it."""
    state = SentState.EXPIRED if row.reason == SentState.EXPIRED else SentState.FAILED
    return {"state": state, "said_by": Source.OWN if row.reason == BROKER_REBUILT else Source.REPORT}


def may_be_altered(reason: str, detail: str) -> bool:
    """Return whether a copy was refused for a part that its leaf does not cover, so that the original may pass."""
    return refusal_reason(reason) in _SIGNATURE_REFUSALS or detail == SENT_WITH_CC


def _later_receipt_changes(row: SentRow, new: SentState, receipt: Receipt) -> dict[str, Any] | AppendJournal:
    """Return the changes for a row that already has a receipt from the recipient's host."""
    if new is row.state:
        if row.answered_by and receipt.via and not row.via:  # the reply arrived before the receipt
            return {"via": receipt.via, "stale": row.stale or receipt.stale, "at": row.at}
        if receipt.stale and not row.stale:
            return {"stale": receipt.stale}
        if new is SentState.HELD and receipt.reason != row.reason:
            return {"reason": receipt.reason, "detail": receipt.detail, "at": receipt.at}  # held for another reason now
        return {}
    if new is SentState.HELD or (new is SentState.DRAINED and outcome_of(row) is Outcome.ENDED):  # it was overtaken
        return {}
    if row.reason.startswith(REFUSED) and new is SentState.RECALLED:
        return {}  # refused as expired and later recalled: both mean that it was not delivered
    if row.answered_by and new in REPLY_COMPATIBLE_STATES:
        is_drained = new is SentState.DRAINED
        return {"state": new, "via": receipt.via, "at": receipt.at, "stale": receipt.stale} if is_drained else {}
    if new not in PEER_TRANSITIONS.get(row.state, ()):
        return {} if new is SentState.UNCONFIRMED else contradiction(row, new)  # a restored store knows less than we do
    return _receipt_fields(row, new, receipt, Source.PEER)


def _receipt_fields(row: SentRow, new: SentState, receipt: Receipt, said_by: Source) -> dict[str, Any]:
    fields = {
        "state": new,
        "reason": receipt.reason,
        "detail": receipt.detail,
        "via": receipt.via,
        "said_by": said_by,
        "at": receipt.at,
        "stale": receipt.stale,
        "recalling": row.recalling and new is SentState.HELD,
    }
    if new in UNDELIVERED_STATES and row.answer is Answer.ENDED:  # which would say that it was delivered
        fields["answer"] = Answer.NONE
    if row.reason == REPLY_FAILED and new in REPLY_COMPATIBLE_STATES:  # the reply overtook this receipt
        fields |= {"reason": row.reason, "detail": row.detail}
    if row.reason == HOST_REMOVED and row.answer is Answer.ENDED and new in REPLY_COMPATIBLE_STATES:
        fields["reason"] = receipt.reason or HOST_REVOKED
    if receipt.reason == LEDGER_LOST and (doubt := source_lost_changes(row))["has_other_copy"]:
        return fields | doubt  # the lost ledger may have held a copy, so the failure of another proves nothing
    return fields


def _turn_ended_changes(row: SentRow, receipt: Receipt, said_by: Source) -> dict[str, Any]:
    """Return the changes for a turn that ended without a reply. A later reply still counts."""
    is_settled = row.said_by is Source.PEER and row.state not in REPLY_COMPATIBLE_STATES and not is_refusal(row)
    is_known = row.answer is Answer.ENDED and row.state is not SentState.UNCONFIRMED
    if said_by is not Source.PEER or row.answered_by or is_known or is_settled:
        return {}
    why = {"reason": receipt.reason, "detail": receipt.detail, "at": receipt.at}
    state = SentState.DRAINED if row.state is SentState.DRAINED else SentState.INJECTED
    return {"state": state, "answer": Answer.ENDED, "said_by": Source.PEER, "recalling": False, **why}
