"""Decide when a pool task that may be repeated (`SendRequested.attempts`) has failed, and what its result then is.

Rules:
1. An attempt has failed only if its member's host has said so. A silent host, a lost store and an interrupt may all
   leave live work, so they never lead to another attempt.
2. The row goes from the failed attempt straight back to the queue (`core.outbound.pool`). Nothing that reads rows can
   therefore take the failure for the outcome.
3. A member that is unavailable is asked to *withdraw* the task. Its host then ends the task with the outage's reason,
   like any failure, so this host need not remember that it asked. So is a disconnected pull client that has not
   acknowledged the task. One that has may be a script that is working on it.
4. A task that gets no further attempt ends as its last attempt did, and never as undelivered.
"""

import msgspec

from fleettrio.core.model.endings import FAILURES
from fleettrio.core.model.rows import Answer, SentRow
from fleettrio.core.outbound.handoffs import attempts_of, back_at, leaving
from fleettrio.core.state.open_requests import MAY_BE_DELIVERED
from fleettrio.core.state.outcomes import DELIVERIES, RECIPIENT_GONE
from fleettrio.ids import Now

_REPEATED = FAILURES | {DELIVERIES, RECIPIENT_GONE}


def has_attempts_left(row: SentRow, limit: int) -> bool:
    """Return whether another attempt may follow the current one."""
    return limit > 1 and len(attempts_of(row)) + 1 < limit


def is_failed_attempt(row: SentRow) -> bool:
    """Return whether the member has failed the task or has died."""
    if row.answered_by or row.state not in MAY_BE_DELIVERED:
        return False
    return row.answer is Answer.ENDED and row.reason in _REPEATED


def ended_as_last_attempt(row: SentRow, member: str, now: Now) -> SentRow | None:
    """Return the final row of a task that will not be delivered again, or None if it has had no attempt."""
    if not (attempts := attempts_of(row)):
        return None
    last = attempts[-1]
    why = {"reason": last.reason, "detail": last.detail}
    return msgspec.structs.replace(back_at(leaving(row, member), last), answer=Answer.ENDED, at=now.wall, **why)
