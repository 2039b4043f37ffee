"""The core's outputs: commands for the I/O layer.

Actions are performed in list order, and the delivery guarantees depend on that order. A list starts with store actions,
which are committed together with fsync, and continues with side effects, which never block. The I/O layer stops at the
first failure and reports `StoreFailed`, so nothing is acknowledged unless it has been stored.
"""

from collections.abc import Iterable, Mapping
from typing import final

import msgspec

from fleettrio.core.model.rows import (
    Claim,
    Entity,
    Erasure,
    InboxRow,
    Peer,
    PeerEntity,
    ScheduledJob,
    SentRow,
    SpawnRow,
)
from fleettrio.core.model.tiers import Lane
from fleettrio.core.model.topology import InboxQueue
from fleettrio.ids import Gid, HostId, MsgId, Tag, TraceId
from fleettrio.wire.bodies import StartPoint, SteerBody
from fleettrio.wire.envelope import Envelope
from fleettrio.wire.files import Chunk, Content

# --- store --------------------------------------------------------------------------------------


@final
class StoreMessage(msgspec.Struct, frozen=True, gc=False):
    """Store a received message and its ledger row in one transaction."""

    row: InboxRow
    header: bytes
    body: bytes
    sig: bytes
    proof: bytes


@final
class AutoReply(msgspec.Struct, frozen=True, gc=False):
    """An agent's final message, to be sent as a reply under `msg_id`. This is not an action."""

    msg_id: MsgId
    text: bytes


@final
class RecordInbox(msgspec.Struct, frozen=True, gc=False):
    """Insert or replace a ledger row, leaving any stored body unchanged.

    `before` is the previous row, which the core restores if the write fails. With `may_wait`, the write can join a
    later commit and delays no side effects: if a crash loses it, the state is queried or the receipt is sent again.
    """

    row: InboxRow
    before: InboxRow | None = None
    may_wait: bool = False
    reply: AutoReply | None = None
    """The automatic reply that is committed with the row. It is not stored here, but kept if the write fails."""


@final
class RecordSent(msgspec.Struct, frozen=True, gc=False):
    """Insert or replace an outbox row. See `RecordInbox` for `before` and `may_wait`.

    A pool task or scheduled message has a single row, which moves if `before` has another gid.

    `body` is the message's text, for the sender's history. The publisher adds it to the rows that it records, and the
    recipient's copy serves for a local message, so the core sets it only for other messages.
    """

    row: SentRow
    before: SentRow | None = None
    may_wait: bool = False
    body: bytes = b""


class KeepBody(msgspec.Struct, frozen=True):
    """Store the body of an outbound message so that it can be resent. It also enters the sender's history."""

    msg_id: MsgId
    gid: Gid
    body: bytes


class DropBody(msgspec.Struct, frozen=True):
    """Delete a body stored by `KeepBody` once no resend is needed. `body` serves to undo this."""

    msg_id: MsgId
    gid: Gid
    body: bytes = b""
    may_wait: bool = False


class RecordKey(msgspec.Struct, frozen=True):
    """Remember which messages an idempotency key stands for."""

    key: str
    sender: Gid
    msg_ids: tuple[MsgId, ...]


class RecordEntity(msgspec.Struct, frozen=True):
    """Insert or replace a local entity."""

    entity: Entity


class DropEntity(msgspec.Struct, frozen=True):
    """Delete a local entity."""

    gid: Gid


class RecordSpawn(msgspec.Struct, frozen=True):
    """Insert or replace the row of a spawned agent. See `RecordInbox` for `before`."""

    row: SpawnRow
    before: SpawnRow | None = None


class RecordClaim(msgspec.Struct, frozen=True):
    """Insert or replace a claim. See `RecordInbox` for `before`."""

    claim: Claim
    before: Claim | None = None


class RecordErasure(msgspec.Struct, frozen=True):
    """Insert or replace an erasure."""

    row: Erasure


class RecordJob(msgspec.Struct, frozen=True):
    """Insert or replace a scheduled job."""

    row: ScheduledJob


class DropJob(msgspec.Struct, frozen=True):
    """Delete a scheduled job that has run or was cancelled."""

    row: ScheduledJob


class RecordPeer(msgspec.Struct, frozen=True):
    """Insert or replace the record of a remote host."""

    peer: Peer


class RecordPeerEntities(msgspec.Struct, frozen=True):
    """Store these entities of `host`. With `replace`, also delete its other entities."""

    host: HostId
    entities: tuple[PeerEntity, ...]
    replace: bool


class ForgetPeer(msgspec.Struct, frozen=True):
    """Delete a remote host and its entities."""

    host: HostId


class RecordSetting(msgspec.Struct, frozen=True):
    """Store a key-value setting. See `RecordInbox` for `may_wait`."""

    key: str
    value: str
    may_wait: bool = False


