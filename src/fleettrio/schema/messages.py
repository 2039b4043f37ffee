"""Wait for, fetch, inspect, trace and cancel messages."""

from typing import Annotated

import msgspec
from msgspec import Meta

from fleettrio.limits import MAX_POLL_S
from fleettrio.schema.base import Done, Line, Methods, Seconds
from fleettrio.schema.erasures import HostErasure
from fleettrio.schema.files import FileView

__all__ = (
    "Ack",
    "Attempt",
    "Body",
    "BodyOf",
    "Cancel",
    "Confirm",
    "Framed",
    "Inbox",
    "InboxMessage",
    "InboxRows",
    "JournalLine",
    "MessageView",
    "Outcome",
    "Pull",
    "Pulled",
    "Show",
    "Shown",
    "Trace",
    "Traced",
    "Wait",
    "Waited",
    "Watch",
    "Watched",
)


class MessageView(msgspec.Struct, kw_only=True):
    """The status of a message to one recipient, as recorded by the sending or receiving host."""

    msg_id: str
    short: str
    """The short form of the id."""
    kind: str
    """The message type, such as `SEND`, `REPLY` or `ASK`."""
    direction: str
    """`out` for the sender's record, `in` for the recipient's."""
    sender: str
    """`name@host`."""
    recipient: str
    gid: str
    """The recipient's global id."""
    state: str
    """The delivery state. A message that the broker has confirmed is `waiting` until a receipt arrives."""
    reason: str
    """A machine-readable reason for the state, if any."""
    detail: str
    sentence: str
    """Status text for display. Do not parse it; use `state` and `reason`."""
    trace_id: str
    """The id shared by all messages of a conversation."""
    ts: int
    """When the message was created."""
    expires_at: int
    """When the message expires; 0 while it is scheduled."""
    at: int
    """When the message entered its current state or, if it is scheduled, when it is due."""
    via: str
    """How the message was delivered to the agent."""
    size: int
    """Body size in bytes, or 0 if it was not recorded, as for a control request or a message sent by release 0.1.0."""
    re: str | None
    """The id of the message that this one replies to."""
    answered_by: str | None
    """The id of the reply, if there is one."""
    exit_code: int
    """The CLI's exit code for this state."""
    stale: str = ""
    """Describes how the recipient's worktree had changed by the time of delivery."""
    to: str = ""
    """The routing key of a broadcast; empty for other messages."""
    is_head: bool = False
    """Whether this is a broadcast's parent record. One record per recipient follows, with the same id."""
    late: bool = False
    """Whether this broadcast recipient was unknown when the broadcast was sent."""
    host: str = ""
    """The host that supplied this record, which in a trace may be a remote one."""
    sender_gid: str = ""
    preview: str = ""
    """The start of the body, sanitised and truncated. Set only on the sender's and the recipient's own hosts."""
    bridge: str = ""
    """The stage of a pending message to a bridged host: `spooled`, `exported` or `accepted` (by the rendezvous)."""
    pool: str = ""
    """The address of a message sent with `any`. Until an agent has it, `recipient` is the same and `gid` is empty."""
    claim: str = ""
    """The claim that the recipient of a sent message must win."""
    encrypted: bool | None = None
    """Whether this host sent the message encrypted end to end. Null if it has not left this host, or was received."""
    encryption_warning: str = ""
    """Says so if an earlier release sent the message unencrypted."""
    files: list[FileView] = []
    """The attachments. Set only on the sender's and the recipient's own hosts."""
    waits_for: str = ""
    """For a task between two turns, a description of its pending work."""
    progress: str = ""
    """The sanitised final messages of a task's turns that did not answer it. This is not a reply.

    Beyond 4,096 characters, `[…]` replaces the middle, except in the recipient's record from `show`.
    """
    erased: list[HostErasure] = []
    """If the text was erased, the state of this host and, on the sender's, of the others that may have it."""
    wait_reason: str = ""
    """Why an awaited message has no outcome yet, unless it is merely queued or being worked on. Set only by waits.

    It is the reason of a hold, or `blocked`, `unavailable`, `away`, `disconnected`, `offline`, `no-broker`,
    `no-member`, `unknown`, `unconfirmed`, `inactive` or `pending-work`. For `unavailable` and `no-member`, `detail`
    has the cause and the reset time.
    """
    rerunnable: bool | msgspec.UnsetType = msgspec.UNSET
    """True if `rerun_failed` would send it again: it failed or expired, and nobody works on it. Set only by waits."""


class Wait(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True):
    """Wait for replies to, or the delivery of, messages that the caller sent."""

    ids: Annotated[list[Line], Meta(max_length=1000)]
    until: Line = "answer"
    """`answer` to wait for replies, or `delivered` to wait for delivery receipts."""
    limit_s: Seconds = MAX_POLL_S
    """Seconds that this call blocks; at most 50."""
    framed: bool = False
    """If the caller is an agent, fill in `framed` on the returned messages."""
    questions: bool = True
    """If false, this call does not listen for questions to the caller."""
    max_answers: Annotated[int, Meta(ge=1)] | None = None
    """Return at most this many replies, and leave the others queued."""
    changes: bool = False
    """Also return if a message's `wait_reason`, `waits_for` or `progress` differs from the connection's last result."""


