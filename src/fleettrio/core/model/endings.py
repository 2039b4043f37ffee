"""The reason codes and texts of a delivered task that has ended without an answer (`core.tasks.states`)."""

from fleettrio.core.model import outage
from fleettrio.core.model.rows import NOT_FRESH

ERROR, SESSION_ENDED, INTERRUPTED, WORKER_FAILED = "error", "session-ended", "interrupted", "worker-failed"
FAILURES = frozenset({ERROR, SESSION_ENDED, WORKER_FAILED, *outage.REASONS})
"""The reasons for which the agent failed a task. Unless it said so itself, the task is withdrawn from its model."""
SESSION_ENDED_DETAIL = "the agent's session ended"
HOST_REVOKED = "host-revoked"
STILL_RUNNING = "still-running"
"""The reason on a task that only a background command has kept open, through three reminders."""
END_REASONS = {
    "error": ERROR,
    "session": SESSION_ENDED,
    "interrupt": INTERRUPTED,
    HOST_REVOKED: HOST_REVOKED,
    STILL_RUNNING: STILL_RUNNING,
    NOT_FRESH: NOT_FRESH,
}
"""The reason codes of the endings that have one, by their keys in `END_DETAILS`."""
END_DETAILS = {
    "done": "the turn completed",
    "interrupt": "the turn was interrupted",
    "error": "the turn ended in an error",
    "typed": "the operator typed during the turn",
    "joined": "the message may have joined another's turn, whose final message is private; resend it with --when idle",
    "session": SESSION_ENDED_DETAIL,
    "detached": "the agent was detached, but its program was not ended and may still do the task",
    "unreported": "the turn was interrupted, or its end was not reported",
    "unverified": "hooks may have been missed, and the transcript does not show whom the final message is for",
    "overflow": "the agent has too many open tasks, and this was the oldest",
    HOST_REVOKED: "the sender's or the agent's host was revoked while the task was waiting",
    "unproven": "no turn reported receiving the message",
    STILL_RUNNING: "a background command is still running, and the agent did not reply to three reminders",
    NOT_FRESH: "the client showed a new conversation, but gave the task to its previous one",
}
"""Status text for a task that got no answer, keyed by how it ended."""
_REASONS_BY_DETAIL = {END_DETAILS[how]: reason for how, reason in END_REASONS.items()}


def end_reason(reason: str, detail: str) -> str:
    """Return the reason code of a task that has ended, if any. An earlier release stored only the detail."""
    return reason or _REASONS_BY_DETAIL.get(detail, "")