@final
class AppendJournal(msgspec.Struct, frozen=True):
    """Journal an event that has no row of its own, such as a refusal or a contradictory receipt."""

    what: str
    msg_id: MsgId | None
    gid: Gid | None
    trace_id: TraceId | None
    peer: str
    reason: str
    detail: str = ""
    alarm: bool = False


StoreAction = (
    StoreMessage
    | RecordInbox
    | RecordSent
    | KeepBody
    | DropBody
    | RecordKey
    | RecordEntity
    | DropEntity
    | RecordSpawn
    | RecordClaim
    | RecordErasure
    | RecordJob
    | DropJob
    | RecordPeer
    | RecordPeerEntities
    | ForgetPeer
    | RecordSetting
    | AppendJournal
)
STORE_ACTION_TYPES = frozenset(StoreAction.__args__)
"""The types of the store actions."""


def may_wait(actions: Iterable[StoreAction]) -> bool:
    """Return whether all of these actions can be deferred to a later commit."""
    return all(getattr(action, "may_wait", False) for action in actions)


# --- broker -------------------------------------------------------------------------------------


class Ack(msgspec.Struct, frozen=True, gc=False):
    """Acknowledge a delivery to the broker."""

    tag: Tag


class Reject(msgspec.Struct, frozen=True):
    """Reject a delivery, so that the broker dead-letters it."""

    tag: Tag


