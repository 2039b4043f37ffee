"""What a sent message's row means to its sender. Every view, count, exit code and wait takes it from here.

`daemon.store.outcome` has the same rule in SQL, and a test compares the two.
"""

import enum

from fleettrio.core.model.rows import Answer, SentRow, SentState
from fleettrio.wire.kinds import Kind

BROKER_REBUILT = "broker-rebuilt"
GIVEN_UP_REASONS = frozenset({"expired", "overflow", "delivery-limit", BROKER_REBUILT})
"""The ways in which a broker loses a message that it has accepted."""


class Outcome(enum.StrEnum):
    """The result of a sent message so far."""

    __hash__ = str.__hash__

    PENDING = "pending"
    """It is stored or on its way."""
    UNKNOWN = "unknown"
    """It may have been delivered, and its recipient's host will be asked."""
    UNCONFIRMED = "unconfirmed"
    """It may have been delivered, and no host can tell. This is not a failure: sending it again may repeat it."""
    DELIVERED = "delivered"
    """It has no reply yet. For a control request: it was carried out."""
    ANSWERED = "answered"
    ENDED = "ended"
    """It was delivered, but no reply is expected any more."""
    FAILED = "failed"
    EXPIRED = "expired"
    CANCELLED = "cancelled"
    """Its sender recalled or replaced it before delivery."""


_BY_STATE = {
    SentState.SCHEDULED: Outcome.PENDING,
    SentState.DEFERRED: Outcome.PENDING,
    SentState.QUEUED: Outcome.PENDING,
    SentState.ACCEPTED: Outcome.PENDING,
    SentState.WRITTEN: Outcome.PENDING,
    SentState.CONFIRMED: Outcome.PENDING,
    SentState.HELD: Outcome.PENDING,
    SentState.OUTCOME_UNKNOWN: Outcome.UNKNOWN,
    SentState.UNKNOWN: Outcome.UNKNOWN,
    SentState.UNCONFIRMED: Outcome.UNCONFIRMED,
    SentState.INJECTED: Outcome.DELIVERED,
    SentState.DRAINED: Outcome.DELIVERED,
    SentState.READY: Outcome.DELIVERED,
    SentState.DONE: Outcome.DELIVERED,
    SentState.FAILED: Outcome.FAILED,
    SentState.EXPIRED: Outcome.EXPIRED,
    SentState.RECALLED: Outcome.CANCELLED,
    SentState.SUPERSEDED: Outcome.CANCELLED,
}
_FAILURES = frozenset({Outcome.FAILED, Outcome.EXPIRED})
UNDELIVERED_STATES = frozenset(state for state, its in _BY_STATE.items() if its in (*_FAILURES, Outcome.CANCELLED))


def outcome_of(row: SentRow) -> Outcome:
    """Return the outcome of a message. A reply proves that it was delivered, whatever the receipts reported."""
    if row.answered_by:
        return Outcome.ANSWERED
    if row.answer is Answer.ENDED and row.state is not SentState.UNCONFIRMED:
        return Outcome.ENDED
    outcome = _BY_STATE[row.state]
    if outcome is Outcome.UNKNOWN and row.is_queued:
        return Outcome.PENDING
    return Outcome.EXPIRED if outcome is Outcome.CANCELLED and row.expired_in_transit else outcome


def has_failed(row: SentRow) -> bool:
    """Return whether the message ended undelivered, other than at its sender's request."""
    return row.state in UNDELIVERED_STATES and outcome_of(row) in _FAILURES  # the first test is only quicker


def is_given_up(row: SentRow) -> bool:
    """Return whether the broker has lost the message, and its recipient's host has yet to rule out a delivery."""
    return row.state is SentState.UNKNOWN and row.reason in GIVEN_UP_REASONS


def is_overdue(row: SentRow) -> bool:
    """Return whether such a message has expired as well, or went to another fleet, whose host cannot be asked.

    Nothing waits for it any more, and its sender is told that the outcome is unknown.
    """
    return is_given_up(row) and (row.at >= row.expires_at or row.kind == Kind.COORD)


def may_get_reply(row: SentRow) -> bool:
    """Return whether it is worth waiting for a reply."""
    return not (row.answered_by or row.answer is Answer.ENDED or row.state in UNDELIVERED_STATES or is_overdue(row))
