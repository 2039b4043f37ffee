"""Outbox state transitions caused by delivery receipts.

Rules:
1. The recipient's host (`peer`) decides a message's outcome. Its receipt overrides a dead-letter report (`report`), a
   local conclusion (`own`) and an earlier refusal.
2. The recipient's first terminal receipt stands. The only transitions between its receipts are `held` → any state and
   `unconfirmed` → `injected`. Any other is a contradiction, which is journalled as an alarm and ignored.
3. A reply proves that the agent read the message, whatever the receipts report.
4. Once the asker of a question has stopped waiting (`turn`), all receipts for it are ignored.
"""

from __future__ import annotations

from typing import Any

import msgspec

from fleettrio.core.model.actions import AppendJournal
from fleettrio.core.model.calls import AWAITING_CONFIRM
from fleettrio.core.model.rows import ENDED, Key, SentRow, SentState
from fleettrio.core.state.clock_guard import LEDGER_LOST
from fleettrio.ids import Gid, Leaf, MsgId, WallMs
from fleettrio.wire.envelope import Kind

__all__ = (
    "OPEN_STATES",
    "PEER_TRANSITIONS",
    "PROGRESS_STATES",
    "RECEIPT_STATES",
    "REFUSED",
    "REPLY_COMPATIBLE_STATES",
    "TERMINAL_STATES",
    "TURN",
    "WAITING_STATES",
    "Receipt",
    "contradiction",
    "is_open",
    "is_refusal",
    "receipt_changes",
)

TURN = "turn"
"""The `said_by` of a question whose asker has stopped waiting. Later receipts are ignored."""
REFUSED = "refused: "
"""The prefix of a refusal's reason. The host did not accept the message, but may accept a retry."""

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
OPEN_STATES = WAITING_STATES | AWAITING_CONFIRM | {SentState.HELD}
RECEIPT_STATES = TERMINAL_STATES | {SentState.HELD, SentState.UNCONFIRMED}
"""The states that a receipt can set on an outbox row."""
PROGRESS_STATES = frozenset({"absent", "waiting", "injecting", "offered"})
"""Intermediate states that a host can report. They are displayed but not stored."""
PEER_TRANSITIONS: dict[SentState, frozenset[SentState]] = {
    SentState.HELD: TERMINAL_STATES | {SentState.UNCONFIRMED},
    SentState.UNCONFIRMED: frozenset({SentState.INJECTED}),
}
"""The transitions allowed between two receipts from the recipient's host."""
REPLY_COMPATIBLE_STATES = frozenset({SentState.HELD, SentState.UNCONFIRMED, SentState.INJECTED, SentState.DRAINED})
"""The states that are consistent with having received a reply."""
_READ_BY_AGENT = frozenset({SentState.HELD, SentState.UNCONFIRMED, SentState.INJECTED})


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


def contradiction(row: SentRow, then: str) -> AppendJournal:
    """Build the alarm for a reported state that contradicts the row's current state."""
    return journal_alarm("contradiction", row, f"{row.state} then {then}")


def journal_alarm(what: str, row: SentRow, reason: str) -> AppendJournal:
    """Build a journal alarm about an outbound message."""
    return AppendJournal(what, row.msg_id, row.gid, row.trace_id, row.to_host, reason[:64], alarm=True)


def receipt_changes(row: SentRow, receipt: Receipt, said_by: str) -> dict[str, Any] | AppendJournal:
    """Return the fields of `row` that a receipt changes, if any, or an alarm if it is invalid or contradictory."""
    if receipt.state == ENDED:
        return _turn_ended_changes(row, receipt, said_by)
    if receipt.state not in RECEIPT_STATES:
        return journal_alarm("unknown-word", row, receipt.state)
    new = SentState(receipt.state)
    refuses = receipt.reason.startswith(REFUSED)
    if row.said_by == "peer" and not is_refusal(row):
        return _later_receipt_changes(row, new, receipt) if said_by == "peer" else {}
    if (said_by == "report" and row.said_by in ("report", "peer")) or (refuses and is_refusal(row)):
        return {}
    return _receipt_fields(row, new, receipt, said_by)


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
    if new is SentState.HELD:
        return {}
    if row.reason.startswith(REFUSED) and new is SentState.RECALLED:
        return {}  # refused as expired and later recalled: both mean that it was not delivered
    if row.answered_by and new in REPLY_COMPATIBLE_STATES:
        is_drained = new is SentState.DRAINED
        return {"state": new, "via": receipt.via, "at": receipt.at, "stale": receipt.stale} if is_drained else {}
    if new not in PEER_TRANSITIONS.get(row.state, ()):
        return (
            {} if receipt.reason == LEDGER_LOST else contradiction(row, new)
        )  # a restored store knows less than we do
    return _receipt_fields(row, new, receipt, "peer")


def _receipt_fields(row: SentRow, new: SentState, receipt: Receipt, said_by: str) -> dict[str, Any]:
    return {
        "state": new,
        "reason": receipt.reason,
        "detail": receipt.detail,
        "via": receipt.via,
        "said_by": said_by,
        "at": receipt.at,
        "stale": receipt.stale,
        "recalling": row.recalling and new is SentState.HELD,
    }


def _turn_ended_changes(row: SentRow, receipt: Receipt, said_by: str) -> dict[str, Any]:
    """Return the changes for a turn that ended without a reply. A later reply still counts."""
    is_settled = row.said_by == "peer" and row.state not in _READ_BY_AGENT
    if said_by != "peer" or row.answered_by or row.answer == ENDED or is_settled:
        return {}
    fields = {"reason": "", "detail": receipt.detail, "said_by": "peer", "at": receipt.at, "recalling": False}
    return {"state": SentState.INJECTED, "answer": ENDED, **fields}