class Publish(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """Sign a message, store `sent`, then write the message to the broker.

    Each step runs in batches. `sent` holds one outbox row per known recipient, all with the same header, and is empty
    if the outcome is not tracked.

    The publisher generates `envelope.msg_id` if it is empty. Receipts, control messages and presence leave it empty
    because nothing correlates them by id.
    """

    id: int
    exchange: str
    mandatory: bool
    persistent: bool
    envelope: Envelope
    body: bytes
    sent: tuple[SentRow, ...] = ()
    key_record: RecordKey | None = None
    bridge_to: HostId = HostId("")
    """If set, the message is spooled as a parcel for this host instead, and the result is `Spooled`."""
    shares_commit: bool = False
    """The message may be sent even if the store actions of its list fail, so `sent` can follow them in one commit.

    This has an effect only on the first side effect of a list.
    """
    sealed: tuple[bytes, bytes, bytes] | None = None
    """The header, body and leaf to sign, if the executor has already sealed the message and stored `sent`."""
    excluded: tuple[HostId, ...] = ()
    """The hosts that must not be able to read this broadcast, because it has failed for their members."""
    recipients: tuple[Gid, ...] = ()
    """A broadcast's known members on this broker, who get separate copies if the broker may have skipped them."""
    is_resend: bool = False
    """An earlier session had accepted the message, so the publisher's queue takes it even if it is full."""


class Republish(msgspec.Struct, frozen=True):
    """Publish a message signed by another host, unchanged. The result is reported as for `Publish`."""

    id: int
    exchange: str
    routing_key: str
    persistent: bool
    expiration_ms: int
    headers: Mapping[str, bytes | str]
    body: bytes
    lane: Lane = Lane.DATA


class OpenInbox(msgspec.Struct, frozen=True):
    """Declare, bind and consume the broker queue of an entity (and do so again in every session)."""

    owner: InboxQueue


class PauseInbox(msgspec.Struct, frozen=True):
    """Stop consuming an inbox with `basic.cancel`, then requeue its in-flight deliveries in order."""

    gid: Gid


class CloseInbox(msgspec.Struct, frozen=True):
    """Unbind an inbox queue, dead-letter its messages and delete it once it is empty."""

    owner: InboxQueue


class EndSession(msgspec.Struct, frozen=True):
    """Drop the broker sessions. Their supervisors reconnect as soon as they are allowed to."""

    reason: str


class AtCoordinator(msgspec.Struct, frozen=True):
    """Perform the wrapped action at the coordinator's broker instead of the fleet's."""

    action: Ack | Reject | Publish | Republish | OpenInbox | PauseInbox


# --- this host ----------------------------------------------------------------------------------


class WatchEntity(msgspec.Struct, frozen=True):
    """Start or refresh an entity's delivery task, or stop it if `present` is false."""

    entity: Entity
    present: bool


class Launch(msgspec.Struct, frozen=True):
    """Start an agent or, with `again`, find one that the previous daemon process started.

    The result is `Launched` followed by `SpawnReady`, or `SpawnFailed`. For an agent that was already ready, it is
    `Adopted`.
    """

    row: SpawnRow
    entity: Entity
    again: bool = False
    start: StartPoint | None = None


class EndAgent(msgspec.Struct, frozen=True):
    """Terminate a spawned agent at any stage of its start-up. The result is `AgentEnded`."""

    row: SpawnRow
    discard_ignored: bool = False


class Reserve(msgspec.Struct, frozen=True):
    """Ask the agent's transport whether this message can be injected now."""

    row: InboxRow


class CheckDrift(msgspec.Struct, frozen=True):
    """Check an entity's worktree for changes since these messages were written.

    The whole check is limited to one second. The result is `DriftChecked`.
    """

    gid: Gid
    rows: tuple[InboxRow, ...]


class Inject(msgspec.Struct, frozen=True):
    """Inject a message whose row has been committed as `injecting`. The write always runs to completion."""

    row: InboxRow


class Resolve(msgspec.Struct, frozen=True):
    """Complete a client call. The result types are defined in `core.model.calls`."""

    call: int
    result: object
    needs_commit: bool = True
    """False if the result is true even when the store writes of its list fail."""
    is_urgent: bool = True
    """False if the client does not wait for the result. The commit may then wait for that of its next call."""


class Fail(msgspec.Struct, frozen=True):
    """Fail a client call with an actionable error. `code` is an exit code from `fleettrio.errors`."""

    call: int
    code: int
    reason: str
    message: str
    hint: str = ""
    tool_hint: str = ""
    """Replaces `hint` for MCP clients, which may have no shell to run a command in."""


class Load(msgspec.Struct, frozen=True):
    """Read ledger and outbox rows from the store. The result is `Loaded`."""

    load_id: int
    inbox: tuple[tuple[MsgId, Gid], ...]
    sent: tuple[tuple[MsgId, Gid], ...]
    traces: tuple[TraceId, ...] = ()
    """Also read the replies to the `inbox` messages that belong to these traces."""
    body_of: SentRow | None = None


class LoadTrace(msgspec.Struct, frozen=True):
    """Read the stored rows of a trace. The result is `TraceRead`."""

    load_id: int
    trace_id: TraceId


class Steer(msgspec.Struct, frozen=True):
    """Carry out an authorised request from `host` about a local agent. The result is `Steered`."""

    job: int
    host: HostId
    request: SteerBody


class Nudge(msgspec.Struct, frozen=True):
    """Type a line announcing queued messages into a pull client's pane. The result is `core.notify.nudges.Nudged`."""

    gid: Gid
    waiting: tuple[tuple[str, int], ...]
    """The number of queued messages from each sender."""


class Notify(msgspec.Struct, frozen=True, kw_only=True):
    """Notify the operator through the configured channels (`core.notify.operator`)."""

    what: str
    text: str
    """One sentence, which may contain unsanitised text from peers."""
    about: tuple[MsgId, Gid] | None = None
    """The received message, whose body is included if the operator has asked for that."""


class StoreFile(msgspec.Struct, frozen=True):
    """Keep `data` like a local client's file. A failure has no result: the file is found missing when it is needed."""

    data: bytes


class ReserveFiles(msgspec.Struct, frozen=True):
    """Make room for the files of a message from `host`. The result is `FilesReserved`."""

    key: tuple[MsgId, Gid]
    host: HostId
    contents: list[Content]


class StoreChunk(msgspec.Struct, frozen=True):
    """Write a chunk from `host` to the disk. The result is `FilesStored`, which may cover several."""

    tag: Tag
    host: HostId
    chunk: Chunk


class DiscardFiles(msgspec.Struct, frozen=True):
    """Delete those of these files from `host` that are incomplete."""

    host: HostId
    contents: list[Content]


class ChunkId(msgspec.Struct, frozen=True):
    """Identifies a chunk of a local client's file on its way to `host`. It also marks the chunk's publish."""

    host: HostId
    content: Content
    index: int


class ReadChunk(msgspec.Struct, frozen=True):
    """Read a chunk from the disk. The result is `ChunkRead`."""

    id: ChunkId


FileAction = StoreFile | ReserveFiles | StoreChunk | DiscardFiles | ReadChunk


class ProbeStore:
    """Test whether the store is writable again, and report `StoreRecovered` if it is."""


class Scrub:
    """Remove the erased messages from the disk, and report `Scrubbed` for each, or `ScrubFailed`."""


Action = (
    StoreAction
    | Scrub
    | Ack
    | Reject
    | Publish
    | Republish
    | OpenInbox
    | PauseInbox
    | CloseInbox
    | AtCoordinator
    | WatchEntity
    | Launch
    | EndAgent
    | Reserve
    | CheckDrift
    | Inject
    | Resolve
    | Fail
    | Load
    | LoadTrace
    | Notify
    | Nudge
    | Steer
    | EndSession
    | ProbeStore
    | FileAction
)


def with_body(actions: list[Action], body: bytes) -> list[Action]:
    """Add a message's text to the first `RecordSent` among `actions`, which must be that message's."""
    for number, action in enumerate(actions):
        if type(action) is RecordSent:
            return [*actions[:number], msgspec.structs.replace(action, body=body), *actions[number + 1 :]]
    return actions


def split_actions(actions: Iterable[Action]) -> tuple[list[StoreAction], list[Action]]:
    """Separate store actions from side effects, keeping the order within each group."""
    records: list[StoreAction] = []
    effects: list[Action] = []
    for action in actions:
        if type(action) in STORE_ACTION_TYPES:
            records.append(action)  # type: ignore[arg-type]  # `cast` would add a call for each action
        else:
            effects.append(action)
    return records, effects
