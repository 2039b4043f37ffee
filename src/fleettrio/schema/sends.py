"""Send, broadcast, reply to and retry messages."""

from typing import Annotated

import msgspec
from msgspec import Meta

from fleettrio.limits import MAX_ATTEMPTS, MAX_BUDGET
from fleettrio.schema.base import Depth, Line, Methods, Path
from fleettrio.schema.files import Attachments
from fleettrio.schema.messages import MessageView

__all__ = (
    "METHODS",
    "Broadcast",
    "Coord",
    "NotSent",
    "Reply",
    "Retry",
    "Send",
    "SendMany",
    "SendResult",
    "Sent",
    "SentMany",
    "SentStatus",
)


class Send(msgspec.Struct, forbid_unknown_fields=True, kw_only=True):
    """Send a message. Each recipient gets its own message, and all share one trace."""

    to: Annotated[list[Line], Meta(max_length=100)]
    """Recipient addresses, such as `name`, `name@host`, `role:NAME` or `group:NAME`."""
    body: bytes
    when: Annotated[str, Meta(pattern="^(idle|turn|now)$")] = "idle"
    """Deliver once the agent is waiting for input (`idle`, `turn`), or even while it is working (`now`)."""
    intent: Annotated[str, Meta(pattern="^(directive|handoff|warning)$")] = "directive"
    """The purpose of the message, shown to the recipient."""
    priority: Annotated[int, Meta(ge=0, le=9)] | None = None
    """Priority in the recipient's queue; higher goes first. Defaults to 4."""
    expires_s: float | None = None
    """Seconds until an undelivered message expires; null selects the default."""
    wants_reply: bool | None = None
    """Whether a reply is requested; null selects the default."""
    live: bool = False
    """Fail immediately if the recipient's host is offline."""
    supersedes: Line = ""
    """The id of an earlier message that this one replaces."""
    cwd: Path = ""
    """The sender's working directory. If set, a snapshot of its git worktree is attached to detect stale messages."""
    paths: Annotated[list[Path], Meta(max_length=1000)] = []
    """Files that the message refers to. Defaults to those named in the body."""
    on_stale: Annotated[str, Meta(pattern="^(note|drop)$")] = "note"
    """Whether to add a note or drop the message if HEAD or one of `paths` changes before delivery."""
    claim: Path = ""
    """Deliver only to the recipient that wins this claim. With `role:NAME`, all agents in that role compete."""
    key: Line = ""
    """Idempotency key: repeating the request with the same key sends only once."""
    rerun_failed: bool | msgspec.UnsetType = msgspec.UNSET
    """With `key`: if all of the key's messages are `rerunnable`, send again, and move the key to the new ones.

    Otherwise the result is that of the earlier messages. The recipients may differ from theirs, but not the body.
    `send` refuses a new key with `unknown-key`. `send_many` takes it as a new item, so call `check_keys` first.
    """
    after_s: float = 0.0
    """Seconds to delay the send. The message is created when it is due, but its snapshot is taken now."""
    remind_s: float = 0.0
    """Remind the sender if there is no reply this many seconds after sending; 0 disables the reminder."""
    depth: Depth | msgspec.UnsetType = msgspec.UNSET
    """Start a new trace at this depth: one more than that of the message being processed, or else 1.

    By default, a message continues the trace of the last one that its sender received.
    Ignored for a push agent and for the operator.
    """
    any: bool | msgspec.UnsetType = msgspec.UNSET
    """Deliver to exactly one of the agents that match `to`: the first that is free. This host queues it until then."""
    attempts: Annotated[int, Meta(ge=1, le=MAX_ATTEMPTS)] | msgspec.UnsetType = msgspec.UNSET
    """With `any`: the task is safe to repeat, so another member gets it if one fails, up to this many times in all."""
    fresh: bool | msgspec.UnsetType = msgspec.UNSET
    """Start a new conversation for this message, so that the model sees no earlier task."""
    queue: bool | msgspec.UnsetType = msgspec.UNSET
    """If the broker is unreachable, store the message and send it after reconnecting, instead of failing.

    This is the default for a message that crosses an ssh link.
    """
    call: bool | msgspec.UnsetType = msgspec.UNSET
    """The sender will wait for the reply, so the loop guard does not count the message as part of an exchange."""
    budget: Annotated[int, Meta(ge=1, le=MAX_BUDGET)] | msgspec.UnsetType = msgspec.UNSET
    """The number of exchanges that the conversation may have before it is held. Operator only."""
    files: Attachments | msgspec.UnsetType = msgspec.UNSET
    """Up to 16 files from `upload`. With files, the body may be empty."""
    same_project: bool | msgspec.UnsetType = msgspec.UNSET
    """Limit each role and group to agents in the sender's repository.

    By default, that applies to a pool with members there, and to all if `[host] same_project` is set.
    """
    directory: Path | msgspec.UnsetType = msgspec.UNSET
    """The operator's working directory, which determines its repository if `cwd` is not given."""


