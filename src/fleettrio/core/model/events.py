"""The core's inputs from the broker, the clock, local agents and the store.

Events are immutable and have no behaviour. The I/O layer generates all ids, salts and nonces and passes them in. An
event that a peer can cause is legal in every state. Requests from local clients are in `core.model.requests`.
"""

from collections.abc import Mapping
from typing import Literal

import msgspec

from fleettrio.core.model.actions import ChunkId, StoreAction
from fleettrio.core.model.drift import Drift
from fleettrio.core.model.outage import Outage
from fleettrio.core.model.rows import BridgeStage, InboxRow, JournalRow, Key, SentRow, Spawnable
from fleettrio.core.model.topology import QueueOwner
from fleettrio.ids import Gid, HostId, MsgId, Seconds, Tag
from fleettrio.wire.bodies import SteeredBody
from fleettrio.wire.files import Content
from fleettrio.wire.fleet import Fleet
from fleettrio.wire.signing import Refusal, VerifiedEnvelope


class Event(msgspec.Struct, frozen=True, gc=False):
    """An input to the core: an immutable value, named in the past tense."""


# --- the broker ---------------------------------------------------------------------------------


class SessionOpened(Event, frozen=True):
    """The control and roster queues are being consumed. Inboxes are opened afterwards, one by one."""

    epoch: int
    broker_created_at: int = 0
    """When the broker's database was created, in wall-clock milliseconds, or 0 if it does not say."""


CloseCause = Literal[
    "",
    "settings-unusable",
    "host-not-found",
    "tls-mismatch",
    "certificate-rejected",
    "login-refused",
    "virtual-host-refused",
    "permission-refused",
    "host-id-in-use",
    "queue-unavailable",
    "queue-mismatch",
    "topology-missing",
    "ssh-down",
    "ssh-silent",
]
"""The causes of a lost session for which `doctor` has specific advice."""


class SessionClosed(Event, frozen=True):
    """The broker session ended."""

    epoch: int
    reason: str
    cause: CloseCause = ""
    fix: str = ""
    """The remedy, if the error came with one."""


class SshLink(msgspec.Struct, frozen=True):
    """An ssh link that this host opens. The fields are those of `schema.links.LinkView`."""

    host: HostId
    ssh: str
    state: str
    detail: str = ""


class SshLinksChanged(Event, frozen=True):
    """These are now all the ssh links that this host opens."""

    links: tuple[SshLink, ...]


class LinkBlocked(Event, frozen=True):
    """The broker stopped accepting publishes, usually because of a resource alarm."""

    reason: str


class LinkUnblocked(Event, frozen=True):
    """The broker accepts publishes again."""


class LinkActive(Event, frozen=True):
    """Data last arrived from the broker at `at`. Reported before timers are evaluated."""

    at: Seconds
    data_progress_at: Seconds | None = None
    """When the data lane's publishes last made progress."""


class InboxBound(Event, frozen=True):
    """An entity's queue is declared, bound and being consumed. Its bindings for `unbound` have been removed."""

    gid: Gid
    unbound: tuple[str, ...] = ()


class InboxFailed(Event, frozen=True):
    """The broker queue of an entity is locked by another gateway, or cannot be used as it is."""

    gid: Gid
    error: str
    detail: str = ""


class Arrived(Event, frozen=True):
    """A delivery passed every check of `wire.signing`. `known` is the stored row for its `(msgId, gid)`, if any."""

    tag: Tag
    owner: QueueOwner
    message: VerifiedEnvelope
    known: InboxRow | None = None


class DuplicateArrived(Event, frozen=True):
    """A known message arrived again with the same hash. `request` is its key if it is a control request."""

    tag: Tag
    request: tuple[MsgId, Gid] | None = None


class RefusedArrival(Event, frozen=True):
    """A delivery was refused before it reached the core, for example because of a bad signature."""

    tag: Tag
    owner: QueueOwner
    refusal: Refusal


class PublishWritten(Event, frozen=True):
    """These publishes were handed to their lane, so they may reach the broker, unless `PublishNotWritten` follows."""

    ids: tuple[int, ...]
    leaves: tuple[bytes, ...] = ()
    """The hash of the signed bytes of each."""


class PublishNotWritten(Event, frozen=True):
    """A publish failed before any of it was written to the socket."""

    id: int
    reason: str
    detail: str = ""