class InboxMessage(msgspec.Struct, kw_only=True):
    """A message delivered to a client, with its body."""

    msg_id: str
    short: str
    """The short form of the id."""
    kind: str
    sender: str
    gid: str
    """The recipient's global id."""
    trace_id: str
    ts: int
    """When the message was created."""
    re: str | None
    """The id of the message that this one replies to."""
    intent: str
    auto: bool
    """Whether this is an agent's final output, sent as an automatic reply."""
    repeat: bool
    """Whether the message may have been delivered before."""
    wants_reply: bool
    stale: str = ""
    """Describes how the worktree has changed since the message was written."""
    body: bytes
    text: str = ""
    """The sanitised body. The daemon leaves this empty; clients that display the message fill it in."""
    framed: str = ""
    """The full message, sanitised and framed for an agent to read, if that was requested."""
    sender_gid: str = ""
    expires_at: int = 0
    depth: int = 0
    """The number of agent-to-agent hops since operator input."""
    files: list[FileView] = []
    """The attachments, which are complete and can be read with `download`."""
    foreign_operator: bool = False
    """Whether an agent got this from the operator of a host that is not the user's own. It grants no permissions."""
    incomplete: bool = False
    """Whether a part of this reply may be missing. Its line that starts with `[incomplete:` says why."""


class Waited(msgspec.Struct):
    """The progress of a wait."""

    done: bool
    """If false, the wait is not over: call `wait` again.

    A call also returns within a second if a message is held, or for what `changes` asks for.
    """
    messages: list[MessageView]
    """The current status of the awaited messages."""
    answers: list[InboxMessage]
    cursor: int
    """Pass this to `confirm` to acknowledge `answers` and `questions`."""
    questions: list[InboxMessage] = []
    """Questions that the caller received while waiting. Display, confirm and answer them, then wait again."""
    stored: list[InboxMessage] = []
    """Replies that went to another call, marked `repeat`. `cursor` does not cover them."""
    finished: list[int] | None = None
    """The positions in `messages` of those that need no further call. Null if `ask` returns without waiting."""


class Watch(msgspec.Struct, forbid_unknown_fields=True):
    """Wait for any number of sent messages, and return each outcome once.

    Name a message in one call only. It is awaited until it has an outcome or the connection closes, also between calls.
    Acknowledge replies and questions with `ack`.
    """

    ids: Annotated[list[Line], Meta(max_length=1000)] = []
    """Messages to add. If one is unknown, the call fails and adds none."""
    until: Line = "answer"
    """`answer` or `delivered`, for the messages in `ids`."""
    limit_s: Seconds = MAX_POLL_S
    """Seconds that this call blocks if there is nothing to return; at most 50."""
    framed: bool = False
    """If the caller is an agent, fill in `framed` on the returned messages."""
    questions: bool = True
    """Whether the caller listens for questions while the messages in `ids` are awaited."""


class Outcome(msgspec.Struct):
    """The end of the wait for a message to one recipient."""

    message: MessageView
    reply: InboxMessage | None
    """The reply, if it is still stored. One that was delivered before is marked `repeat`."""


class Watched(msgspec.Struct):
    """The progress since the previous `watch`."""

    outcomes: list[Outcome]
    """At most 64; the next call returns more."""
    holds: list[MessageView]
    """Messages that have become held, or whose reply has. They are still awaited."""
    questions: list[InboxMessage]
    changes: list[MessageView] = []
    """Messages whose `wait_reason`, `waits_for` or `progress` has changed, including `holds`."""


class Pull(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True, kw_only=True):
    """Fetch the caller's queued messages. They are delivered again unless acknowledged with `confirm`."""

    sender: Line = ""
    """Fetch only messages from this agent."""
    limit: Annotated[int, Meta(ge=1, le=200)] = 20
    wait_s: Seconds = 0.0
    """Seconds to wait if no message is queued; at most 50."""
    id: Line | msgspec.UnsetType = msgspec.UNSET
    """Fetch only the message with this full id, out of order and without waiting. `failed` is then empty."""
    listen: bool = False
    """Accept questions between pulls too, until this connection closes."""


class Pulled(msgspec.Struct):
    """Fetched messages that have not been acknowledged yet."""

    messages: list[InboxMessage]
    cursor: int
    """Pass this to `confirm` to acknowledge the messages."""
    failed: list[str] = []
    """One line for each of the caller's sent messages that failed and has not been reported before."""
    notes: list[str] = []
    """One line for each sender whose messages were left queued because the files of one are incomplete."""


