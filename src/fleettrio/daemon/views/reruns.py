"""Decide which sent messages `rerun_failed` sends again."""

from fleettrio.core.model.outcome import Outcome, has_failed, outcome_of
from fleettrio.core.model.rows import SentRow
from fleettrio.core.outbound.attempts import is_failed_attempt
from fleettrio.core.state.clock_guard import LEDGER_LOST
from fleettrio.wire.envelope import Kind


def may_rerun(row: SentRow) -> bool:
    """Return whether a message was never delivered, or its agent failed it or is gone.

    Any other ending was intended, such as a cancellation or an interrupt, or may have left work that goes on or was
    done.
    """
    if row.kind != Kind.SEND or row.reason == LEDGER_LOST:
        return False
    return has_failed(row) or (outcome_of(row) is Outcome.ENDED and is_failed_attempt(row))
