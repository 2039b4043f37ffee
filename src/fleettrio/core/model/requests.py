"""What local clients ask of the gateway: one event a request, each with the call that waits for its result.

Part of `core.model.events`, which has the rest of what can happen.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, ClassVar

from fleettrio.core.model.depth import Step
from fleettrio.core.model.drift import WorktreeSnapshot
from fleettrio.core.model.events import Event
from fleettrio.core.model.rows import Entity, InboxRow, Report, SentRow
from fleettrio.ids import Gid, HostId, MsgId, TraceId, TurnId

__all__ = (
    "AnswerRequested",
    "AskRequested",
    "AttachRequested",
    "BroadcastRequested",
    "BroadcastRetryRequested",
    "CallAgain",
    "CallEnded",
    "CallId",
    "CallTimedOut",
    "CancelRequested",
    "Confirmed",
    "CoordRequested",
    "DetachRequested",
    "HookDeliveryRequested",
    "PauseRequested",
    "PingRequested",
    "PullRequested",
    "ReplyReminderRequested",
    "ReplyRequested",
    "ReportRequested",
    "RepublishRequested",
    "Request",
    "RetryRequested",
    "RpcRequested",
    "ScheduleCancelled",
    "ScheduleRequested",
    "SendRequested",
    "SpawnRequested",
    "StopRequested",
    "TraceRequested",
    "WaitRequested",
)

CallId = int


class Request(Event, frozen=True):
    """Something that a local client asks; its call waits for the result."""

    call: CallId
    needs_store: ClassVar[bool] = True
    """Refused while the store takes no writes."""


class SendRequested(Request, frozen=True, kw_only=True):
    sender: Gid
    to: tuple[str, ...]
    body: bytes
    msg_ids: tuple[MsgId, ...]
    trace_id: TraceId
    kind: str = "SEND"
    when: str = "idle"
    intent: str = "directive"
    priority: int | None = None
    expires_in_ms: int | None = None
    wants_reply: bool | None = None
    live: bool = False
    supersedes: MsgId | None = None
    on_stale: str | None = None
    belief: WorktreeSnapshot | None = None
    """What the sender sees in its work tree; None: the message says nothing about it."""
    shared: frozenset[Gid] = frozenset()
    """Entities here that work in that very tree."""
    claim: str = ""
    remind_ms: int | None = None
    """Say so to the sender when it is not answered by then."""
    step: Step | None = None
    """How deep it is, when it was told to be sent in an earlier turn."""
    key: str = ""
    """Idempotency key; kept with the messages. `known`: the rows that the store has under it already."""
    known: tuple[SentRow, ...] = ()


class BroadcastRequested(Request, frozen=True, kw_only=True):
    """`group` is a name, or `all`. `key` and `known` as in `SendRequested`."""

    sender: Gid
    group: str
    body: bytes
    msg_id: MsgId
    trace_id: TraceId
    when: str = "idle"
    intent: str = "directive"
    priority: int | None = None
    expires_in_ms: int | None = None
    wants_reply: bool | None = None
    key: str = ""
    known: tuple[SentRow, ...] = ()


class BroadcastRetryRequested(Request, frozen=True):
    """The same header and body to the same group; `rows` are all that the broadcast has, its head among them."""

    rows: tuple[SentRow, ...]
    body: bytes


class ScheduleRequested(Request, frozen=True):
    """Send this, but not before `after_ms` from now."""

    send: SendRequested
    after_ms: int


class ScheduleCancelled(Request, frozen=True):
    """What is due later is not to happen; the result is what was called off, None when it is over."""

    id: MsgId


class ReplyRequested(Request, frozen=True, kw_only=True):
    sender: Gid
    original: InboxRow
    body: bytes
    msg_id: MsgId
    key: str = ""
    known: tuple[SentRow, ...] = ()


class AskRequested(Request, frozen=True, kw_only=True):
    """A question, live only. `has_call`: a call of its client waits for the answer; else it is put into the asker."""

    sender: Gid
    to: str
    body: bytes
    msg_id: MsgId
    trace_id: TraceId
    turn_id: TurnId
    session: str = ""
    expires_in_ms: int | None = None
    has_call: bool = True


class AnswerRequested(Request, frozen=True, kw_only=True):
    sender: Gid
    question: InboxRow
    body: bytes
    msg_id: MsgId


class CoordRequested(Request, frozen=True, kw_only=True):
    """Coordination for the lead with this coordId. `key` and `known` as in `SendRequested`."""

    sender: Gid
    coord_id: str
    body: bytes
    msg_id: MsgId
    trace_id: TraceId
    expires_in_ms: int | None = None
    key: str = ""
    known: tuple[SentRow, ...] = ()


class RetryRequested(Request, frozen=True):
    """The same header and body once more; the shell has checked the body's leaf."""

    row: SentRow
    body: bytes