class PublishSettled(Event, frozen=True):
    """A publish has a result: `confirmed`, `nacked`, `unroutable`, `broker-rejected` or `outcome-unknown`."""

    id: int
    result: str
    detail: str = ""


class FromCoordinator(Event, frozen=True):
    """Wraps an event from the coordinator's broker session, to distinguish it from the fleet's."""

    event: Event


# --- the bridge ---------------------------------------------------------------------------------


class Spooled(Event, frozen=True):
    """A publish to a bridged host has a result: `confirmed`, `outcome-unknown`, or the reason why it failed."""

    id: int
    result: str
    detail: str = ""
    leaf: bytes = b""
    """The hash of the signed bytes, if the parcel was written."""


class ParcelsSeen(Event, frozen=True):
    """The parcels of these sent messages were found at these stages. None means that a parcel was deleted."""

    stages: tuple[tuple[Key, BridgeStage | None], ...]


class Backlog(msgspec.Struct, frozen=True):
    """The parcels for one host that have been neither pushed nor exported."""

    count: int = 0
    bytes: int = 0
    chunk_count: int = 0
    chunk_bytes: int = 0
    """The shares of `count` and `bytes` that are chunks of attachments."""


class BridgeStatus(Event, frozen=True, kw_only=True):
    """The state of the bridge root changed."""

    is_live: bool = False
    """The courier has polled the rendezvous within the last 15 s. The other host may still be down."""
    backlog: Mapping[HostId, Backlog] = msgspec.field(default_factory=dict)
    unknown_senders: tuple[str, ...] = ()
    """The hosts whose parcels are left unread until they are in both the fleet file and `[bridge] hosts`."""
    error: str = ""
    """The reason why the root cannot be read or written."""


# --- trust and time -----------------------------------------------------------------------------


class TrustChanged(Event, frozen=True):
    """A new fleet file was verified and loaded."""

    fleet: Fleet


class FleetFileChecked(Event, frozen=True):
    """The broker was asked for a newer fleet file for the first time, or could not be reached."""


class FleetFileDue(Event, frozen=True):
    """A host that has no queue on this broker lacks the fleet file `data`."""

    host: HostId
    data: bytes


class ClockAccepted(Event, frozen=True):
    """The operator confirmed that the wall clock is correct although it has moved backwards."""


class ProcessStalled(Event, frozen=True):
    """This process did not run for `seconds`.

    For `slept` of those seconds the machine was suspended and the monotonic clock did not advance.
    """

    seconds: float
    slept: float


class HeartbeatDue(Event, frozen=True):
    """The heartbeat interval has elapsed."""


class ControlLocked(Event, frozen=True):
    """Another connection is consuming this host's control queue. This host still receives presence messages."""


class Leaving(Event, frozen=True):
    """The daemon is shutting down: it has stopped consuming and is sending its final messages."""


# --- this host's agents -------------------------------------------------------------------------


class AgentSeen(Event, frozen=True):
    """An agent's status was observed or inferred.

    `observed` is true if the status came from the agent's screen or harness, and false if it was inferred from an
    action such as a delivery.
    """

    gid: Gid
    status: str
    observed: bool = False
    problem: str = ""
    """Why the agent is away, if its program has failed."""
    may_be_running: bool = False
    """It was detached or removed, but its program may go on with its tasks."""


class SessionSeen(Event, frozen=True):
    """An agent's harness reported its session id."""

    gid: Gid
    session: str


class TurnEnded(Event, frozen=True):
    """A harness reported the end of its agent's turn.

    `final_output` is the agent's last message, or None if it is unknown. `how` is `done`, `interrupt`, `error` or
    `typed` (the operator took part in the turn). `ids` supplies message ids for automatic replies.
    """

    gid: Gid
    final_output: bytes | None
    how: str
    ids: tuple[MsgId, ...] = ()
    turn: str = ""
    """Empty from a transport that runs one turn at a time and reports its end in order: it concerns all its tasks."""
    problem: str = ""
    """Why the turn has no answer, whatever `how` says, in one line. `final_output` is then the unfinished text."""
    outage: Outage | None = None
    """The cause of that, if it would fail any task. Report it before the agent is seen idle."""
    has_gap: bool = False
    """Whether hooks may have been missed, and the transcript cannot show whose turn it was."""
    begun_for: tuple[MsgId, ...] = ()
    """The waiting tasks whose notice, result, work or resumption began the turn, according to the transcript."""
    first_task: MsgId | None = None
    """The task with which the turn began, according to the transcript, if its prompt has no other message."""
    is_for_new_task: bool = False
    """Whether the transcript shows that the turn began with a task, and so continued no earlier one."""
    missed_start: bool = False
    """Whether the transcript shows that a message or notification began the turn, which no hook has reported."""
    is_unrecorded: bool = False
    """Whether the transcript lacks a part of the turn, in which the operator may have typed."""


