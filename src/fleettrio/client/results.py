"""The values that the client returns, and the translation of message statuses into errors."""

import dataclasses
from collections.abc import Sequence

from fleettrio.client.errors import (
    MessageError,
    MessageExpired,
    MessageFailed,
    OutcomeUnknown,
    ReplyTimeout,
    TimeoutInDoubt,
)
from fleettrio.client.tracker import INCOMPLETE, NO_BODY, Tracker
from fleettrio.errors import EXPIRED, UNKNOWN
from fleettrio.schema import FileView, InboxMessage, MessageView

__all__ = ("BaseClaim", "BaseMessage", "Sent", "incomplete_error", "outcome_error", "wait_error")


@dataclasses.dataclass(frozen=True)
class Sent:
    """A sent message. `deliveries` has its status for each recipient."""

    id: str
    trace_id: str
    state: str
    deliveries: tuple[MessageView, ...] = dataclasses.field(repr=False)
    warnings: tuple[str, ...] = dataclasses.field(default=(), repr=False)
    """Problems that did not prevent the send, such as an ssh link that is down."""
    encrypted: bool | None = dataclasses.field(default=None, repr=False)
    """Whether it was encrypted end to end; None if it has not left this host."""
    interrupted: tuple[str, ...] = dataclasses.field(default=(), repr=False)
    """After `cancel` with `interrupt`, the addresses of the agents whose turn was ended."""

    @classmethod
    def of(cls, views: Sequence[MessageView], warnings: Sequence[str] = ()) -> Sent:
        first = views[0]
        deliveries = tuple(view for view in views if not view.is_head)
        return cls(first.msg_id, first.trace_id, first.state, deliveries, tuple(warnings), first.encrypted)


@dataclasses.dataclass(frozen=True, kw_only=True)
class BaseMessage[C]:
    """The fields of a received message."""

    id: str
    kind: str
    """`SEND`, `BROADCAST`, `REPLY`, `ASK`, `ANSWER` or `COORD`."""
    sender: str
    """`name@host`."""
    body: bytes
    """The exact bytes that were sent. They are not sanitised."""
    trace_id: str
    re: str | None
    """The id of the message that this one replies to."""
    wants_reply: bool = False
    redelivered: bool = False
    """Whether the message may have been delivered before."""
    intent: str = "directive"
    stale: str = ""
    """Describes how the worktree has changed since the message was written."""
    files: tuple[FileView, ...] = dataclasses.field(default=(), hash=False)
    """The attachments, which `save_files` saves."""
    incomplete: bool = False
    """Whether a part of this reply may be missing. A call that waits for a reply raises `MessageFailed` instead."""
    _client: C = dataclasses.field(repr=False, compare=False)

    @property
    def text(self) -> str:
        """The body decoded as UTF-8, with U+FFFD in place of invalid bytes."""
        return self.body.decode("utf-8", "replace")

    @property
    def is_question(self) -> bool:
        return self.kind == "ASK"


@dataclasses.dataclass(frozen=True)
class BaseClaim[C]:
    """The fields of a granted claim."""

    key: str
    """`host:key`, where `host` granted the claim."""
    fence: int
    """The fencing token, which increases with every grant."""
    _client: C = dataclasses.field(repr=False, compare=False)
    _entered_by: set[int] = dataclasses.field(default_factory=set, init=False, repr=False, compare=False)
    """The processes that entered its block. A child that was forked inside the block must not release the claim."""


def outcome_error(views: Sequence[MessageView], key: str = "") -> MessageError | None:
    """Return the error for the worst status of a message, or None if it is delivered or on its way to everyone."""
    bad = [view for view in views if view.exit_code and (view.state != "answered" or view.reason == NO_BODY)]
    if not bad:
        return None
    worst = min(bad, key=lambda view: (view.exit_code == UNKNOWN, view.exit_code == EXPIRED))
    kind = {UNKNOWN: OutcomeUnknown, EXPIRED: MessageExpired}.get(worst.exit_code, MessageFailed)
    text = f"message {worst.short} to {worst.recipient}: {worst.sentence}"
    hint = f"fleettrio show {worst.short}"
    return kind(text, hint=hint, reason=worst.reason or worst.state, deliveries=views, key=key)


def incomplete_error(tracker: Tracker, reply: InboxMessage, key: str) -> MessageError:
    """Return the error for a wait that has ended with an incomplete reply, whose text becomes its `progress`."""
    text, hint = f"the reply {reply.short} from {reply.sender} is incomplete", "this error's `progress` has its text"
    error = MessageFailed(text, hint=hint, reason=INCOMPLETE, deliveries=tracker.outcomes, key=key)
    error.progress = reply.body.decode("utf-8", "replace")
    return error


def wait_error(tracker: Tracker, key: str) -> MessageError:
    """Return the error for a wait that has ended without a reply."""
    views = tracker.outcomes
    first = views[0]
    if tracker.open:
        kind = TimeoutInDoubt if tracker.exit_code == UNKNOWN else ReplyTimeout
        text = f"no reply to message {first.short} from {first.recipient} yet: {first.sentence}"
        return kind(text, hint="pass this error's `id` to wait() or cancel()", deliveries=views, key=key)
    return outcome_error(views, key) or MessageFailed(
        f"message {first.short} has no recipient that could reply",
        hint="check the group's members with `fleettrio list`",
        reason="no-recipients",
        deliveries=views,
        key=key,
    )
