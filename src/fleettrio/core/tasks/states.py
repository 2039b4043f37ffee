"""The states of a task at its recipient, and the transitions between them.

    injecting ──► delivered ──► running ──► answered | ended
        │          ▲     ▲         │
        ▼          │     │         ▼
    unconfirmed ───┘     └───── waiting ──► overdue

A trigger that `TRANSITIONS` does not list for a state does not concern a task in that state.
"""

import enum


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