class WaitRequested(Request, frozen=True):
    """A client waits for the answer to its messages (`until="answer"`), for their receipts (`"delivered"`), or until
    nothing is called back any more (`"final"`)."""

    needs_store: ClassVar[bool] = False
    session: str
    gid: Gid
    rows: tuple[SentRow, ...]
    until: str


class PullRequested(Request, frozen=True):
    """A client takes what waits for `gid`; `wait` leaves the call open until something is there."""

    needs_store: ClassVar[bool] = False
    session: str
    gid: Gid
    limit: int
    wait: bool
    sender: Gid | None = None


class Confirmed(Request, frozen=True):
    """A client says that it has what was offered to it up to and including `cursor`."""

    needs_store: ClassVar[bool] = False
    session: str
    cursor: int


class CallEnded(Event, frozen=True):
    """The client stopped waiting. `gone` when its connection died: what it was offered goes back."""

    call: CallId | None
    session: str
    gone: bool


class CallTimedOut(Event, frozen=True):
    """A waiting call has waited its time: it is over, without a result if none is on its way to it already."""

    call: CallId
    session: str


class CallAgain(Event, frozen=True):
    """A call of `gid` that waited ended with "nothing yet, call again": its client is about to."""

    session: str
    gid: Gid


class CancelRequested(Request, frozen=True):
    row: SentRow


class SpawnRequested(Request, frozen=True, kw_only=True):
    """Start an agent by a profile of `host`. `brief` (if any) is sent to it under `brief_id` once it is ready."""

    sender: Gid
    host: HostId
    profile: str
    salt: bytes
    msg_id: MsgId
    trace_id: TraceId
    brief_id: MsgId
    name: str = ""
    cwd: str = ""
    worktree: bool = False
    groups: tuple[str, ...] = ()
    brief: bytes | None = None


class StopRequested(Request, frozen=True, kw_only=True):
    """End the agent `gid` of `host`."""

    sender: Gid
    host: HostId
    gid: Gid
    msg_id: MsgId
    trace_id: TraceId
    reason: str = ""


class RpcRequested(Request, frozen=True, kw_only=True):
    """Have the gateway of `host` do something by name; `args` are plain values."""

    host: HostId
    name: str
    args: Mapping[str, Any]
    msg_id: MsgId
    trace_id: TraceId
    limit_s: float = 30.0


class CloneCleared(Request, frozen=True):
    """A person says that no other machine uses this host's key any more."""


class ForgetRequested(Request, frozen=True):
    """A person does not want to see another host any more."""

    host: HostId


class PauseRequested(Request, frozen=True, kw_only=True):
    """Hold what would land (`on`), or let it go on: here, or at `host`. `target`: a gid, a host, a trace, `all`."""

    sender: Gid
    host: HostId
    target: str
    on: bool
    msg_id: MsgId
    trace_id: TraceId


class PingRequested(Request, frozen=True):
    needs_store: ClassVar[bool] = False
    host: HostId
    msg_id: MsgId


class TraceRequested(Request, frozen=True):
    """What do the other hosts know of this trace?"""

    needs_store: ClassVar[bool] = False
    trace_id: TraceId


class ReportRequested(Request, frozen=True):
    """A dead letter was found whose sender's host is to be told; the call ends with the verdict of that."""

    report: Report


class RepublishRequested(Request, frozen=True):
    """Bytes that another host signed go to another place, unchanged; the call ends with the verdict."""

    exchange: str
    routing_key: str
    persistent: bool
    expiration_ms: int
    headers: Mapping[str, bytes | str]
    body: bytes


class AttachRequested(Request, frozen=True):
    """An agent was made known: new, or back under its name. `entity` is complete."""

    entity: Entity


class DetachRequested(Request, frozen=True):
    gid: Gid
    forget: bool


class HookDeliveryRequested(Request, frozen=True, kw_only=True):
    """A call of an agent takes what may land in it now: at most `most` messages in about `room` characters.

    `via` is `hook`, `rewake` or `poll`; `whens` are those that may land at this moment of its turn. `wait` leaves the
    call open until something is there. The result is `calls.Offered`.
    """

    needs_store: ClassVar[bool] = False
    session: str
    gid: Gid
    whens: frozenset[str]
    room: int
    most: int
    via: str
    wait: bool = False
    takes_task: bool = True
    """False if the turn already has a message to answer."""


class ReplyReminderRequested(Request, frozen=True):
    """A turn is about to end: which messages it took shall its agent be reminded of? Result: `calls.Unanswered`."""

    needs_store: ClassVar[bool] = False
    gid: Gid
