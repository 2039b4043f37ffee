"""`core.model.outcome.outcome_of` in SQL, for the queries that count or filter too many outbox rows to load."""

IS_TASK = "wants_reply AND kind IN ('SEND', 'BROADCAST') AND to_host <> ''"
"""The rows of tasks, without the parent rows of broadcasts."""
UNASSIGNED_TO = """iif(is_unassigned, iif(pool = '', "to", pool), '')"""
"""The address of a message that has no recipient yet."""

AWAITS_REPLY = (
    "wants_reply = 1 AND answered_by IS NULL AND answer = '' AND state IN ('injected','drained','unconfirmed')"
)
"""The requests that may have been delivered, and are neither answered nor ended (`core.state.open_requests`)."""

OUTCOME = """CASE
    WHEN answered_by IS NOT NULL THEN 'answered'
    WHEN state = 'unconfirmed' THEN 'unconfirmed'
    WHEN answer = 'ended' THEN 'ended'
    WHEN state IN ('injected', 'drained', 'ready', 'done') THEN 'delivered'
    WHEN state IN ('failed', 'expired') THEN state
    WHEN state = 'recalled' AND reason = '' AND at >= expires_at THEN 'expired'
    WHEN state IN ('recalled', 'superseded') THEN 'cancelled'
    WHEN state = 'unknown' OR state = 'outcome-unknown' AND (owes <> 'words' OR recalling) THEN 'unknown'
    ELSE 'pending' END"""