class OutageSeen(Event, frozen=True):
    """The client has met an outage, and keeps its turn open to retry. `until` is the time of its next try."""

    gid: Gid
    outage: Outage


class ModelResponded(Event, frozen=True):
    """The model has produced output in the running turn. Report this only if `Entity.has_outage`."""

    gid: Gid


class TurnResumed(Event, frozen=True):
    """The client has begun `turn` by itself, to continue the work that an outage stopped."""

    gid: Gid
    turn: str = ""


class WithdrawalsRead(Event, frozen=True):
    """The model has learnt, other than from a frame, that these tasks are withdrawn, or no longer knows them."""

    gid: Gid
    ids: tuple[MsgId, ...]


class WorkStarted(Event, frozen=True):
    """Work of one of the `work_kinds`, whose end the harness will report, is running during `turn`.

    It belongs to the tasks of the turn for which it is first reported. Report it before that turn's `TurnEnded`.
    A later report can change its kind: a subagent may leave only a command behind.
    """

    gid: Gid
    id: str
    kind: str
    turn: str = ""
    is_older: bool = False
    """Whether the transcript shows that it began before `turn`. If it is news, any open task may own it."""


class WorkEnded(Event, frozen=True):
    """Background work has ended. `turn` is the one that the harness starts to tell the model, or None if there is none.

    An unnamed turn is "", as in `TurnEnded`. If the turn starts later, report the end again then. With
    `is_interim`, the work only reports to the model, and goes on.
    """

    gid: Gid
    id: str
    turn: str | None = None
    is_interim: bool = False


class Steered(Event, frozen=True):
    """The result of `Steer`."""

    job: int
    response: SteeredBody


class AgentFoundReady(Event, frozen=True):
    """The agent is ready for a message right now, so messages in the same batch need no further readiness check."""

    gid: Gid


class AgentReserved(Event, frozen=True):
    """The transport is ready to inject the message. `drift` describes any worktree changes found by then."""

    gid: Gid
    msg_id: MsgId
    drift: Drift | None = None
    is_busy: bool = False
    """The agent is in a turn, which the message may join."""


class AgentNotReady(Event, frozen=True):
    """The transport cannot inject the message now, for the reason in `why`."""

    gid: Gid
    msg_id: MsgId
    why: str
    status: str
    gone: bool = False
    unrecognised: bool = False
    """The agent's screen was not recognised. This does not clear by itself, so `why` is reported to the senders."""


class DriftChecked(Event, frozen=True):
    """The result of `CheckDrift` for each message. None means that there is no drift or the check failed."""

    gid: Gid
    found: tuple[tuple[tuple[MsgId, Gid], Drift | None], ...]


class TreeMoved(Event, frozen=True):
    """An entity's worktree has a new repository or HEAD. `repo` is the id of the repository's first commit."""

    gid: Gid
    repo: str
    head: str


class Injected(Event, frozen=True):
    """An injection finished. `outcome` is a `transports.base.DeliveryOutcome`."""

    gid: Gid
    msg_id: MsgId
    outcome: str
    via: str
    detail: str = ""


# --- spawned agents -----------------------------------------------------------------------------


class Launched(Event, frozen=True, kw_only=True):
    """A spawned agent is running, but may not be ready. The fields locate it and identify its process."""

    spawn_id: Gid
    target: str
    cwd: str
    tree: str = ""
    tty: str = ""
    pid: int = 0
    started: int = 0


class SpawnReady(Event, frozen=True):
    """A spawned agent is ready to receive messages."""

    spawn_id: Gid


class SpawnFailed(Event, frozen=True):
    """An agent failed to start or to become ready. None of its processes remain."""

    spawn_id: Gid
    reason: str
    detail: str = ""