class Broadcast(msgspec.Struct, forbid_unknown_fields=True, kw_only=True):
    """Send one message to a group or the whole fleet. Fields shared with `send` have the same meaning."""

    group: Line = "all"
    """The group's name, or `all` for the whole fleet."""
    body: bytes
    when: Annotated[str, Meta(pattern="^(idle|turn|now)$")] = "idle"
    intent: Annotated[str, Meta(pattern="^(directive|handoff|warning)$")] = "directive"
    priority: Annotated[int, Meta(ge=0, le=9)] | None = None
    expires_s: float | None = None
    """Seconds until an undelivered message expires; one hour by default and at most one day."""
    wants_reply: bool = False
    key: Line = ""


class Coord(msgspec.Struct, forbid_unknown_fields=True, kw_only=True):
    """Send a coordination message to another fleet's contact through the coordinator."""

    coord_id: Line
    """The id of the receiving contact."""
    body: bytes
    expires_s: float | None = None
    """Seconds until an undelivered message expires; null selects the default."""
    key: Line = ""
    """Idempotency key, as for `send`."""


class Reply(msgspec.Struct, forbid_unknown_fields=True, kw_only=True):
    """Reply to a message that the caller received."""

    re: Line
    """A full message id, a unique suffix of at least 4 characters, or `@last` for the newest to reply to."""
    body: bytes
    key: Line = ""
    """Idempotency key, as for `send`."""
    files: Attachments | msgspec.UnsetType = msgspec.UNSET
    """Attachments, as for `send`."""
    failed: bool | msgspec.UnsetType = msgspec.UNSET
    """End the task as `worker-failed`, with `body` as the cause. No message is sent, so the result lists none."""


class Retry(msgspec.Struct, forbid_unknown_fields=True):
    """Resend a message that failed."""

    id: Line
    body: bytes | msgspec.UnsetType = msgspec.UNSET
    """The original body. Required only if this host has not kept it."""


class SendResult(msgspec.Struct, omit_defaults=True):
    """The initial status of a sent message for each recipient."""

    trace_id: str
    messages: list[MessageView]
    warnings: list[str] = []
    """Problems that did not prevent the send, such as a missing worktree snapshot; omitted if there are none."""


class SendMany(msgspec.Struct, forbid_unknown_fields=True):
    """Send a batch of messages. A message that is rejected does not affect the others."""

    messages: Annotated[list[Send], Meta(min_length=1, max_length=256)]


class SentStatus(msgspec.Struct, omit_defaults=True):
    """The compact status of a message to one recipient. The fields are as in `MessageView`."""

    msg_id: str
    gid: str
    """The recipient's global id; empty for a scheduled message whose recipient does not exist yet."""
    state: str
    reason: str = ""
    detail: str = ""
    exit_code: int = 0
    at: int = 0
    """When a scheduled message is due, in Unix milliseconds; omitted for other messages."""
    recipient: str = ""
    answered_by: str = ""
    """This and `recipient` are set only by commands that wait for the outcome."""
    encrypted: bool | None = None
    waits_for: str = ""
    progress: str = ""
    wait_reason: str = ""
    """The last three are set only by commands that wait, for a message without a reply."""
    rerunnable: bool = False


class NotSent(msgspec.Struct):
    """The error for a rejected message. Nothing was stored or sent."""

    reason: str
    message: str
    hint: str
    exit_code: int


class Sent(msgspec.Struct, omit_defaults=True):
    """The result for one item of a batch: a status for each recipient, or an error."""

    messages: list[SentStatus] = []
    error: NotSent | None = None
    warnings: list[str] = []
    """As in `SendResult`."""


class SentMany(msgspec.Struct):
    """The results of a batch."""

    results: list[Sent]
    """One result for each item, in request order."""


METHODS: Methods = {
    "send": (Send, SendResult),
    "send_many": (SendMany, SentMany),
    "broadcast": (Broadcast, SendResult),
    "coord": (Coord, SendResult),
    "reply": (Reply, SendResult),
    "retry": (Retry, SendResult),
}