class Confirm(msgspec.Struct, forbid_unknown_fields=True):
    """Acknowledge messages returned by `pull`, `wait` or `ask`, so that they are not delivered again."""

    cursor: Annotated[int, Meta(ge=0)]
    """The `cursor` from that result."""


class Ack(msgspec.Struct, forbid_unknown_fields=True):
    """Acknowledge exactly these fetched messages.

    Unlike `confirm`, this works on any connection, after the lease has ended and after a daemon restart. Messages that
    are unknown, already acknowledged or not yet fetched are ignored.
    """

    ids: Annotated[list[Line], Meta(max_length=200)]
    """Full message ids."""
    background: bool | msgspec.UnsetType = msgspec.UNSET
    """The caller does not wait for the response, which may take 10 ms longer so that its next call shares the write."""


class Inbox(msgspec.Struct, forbid_unknown_fields=True):
    """List the caller's messages without fetching or acknowledging them."""

    sent: bool = False
    """List sent messages instead of received ones."""
    all: bool = False
    """Include messages that have reached a final state."""
    limit: Annotated[int, Meta(ge=1, le=1000)] = 50


class InboxRows(msgspec.Struct):
    """A listing of the messages received or sent by `owner`."""

    owner: str
    messages: list[MessageView]
    """The newest messages, up to the requested limit."""
    total: int = 0
    """Total number of matching messages."""


class Show(msgspec.Struct, forbid_unknown_fields=True):
    """Return a message's status for each recipient, and its journal."""

    id: Line
    """A full message id, a unique prefix or suffix of at least 4 characters, or `@last`."""


class JournalLine(msgspec.Struct):
    """One event in a host's journal."""

    at: int
    what: str
    """The event name, such as `confirmed`."""
    msg_id: str
    gid: str
    trace_id: str
    peer: str
    reason: str
    detail: str
    host: str
    """The host that recorded the event."""
    who: str = ""
    """The address of the agent concerned, if known."""
    ms: int = 0
    """Milliseconds since that host received or sent the message, or 0 if not applicable."""


class Attempt(msgspec.Struct):
    """One member's work on a pool task."""

    member: str
    """`name@host`."""
    reason: str
    """Why it gave no answer. Empty if it answered or is still working, and for an ending without a code."""
    text: str
    """The details, such as the client's error."""
    at: int
    """When it ended or, if it has not, when it began."""


class Shown(msgspec.Struct):
    """The status records and journal entries of a message."""

    messages: list[MessageView]
    journal: list[JournalLine]
    interrupted: list[str] = []
    """For `cancel` with `interrupt`: the addresses of the agents whose turn was ended."""
    attempts: list[Attempt] = []
    """For a pool task, the members that have had it, in order. One whose late reply is the answer comes last."""


class BodyOf(msgspec.Struct, forbid_unknown_fields=True):
    """Return the content of a message.

    - `body`: Return a message's exact body and its sanitised text.
    - `framed`: Return a message, sanitised and framed for an agent to read.
    """

    id: Line
    """A message id, as for `show`."""


class Body(msgspec.Struct):
    """A message's body."""

    msg_id: str
    body: bytes
    text: str
    """The body, sanitised for display."""


class Framed(msgspec.Struct):
    """A message formatted for an agent to read."""

    msg_id: str
    text: str
    """The full sanitised message, between frame markers that carry a fresh nonce."""


class Cancel(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True):
    """Recall a message if it has not been delivered yet, and return its status."""

    id: Line
    """A message id, as for `show`."""
    interrupt: bool = False
    """If it has been delivered, interrupt the turn that received it. Fails if that turn is over."""


class Trace(msgspec.Struct, forbid_unknown_fields=True):
    """Return the messages and journal entries of a conversation."""

    id: Line
    """A trace id, a message id, or a prefix or suffix of either."""
    local: bool = True
    """If false, also query the other hosts, waiting up to 2 seconds."""


class Traced(msgspec.Struct):
    """A conversation in causal order across hosts, with times adjusted to this host's clock."""

    trace_id: str
    messages: list[MessageView]
    journal: list[JournalLine]
    silent: list[str]
    """Hosts that did not respond."""
    others: int = 0
    """Number of messages hidden because the calling agent is neither their sender nor their recipient."""
    cut: list[str] = []
    """Hosts whose results were truncated."""
    bridged: list[str] = []
    """The hosts in `silent` that are reached through the bridge."""


METHODS: Methods = {
    "wait": (Wait, Waited),
    "watch": (Watch, Watched),
    "pull": (Pull, Pulled),
    "confirm": (Confirm, Done),
    "ack": (Ack, Done),
    "inbox": (Inbox, InboxRows),
    "show": (Show, Shown),
    "body": (BodyOf, Body),
    "framed": (BodyOf, Framed),
    "cancel": (Cancel, Shown),
    "trace": (Trace, Traced),
}