class ProfilesChanged(Event, frozen=True):
    """The configuration or the installed clients have changed. `profiles` are all that this host now has."""

    profiles: tuple[Spawnable, ...]


class Adopted(Event, frozen=True):
    """The search for an agent spawned by a previous daemon finished. `alive` means that the same process still runs."""

    spawn_id: Gid
    alive: bool


class AgentEnded(Event, frozen=True):
    """A spawned agent is no longer running. `note` describes what happened to its worktree."""

    spawn_id: Gid
    note: str = ""
    may_be_running: bool = False
    """Whether the attempt to end it failed instead. `note` then says why."""


# --- the store ----------------------------------------------------------------------------------


class Loaded(Event, frozen=True):
    """The result of `Load`: the requested rows in order, with None for each missing row."""

    load_id: int
    inbox: tuple[InboxRow | None, ...]
    sent: tuple[SentRow | None, ...]
    replies: tuple[tuple[SentRow, bytes | None], ...] = ()
    """Oldest first, each with its body if that is still stored."""
    body: bytes | None = None


class TraceRead(Event, frozen=True):
    """The result of `LoadTrace`: the trace's rows, oldest first. Empty if the store could not be read."""

    load_id: int
    inbox: tuple[InboxRow, ...] = ()
    sent: tuple[SentRow, ...] = ()
    steps: tuple[JournalRow, ...] = ()


class LoadFailed(Event, frozen=True):
    """A `Load` failed, so the operation that needed the rows is abandoned."""

    load_id: int
    reason: str


class StoreFailed(Event, frozen=True):
    """A commit failed, so none of the side effects in its action list were performed.

    `undone` holds the store actions in reverse order, for their components to roll back. `calls` holds the client calls
    that the list would have completed.
    """

    reason: str
    undone: tuple[StoreAction, ...] = ()
    calls: tuple[int, ...] = ()


class MessagesUnreadable(Event, frozen=True):
    """These messages are damaged in the store, so nothing of them was passed to their recipient."""

    keys: tuple[Key, ...]


class StoreRecovered(Event, frozen=True):
    """The store is writable again."""


# --- harness hooks ------------------------------------------------------------------------------


class HookDeliveryObserved(Event, frozen=True):
    """The harness confirmed that the agent received these messages, in `turn` if that is known."""

    gid: Gid
    ids: tuple[MsgId, ...]
    turn: str = ""


class TurnSeen(Event, frozen=True):
    """The harness reported that this turn is running. `was` is its earlier id, if the harness has changed that."""

    gid: Gid
    turn: str
    was: str = ""


class ConversationReplaced(Event, frozen=True):
    """The agent's model has begun a new conversation, as after `/clear`, and knows nothing of its earlier turns."""

    gid: Gid


class ConversationReported(Event, frozen=True):
    """A hook named the conversation of a client in a terminal. Report this before `SessionSeen`.

    `is_start` means that the client has opened it, and `is_new` that it did so without any history.
    """

    gid: Gid
    session: str
    is_start: bool = False
    is_new: bool = False
    has_prompt: bool = False


class ConversationChecked(Event, frozen=True):
    """The transport found the agent in a new conversation that has no session id yet, or else cannot tell."""

    gid: Gid
    is_empty: bool


class PromptTyped(Event, frozen=True):
    """The operator submitted a prompt in `turn`. With `is_queued`, the model has not received it yet."""

    gid: Gid
    turn: str = ""
    is_queued: bool = False


# --- attached files -----------------------------------------------------------------------------


class FilesStored(Event, frozen=True):
    """The state of some files from `host`, after the chunks with `tags` were written or dropped."""

    host: HostId
    missing: Mapping[Content, int]
    """A bit for each chunk that is not stored. A file without any has been checked against its hash."""
    corrupt: frozenset[Content] = frozenset()
    """The files that did not match their hashes, and were deleted."""
    error: str = ""
    """Why a write failed."""
    tags: tuple[Tag, ...] = ()


class FilesReserved(Event, frozen=True):
    """The result of `ReserveFiles`: the state of the message's files, or why there is no room for them."""

    key: Key
    files: FilesStored
    refusal: str = ""


class ChunkRead(Event, frozen=True):
    """The result of `ReadChunk`. `error` is a reason code."""

    id: ChunkId
    data: bytes
    error: str = ""
