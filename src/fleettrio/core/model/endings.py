"""The reason codes of a delivered task that has ended without an answer (`core.tasks.states`)."""

from __future__ import annotations

from fleettrio.core.model import outage

__all__ = ("ERROR", "FAILURES", "INTERRUPTED", "SESSION_ENDED", "SESSION_ENDED_DETAIL", "WORKER_FAILED")

ERROR, SESSION_ENDED, INTERRUPTED, WORKER_FAILED = "error", "session-ended", "interrupted", "worker-failed"
FAILURES = frozenset({ERROR, SESSION_ENDED, WORKER_FAILED, *outage.REASONS})
"""The reasons for which the agent failed a task. Unless it said so itself, the task is withdrawn from its model."""
SESSION_ENDED_DETAIL = "the agent's session ended"
