"""The states of a task at its recipient, and the transitions between them.

    injecting ──► delivered ──► running ──► answered | ended
        │          ▲     ▲         │
        ▼          │     │         ▼
    unconfirmed ───┘     └───── waiting ──► overdue

A trigger that `TRANSITIONS` does not list for a state does not concern a task in that state.
"""

from __future__ import annotations

import enum

from fleettrio.core.model.endings import (
    ERROR,
    FAILURES,
    INTERRUPTED,
    SESSION_ENDED,
    SESSION_ENDED_DETAIL,
    WORKER_FAILED,
)
from fleettrio.core.model.rows import NOT_FRESH

__all__ = (
    "END_DETAILS",
    "END_REASONS",
    "ERROR",
    "FAILURES",
    "INTERRUPTED",
    "SESSION_ENDED",
    "STILL_RUNNING",
    "TRANSITIONS",
    "WORKER_FAILED",
    "TaskState",
    "Trigger",
    "end_reason",
)


class TaskState(enum.Enum):
    """Where a task stands."""

    __hash__ = object.__hash__

    INJECTING = enum.auto()
    """The agent is acting on it, although its transport has not reported the delivery yet."""
    UNCONFIRMED = enum.auto()
    """It may have been delivered. Without evidence of that, no turn answers it."""
    DELIVERED = enum.auto()
    """It, or the message that continues it, was delivered. No turn has reported receiving that."""
    RUNNING = enum.auto()
    """A named turn belongs to it."""
    WAITING = enum.auto()
    """Its last turn ended with pending work, or was stopped by an outage."""
    OVERDUE = enum.auto()
    """Its sender was told to expect no answer, but a later turn can still give one."""
    ANSWERED = enum.auto()
    ENDED = enum.auto()


class Trigger(enum.Enum):
    """An event in a task's state table."""

    __hash__ = object.__hash__

    DOUBT = enum.auto()
    """The delivery could not be confirmed."""
    DELIVER = enum.auto()
    """The task reached the agent, or a result, a notice or the end of its background work has started its next turn."""
    BIND = enum.auto()
    """The harness named that turn."""
    SUSPEND = enum.auto()
    """Its turn ended with pending work, or in an outage that will pass."""
    FINISH = enum.auto()
    """Its turn ended with a final message and nothing pending."""
    FAIL = enum.auto()
    """Its turn ended in any other way."""
    GIVE_UP = enum.auto()
    """No answer is expected any more, although one is possible."""
    REPLY = enum.auto()
    """The agent replied explicitly."""
    ABORT = enum.auto()
    """It was interrupted, the agent reported its failure, or the agent's session ended."""


_S, _T = TaskState, Trigger
_ALWAYS = {_T.REPLY: _S.ANSWERED, _T.ABORT: _S.ENDED}
_TURN_END = {_T.SUSPEND: _S.WAITING, _T.FINISH: _S.ANSWERED, _T.FAIL: _S.ENDED}
TRANSITIONS: dict[TaskState, dict[Trigger, TaskState]] = {
    _S.INJECTING: {**_ALWAYS, _T.DELIVER: _S.DELIVERED, _T.DOUBT: _S.UNCONFIRMED},
    _S.UNCONFIRMED: {**_ALWAYS, _T.DELIVER: _S.DELIVERED, _T.GIVE_UP: _S.OVERDUE},
    _S.DELIVERED: {**_ALWAYS, **_TURN_END, _T.BIND: _S.RUNNING},
    _S.RUNNING: {**_ALWAYS, **_TURN_END},
    _S.WAITING: {**_ALWAYS, _T.DELIVER: _S.DELIVERED, _T.GIVE_UP: _S.OVERDUE},
    _S.OVERDUE: {**_ALWAYS, _T.DELIVER: _S.DELIVERED},
    _S.ANSWERED: {},
    _S.ENDED: {},
}

STILL_RUNNING = "still-running"
"""The reason on a task that only a background command has kept open, through three reminders."""
END_REASONS = {
    "error": ERROR,
    "session": SESSION_ENDED,
    "interrupt": INTERRUPTED,
    STILL_RUNNING: STILL_RUNNING,
    NOT_FRESH: NOT_FRESH,
}
"""The reason codes of the endings that have one, by their keys in `END_DETAILS`."""
END_DETAILS = {
    "done": "the turn completed",
    "interrupt": "the turn was interrupted",
    "error": "the turn ended in an error",
    "typed": "the operator typed during the turn",
    "joined": "the message joined another host's turn, whose final message is private; send it again with --when idle",
    "session": SESSION_ENDED_DETAIL,
    "detached": "the agent was detached, but its program was not ended and may still do the task",
    "unreported": "the turn was interrupted, or its end was not reported",
    "unverified": "hooks may have been missed, and the transcript does not show whom the final message is for",
    "overflow": "the agent has too many open tasks, and this was the oldest",
    "unproven": "no turn reported receiving the message",
    STILL_RUNNING: "a background command is still running, and the agent did not reply to three reminders",
    NOT_FRESH: "the client showed a new conversation, but gave the task to its previous one",
}
"""Status text for a task that got no answer, keyed by how it ended."""
_REASONS_BY_DETAIL = {END_DETAILS[how]: reason for how, reason in END_REASONS.items()}


def end_reason(reason: str, detail: str) -> str:
    """Return the reason code of a task that has ended, if any. A host of an earlier release sends only the detail."""
    return reason or _REASONS_BY_DETAIL.get(detail, "")
