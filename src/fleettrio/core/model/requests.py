"""Events that represent requests from local clients. Other events are in `core.model.events`."""

from collections.abc import Mapping
from typing import Any, ClassVar

import msgspec

from fleettrio.core.model.depth import HopContext
from fleettrio.core.model.drift import WorktreeSnapshot
from fleettrio.core.model.events import Event
from fleettrio.core.model.rows import Entity, InboxRow, Report, SentRow
from fleettrio.core.model.tiers import Lane
from fleettrio.ids import Gid, HostId, MsgId, TraceId, TurnId
from fleettrio.wire.bodies import StartPoint, SteerBody

CallId = int


class Request(Event, frozen=True):
    """A request from a local client. `call` identifies the call that awaits the result."""

    call: CallId
    needs_store: ClassVar[bool] = True
    """Whether the request is refused while the store is not writable."""


class SendRequested(Request, frozen=True, kw_only=True):
    """Send a message to one or more addresses.

    Scheduled sends store this struct, so its field names must not change.
    """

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
    any: bool = False
    """Send one message, to the first free agent that matches `to`. `msg_ids` has a single id."""
    attempts: int = 1
    """With `any`, the number of members that may run it, one after another."""
    fresh: bool = False
    """The task must start a new conversation."""
    queue: bool | None = None
    """Store the message if the broker is unreachable, instead of failing. `core.fleet.ssh` has the default."""
    supersedes: MsgId | None = None
    on_stale: str | None = None
    worktree: WorktreeSnapshot | None = None
    """A snapshot of the sender's worktree, or None to send without one."""
    shared: frozenset[Gid] = frozenset()
    """The local entities that share the sender's worktree."""
    claim: str = ""
    remind_ms: int | None = None
    """Remind the sender if no reply has arrived after this delay."""
    is_call: bool = False
    """The sender will wait for the reply."""
    budget: int | None = None
    """The budget of exchanges that an operator gives the trace."""
    files: bytes | None = None
    """The attachments (`wire.files`), which this host has stored."""
    step: HopContext | None = None
    """The hop depth and trace, if the sender gave them or they are those of the turn that scheduled the send."""
    key: str = ""
    """An idempotency key, stored with the messages. `known` holds the rows already stored under it."""
    known: tuple[SentRow, ...] = ()
    replaces: tuple[SentRow, ...] | None = None
    """Set for a rerun: the key's rows, if they have failed. The key moves to this send unless they have changed."""


class BroadcastRequested(Request, frozen=True, kw_only=True):
    """Send a message to a named group or to `all`. See `SendRequested` for `key` and `known`."""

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
    """Resend a broadcast with the same header and body. `rows` holds all its rows, including the parent row."""

    rows: tuple[SentRow, ...]
    body: bytes


class ScheduleRequested(Request, frozen=True):
    """Send a message after a delay of at least `after_ms`. The result is that of a send."""

    send: SendRequested
    after_ms: int


class ReplyRequested(Request, frozen=True, kw_only=True):
    """Reply to a received message. See `SendRequested` for `files`, `key` and `known`."""

    sender: Gid
    original: InboxRow
    body: bytes
    msg_id: MsgId
    files: bytes | None = None
    key: str = ""
    known: tuple[SentRow, ...] = ()
    is_stored_first: bool = False
    """Store it together with the acknowledgement of `original`, and send it until the broker has confirmed it."""


class FailureReported(Request, frozen=True):
    """The recipient of `original` could not do it. `text` says why, as one sanitised line."""

    original: InboxRow
    text: str


class WorkResult(msgspec.Struct, frozen=True):
    """What a worker made of `original`: a reply with the id `msg_id`, or else a `failure` as one sanitised line."""

    original: InboxRow
    msg_id: MsgId
    body: bytes
    failure: str = ""


class WorkReported(Request, frozen=True):
    """A worker hands in its results and the messages that it has not started, and says how many it can hold."""

    session: str
    gid: Gid
    room: int
    results: tuple[WorkResult, ...] = ()
    returned: tuple[MsgId, ...] = ()


class AskRequested(Request, frozen=True, kw_only=True):
    """Ask a question, which requires the recipient to be online.

    With `has_call`, a client call waits for the answer. Otherwise the answer is injected into the asking agent.
    """

    sender: Gid
    to: str
    body: bytes
    msg_id: MsgId
    trace_id: TraceId
    turn_id: TurnId
    session: str = ""
    expires_in_ms: int | None = None
    has_call: bool = True
    step: HopContext | None = None
    key: str = ""
    known: tuple[SentRow, ...] = ()


class AnswerRequested(Request, frozen=True, kw_only=True):
    """Answer a received question."""

    sender: Gid
    question: InboxRow
    body: bytes
    msg_id: MsgId
    key: str = ""
    known: tuple[SentRow, ...] = ()


class CoordRequested(Request, frozen=True, kw_only=True):
    """Send a message to another fleet's lead. See `SendRequested` for `key` and `known`."""

    sender: Gid
    coord_id: str
    body: bytes
    msg_id: MsgId
    trace_id: TraceId
    expires_in_ms: int | None = None
    key: str = ""
    known: tuple[SentRow, ...] = ()


class RetryRequested(Request, frozen=True):
    """Resend a message with the same header and body. The caller has checked the body against the stored hash."""

    row: SentRow
    body: bytes


class WaitRequested(Request, frozen=True):
    """Wait for progress on sent messages.

    `until` is `answer` to wait for replies, `delivered` for receipts, or `final` for pending recalls to finish.
    """

    needs_store: ClassVar[bool] = False
    session: str
    gid: Gid
    rows: tuple[SentRow, ...]
    until: str
    takes_questions: bool = True
    max_answers: int | None = None


