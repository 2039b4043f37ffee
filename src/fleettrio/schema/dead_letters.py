"""Inspect, retry and delete dead letters: messages that the broker could not deliver."""

from typing import Annotated

import msgspec
from msgspec import Meta

from fleettrio.schema.base import Done, Line, Methods

__all__ = ("DeadLetter", "DeadLetters", "DropLetters", "ListLetters", "RetryLetter", "ShowLetter", "ShownLetter")


class DeadLetter(msgspec.Struct, kw_only=True):
    """A summary of one dead letter."""

    msg_id: str
    """Empty if the message cannot be decoded."""
    short: str
    """The short form of the id."""
    kind: str
    sender: str
    """`name@host`, if this host knows the sender."""
    queue: str
    """The queue from which the message was dead-lettered."""
    reason: str
    """The broker's reason (`expired`, `rejected`, `maxlen`, `delivery_limit`), or why verification failed."""
    at: int
    """When the message was dead-lettered, or 0 if unknown."""
    size: int
    """Body size in bytes at the broker, including the overhead of encryption."""
    expires_at: int
    trace_id: str
    is_reported: bool
    """Whether a host with the `report` grant has processed it."""
    encrypted: bool = False
    """Whether the body is encrypted end to end."""


class ListLetters(msgspec.Struct, forbid_unknown_fields=True):
    """List dead letters, oldest first."""

    limit: Annotated[int, Meta(ge=0, le=1000)] = 50
    """0 returns only the totals, without fetching anything from the broker."""
    coordinator: bool = False
    """Use the coordinator's dead-letter queue instead of the fleet's."""


class DeadLetters(msgspec.Struct):
    """The oldest dead letters, with totals."""

    letters: list[DeadLetter]
    reported: int
    """Total number of reported dead letters, including any beyond the limit."""
    waiting: int
    """Number of dead letters that have not been reported yet."""
    counted: bool = True
    """False if the broker refused to count the queues, so that the totals are lower bounds."""


class ShowLetter(msgspec.Struct, forbid_unknown_fields=True):
    """Return a dead letter with its body."""

    id: Line
    coordinator: bool = False
    """Use the coordinator's dead-letter queue instead of the fleet's."""


class ShownLetter(msgspec.Struct):
    """A dead letter and its body."""

    letter: DeadLetter
    body: bytes
    """Empty if `withheld` is set."""
    text: str
    """The body, sanitised for display."""
    sentence: str
    """Status text that explains the failure and what to do."""
    withheld: str = ""
    """Why an encrypted body is not returned: `unverified` (no trusted host signed it) or `undecryptable`."""
    withheld_text: str = ""
    """The same for display, with the hosts for which it is encrypted."""


class RetryLetter(msgspec.Struct, forbid_unknown_fields=True):
    """Resend an unexpired dead letter, unchanged, to its original recipient."""

    id: Line
    coordinator: bool = False
    """Use the coordinator's dead-letter queue instead of the fleet's."""


class DropLetters(msgspec.Struct, forbid_unknown_fields=True):
    """Delete one or all dead letters permanently."""

    id: Line = ""
    """The dead letter to delete. If empty, all are deleted."""
    coordinator: bool = False
    """Use the coordinator's dead-letter queue instead of the fleet's."""


METHODS: Methods = {
    "dlq_list": (ListLetters, DeadLetters),
    "dlq_show": (ShowLetter, ShownLetter),
    "dlq_retry": (RetryLetter, Done),
    "dlq_drop": (DropLetters, Done),
}
