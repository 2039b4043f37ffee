"""Work on several tasks at once, with one call and one commit for each batch."""

from typing import Annotated

import msgspec
from msgspec import Meta

from fleettrio.limits import MAX_FETCH, MAX_ROOM
from fleettrio.schema.base import Done, Line, Methods, Seconds
from fleettrio.schema.messages import InboxMessage

__all__ = ("METHODS", "Result", "Wake", "Work", "Worked")


class Result(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True):
    """The result of one message. It is ignored if the message has a reply or a reported failure already."""

    re: Line
    """The message's full id. One that wants no reply is only acknowledged. A question needs `answer` instead."""
    body: bytes = b""
    """The reply. If it cannot be sent, for example because it is empty or too large, the task fails."""
    failed: bool = False
    """End the task as `worker-failed`, with `body` as the cause."""


class Work(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True, kw_only=True):
    """Store results, return messages that were not started, and fetch more. This is safe to repeat.

    Each reply is stored together with the acknowledgement of its task, and the daemon sends it from then on. The
    fetched messages stay leased, and the caller accepts questions, until this connection closes. Only for pull agents.
    """

    room: Annotated[int, Meta(ge=0, le=MAX_ROOM)]
    """How many tasks each host's pools may give the caller at once. Send 0 before stopping."""
    results: Annotated[list[Result], Meta(max_length=MAX_ROOM)] = []
    """The results of messages that the caller has fetched, on any connection."""
    returned: Annotated[list[Line], Meta(max_length=MAX_ROOM)] = []
    """The full ids of messages that this connection fetched and has not started. They are queued again as unseen."""
    limit: Annotated[int, Meta(ge=0, le=MAX_FETCH)] = 0
    """How many messages to fetch."""
    wait_s: Seconds = 0.0
    """Seconds to wait if no message is queued; at most 50."""


class Worked(msgspec.Struct, omit_defaults=True):
    """The result of `work`. All of the call's results are stored."""

    messages: list[InboxMessage] = []
    failed: list[str] = []
    """As for `pull`."""
    warnings: list[str] = []
    """One line for each result that could not be sent."""


class Wake(msgspec.Struct, forbid_unknown_fields=True):
    """Make this connection's current or next `work` call return without waiting. It can be sent as a notification."""


METHODS: Methods = {"work": (Work, Worked), "wake": (Wake, Done)}