class PullRequested(Request, frozen=True):
    """Fetch the queued messages of `gid`. With `wait`, the call stays open until there is one."""

    needs_store: ClassVar[bool] = False
    session: str
    gid: Gid
    limit: int
    wait: bool
    sender: Gid | None = None
    msg_id: MsgId | None = None
    listen: bool = False
    """Whether the session listens for questions until it ends."""


class Confirmed(Request, frozen=True):
    """Acknowledge the messages offered to a client, up to and including `cursor`."""

    needs_store: ClassVar[bool] = False
    session: str
    cursor: int


class Acknowledged(Request, frozen=True):
    """Acknowledge individual messages that were offered to `gid`, in any session."""

    needs_store: ClassVar[bool] = False
    gid: Gid
    msg_ids: tuple[MsgId, ...]
    is_urgent: bool = True


class CallEnded(Event, frozen=True):
    """A client stopped waiting. `gone` means that it disconnected, so its unacknowledged messages are requeued."""

    call: CallId | None
    session: str
    gone: bool
    hung_up: bool = False
    """The client disconnected by itself, and not because the daemon is stopping."""


class CallTimedOut(Event, frozen=True):
    """A pending call timed out. It ends without a result, unless one is already on its way."""

    call: CallId
    session: str


class CallAgain(Event, frozen=True):
    """A long poll by `gid` returned nothing, and its client is about to poll again."""

    session: str
    gid: Gid


class CancelRequested(Request, frozen=True):
    """Recall a sent message or cancel a question."""

    row: SentRow


class SpawnRequested(Request, frozen=True, kw_only=True):
    """Start an agent from a profile on `host`.

    `brief` is an optional initial prompt, sent with the id `brief_id` once the agent is ready.
    """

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
    start: StartPoint | None = None


class StopRequested(Request, frozen=True, kw_only=True):
    """Stop the agent `gid` on `host`."""

    sender: Gid
    host: HostId
    gid: Gid
    msg_id: MsgId
    trace_id: TraceId
    reason: str = ""
    discard_ignored: bool = False
    as_member: bool = False
    project: str = ""


class RpcRequested(Request, frozen=True, kw_only=True):
    """Call a named procedure on the gateway of `host`. `args` must contain only plain values."""

    host: HostId
    name: str
    args: Mapping[str, Any]
    msg_id: MsgId
    trace_id: TraceId
    limit_s: float = 30.0


class CloneCleared(Request, frozen=True):
    """The operator confirmed that no other machine uses this host's key any more."""


class ForgetRequested(Request, frozen=True):
    """Remove a remote host from the roster at the operator's request."""

    host: HostId


class PauseRequested(Request, frozen=True, kw_only=True):
    """Pause delivery on `host`, or resume it if `on` is false. `target` is a gid, a host, a trace id or `all`."""

    sender: Gid
    host: HostId
    target: str
    on: bool
    msg_id: MsgId
    trace_id: TraceId
    budget: int = 0
    """The new budget of the trace that is resumed; 0 leaves it unchanged."""


class PingRequested(Request, frozen=True):
    """Measure the round-trip time to `host`."""

    needs_store: ClassVar[bool] = False
    host: HostId
    msg_id: MsgId


class TraceRequested(Request, frozen=True):
    """Collect the records of a trace from the other hosts."""

    needs_store: ClassVar[bool] = False
    trace_id: TraceId


class SteerRequested(Request, frozen=True):
    """See or steer an agent on `host`, which may be this one."""

    needs_store: ClassVar[bool] = False
    host: HostId
    body: SteerBody
    msg_id: MsgId
    trace_id: TraceId
    limit_s: float = 0.0
    """How long to wait for another host's response, if not the default."""


class ReportRequested(Request, frozen=True):
    """Report a dead letter to its sender's host. The call completes with the publish result."""

    report: Report


class RepublishRequested(Request, frozen=True):
    """Republish a message signed by another host, unchanged. The call completes with the publish result."""

    exchange: str
    routing_key: str
    persistent: bool
    expiration_ms: int
    headers: Mapping[str, bytes | str]
    body: bytes
    lane: Lane = Lane.DATA


class AttachRequested(Request, frozen=True):
    """Attach a new agent, or reattach one under its existing name. `entity` is fully populated."""

    entity: Entity


class DetachRequested(Request, frozen=True):
    """Mark an agent as away or, with `forget`, remove it."""

    gid: Gid
    forget: bool
    may_be_running: bool = False
    """Its program has not exited, and this does not end it."""


class HookDeliveryRequested(Request, frozen=True, kw_only=True):
    """Fetch an agent's deliverable messages: at most `max_messages`, totalling about `max_chars` characters.

    `via` is `hook`, `rewake` or `poll`. `whens` holds the `when` values that may be delivered at this point of the
    turn. With `wait`, the call stays open until there is a message. The result is `core.model.calls.Offered`.
    """

    needs_store: ClassVar[bool] = False
    session: str
    gid: Gid
    whens: frozenset[str]
    max_chars: int
    max_messages: int
    via: str
    ends_turn: bool = False
    """The hook runs at the end of a turn, so its messages begin the next."""
    wait: bool = False
    accepts_task: bool = True
    """False if the turn already has a message to answer."""


class ReplyReminderRequested(Request, frozen=True):
    """List the messages to remind an agent of before its turn ends. The result is `core.model.calls.Unanswered`."""

    needs_store: ClassVar[bool] = False
    gid: Gid
