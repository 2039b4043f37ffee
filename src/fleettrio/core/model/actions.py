"""Everything the shell can be asked to do, in the imperative. Performed in list order; the order is the guarantee.

A list has store actions first (they are committed together, with fsync), then hand-overs that never block. The shell
stops at the first that fails and reports it (`StoreFailed`): nothing is acknowledged that was not recorded.

What is recorded, in the imperative: the actions that a list begins with. They are committed together, with fsync,
before anything that follows them (`actions`).
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import cast, final

import msgspec

from fleettrio.core.model.rows import Claim, Entity, InboxRow, Peer, PeerEntity, ScheduledJob, SentRow, SpawnRow
from fleettrio.core.model.topology import InboxQueue
from fleettrio.ids import Gid, HostId, MsgId, Tag, TraceId
from fleettrio.wire.envelope import Envelope

__all__ = (
    "RECORDED",
    "Ack",
    "Action",
    "AppendJournal",
    "AtCoordinator",
    "CheckDrift",
    "CloseInbox",
    "DropBody",
    "DropEntity",
    "DropJob",
    "EndAgent",
    "EndSession",
    "Fail",
    "ForgetPeer",
    "Inject",
    "KeepBody",
    "Launch",
    "Load",
    "LoadTrace",
    "Notify",
    "Nudge",
    "OpenInbox",
    "PauseInbox",
    "ProbeStore",
    "Publish",
    "RecordClaim",
    "RecordEntity",
    "RecordInbox",
    "RecordJob",
    "RecordKey",
    "RecordPeer",
    "RecordPeerEntities",
    "RecordSent",
    "RecordSetting",
    "RecordSpawn",
    "Reject",
    "Republish",
    "Reserve",
    "Resolve",
    "StoreAction",
    "StoreMessage",
    "WatchEntity",
    "may_wait",
    "split_actions",
)


@final
class StoreMessage(msgspec.Struct, frozen=True, gc=False):
    """Write the message into the bus and its row into the ledger, in one transaction."""

    row: InboxRow
    header: bytes
    body: bytes
    sig: bytes
    proof: bytes


@final
class RecordInbox(msgspec.Struct, frozen=True, gc=False):
    """Write the row as it is now (insert or replace); the body, if any, stays.

    `before` is what the row was: the core goes back to it when the store cannot record the change. `may_wait`: it needs
    no commit of its own and holds nothing up, for what a process that dies loses with it is found out, or told, again.
    """

    row: InboxRow
    before: InboxRow | None = None
    may_wait: bool = False


@final
class RecordSent(msgspec.Struct, frozen=True, gc=False):
    """Write the sender's row as it is now. `before` and `may_wait` as in `RecordInbox`."""

    row: SentRow
    before: SentRow | None = None
    may_wait: bool = False


class KeepBody(msgspec.Struct, frozen=True):
    """Keep the body of a message of ours, to send it again."""

    msg_id: MsgId
    gid: Gid
    body: bytes


class DropBody(msgspec.Struct, frozen=True):
    """It need not be sent again."""

    msg_id: MsgId
    gid: Gid


class RecordKey(msgspec.Struct, frozen=True):
    """Remember which messages an idempotency key stands for."""

    key: str
    sender: Gid
    msg_ids: tuple[MsgId, ...]


class RecordEntity(msgspec.Struct, frozen=True):
    entity: Entity


class DropEntity(msgspec.Struct, frozen=True):
    gid: Gid


class RecordSpawn(msgspec.Struct, frozen=True):
    """Write the row of an agent that this host starts. `before` as in `RecordInbox`."""

    row: SpawnRow
    before: SpawnRow | None = None


class RecordClaim(msgspec.Struct, frozen=True):
    claim: Claim
    before: Claim | None = None


class RecordJob(msgspec.Struct, frozen=True):
    row: ScheduledJob


class DropJob(msgspec.Struct, frozen=True):
    """It is done, or called off."""

    row: ScheduledJob


class RecordPeer(msgspec.Struct, frozen=True):
    peer: Peer


class RecordPeerEntities(msgspec.Struct, frozen=True):
    """Write these entities of `host`; with `replace` the others of that host are removed."""

    host: HostId
    entities: tuple[PeerEntity, ...]
    replace: bool


class ForgetPeer(msgspec.Struct, frozen=True):
    host: HostId


class RecordSetting(msgspec.Struct, frozen=True):
    key: str
    value: str


@final
class AppendJournal(msgspec.Struct, frozen=True):
    """A journal row about something that has no row of its own: a refusal, a contradiction."""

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
    | RecordJob
    | DropJob
    | RecordPeer
    | RecordPeerEntities
    | ForgetPeer
    | RecordSetting
    | AppendJournal
)
RECORDED = frozenset(StoreAction.__args__)
"""The types of the store actions."""


def may_wait(actions: Iterable[StoreAction]) -> bool:
    """True when none of these needs a commit of its own."""
    return all((type(action) is RecordSent or type(action) is RecordInbox) and action.may_wait for action in actions)


# --- broker -------------------------------------------------------------------------------------


class Ack(msgspec.Struct, frozen=True, gc=False):
    tag: Tag


class Reject(msgspec.Struct, frozen=True):
    """Reject to the dead letters."""

    tag: Tag


class Publish(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """Sign, record `sent` with its signature, hand to the broker: in that order, in batches.

    `sent` has the row of each recipient that is known, all with the one header; none for what nobody waits for.

    An empty `envelope.msg_id` is minted by the publisher (notices, control, presence): nobody correlates by it.
    """

    id: int
    exchange: str
    mandatory: bool
    persistent: bool
    envelope: Envelope
    body: bytes
    sent: tuple[SentRow, ...] = ()
    keyed: RecordKey | None = None


class Republish(msgspec.Struct, frozen=True):
    """Publish bytes that another host signed, unchanged. Its verdict comes as any publish's."""

    id: int
    exchange: str
    routing_key: str
    persistent: bool
    expiration_ms: int
    headers: Mapping[str, bytes | str]
    body: bytes


class OpenInbox(msgspec.Struct, frozen=True):
    """Declare, bind and consume the broker queue of an entity (and do so again in every session)."""

    owner: InboxQueue


class PauseInbox(msgspec.Struct, frozen=True):
    """Stop consuming: `basic.cancel`, then what is in hand goes back in order."""

    gid: Gid


class CloseInbox(msgspec.Struct, frozen=True):
    """Reap: unbind, drain to the dead letters, delete when empty."""

    owner: InboxQueue


class EndSession(msgspec.Struct, frozen=True):
    """The broker sessions are useless: drop them; their supervisors open the next ones when they may."""

    reason: str


class AtCoordinator(msgspec.Struct, frozen=True):
    """Do this in the session at the coordinator's broker, not in the one at the fleet's."""

    action: Ack | Reject | Publish | Republish | OpenInbox | PauseInbox


# --- this host ----------------------------------------------------------------------------------


class WatchEntity(msgspec.Struct, frozen=True):
    """An entity came, changed or left (`present=False`): start, renew or end its delivery task."""

    entity: Entity
    present: bool


class Launch(msgspec.Struct, frozen=True):
    """Start this agent, or, with `again`, find it as the last process left it: comes back as `Launched`, then
    `SpawnReady`; or `SpawnFailed`; or, for one that was ready before, `Adopted`."""

    row: SpawnRow
    entity: Entity
    again: bool = False


class EndAgent(msgspec.Struct, frozen=True):
    """End what was started under this id, wherever its start has got to; comes back as `AgentEnded`."""

    row: SpawnRow


class Reserve(msgspec.Struct, frozen=True):
    """Ask the agent's transport whether this message could be put in now."""

    row: InboxRow


class CheckDrift(msgspec.Struct, frozen=True):
    """Look at the work tree of an entity for these messages, within a second in all; come back with `TreeLookedAt`."""

    gid: Gid
    rows: tuple[InboxRow, ...]


class Inject(msgspec.Struct, frozen=True):
    """Write: the row is committed as `injecting`. Runs to its end."""

    row: InboxRow


class Resolve(msgspec.Struct, frozen=True):
    """End a waiting call with its result, one of `core.model.calls`."""

    call: int
    result: object


class Fail(msgspec.Struct, frozen=True):
    """End a waiting call with an error a person can act on. `code` is the exit code (`errors`)."""

    call: int
    code: int
    reason: str
    message: str
    hint: str = ""
    tool_hint: str = ""
    """Replaces `hint` for MCP clients, which may have no shell to run a command in."""


class Load(msgspec.Struct, frozen=True):
    """Read these rows from the store (recipient's and sender's) and come back with `Loaded`."""

    ask: int
    inbox: tuple[tuple[MsgId, Gid], ...]
    sent: tuple[tuple[MsgId, Gid], ...]


class LoadTrace(msgspec.Struct, frozen=True):
    """Read what the store has of a trace and come back with `TraceRead`."""

    ask: int
    trace_id: TraceId


class Nudge(msgspec.Struct, frozen=True):
    """Type one line into the pane of a client that fetches its mail; comes back as `nudges.Nudged`."""

    gid: Gid
    waiting: tuple[tuple[str, int], ...]
    """What waits for it: how much from whom."""


class Notify(msgspec.Struct, frozen=True, kw_only=True):
    """Tell the person at this host, by the ways that were configured (`news`)."""

    what: str
    text: str
    """One sentence; words of peers in it are not cleaned yet."""
    about: tuple[MsgId, Gid] | None = None
    """The message that came, whose body is told where that is wanted."""


class ProbeStore:
    """Try whether the store takes writes again; `StoreRecovered` when it does."""


Action = (
    StoreAction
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
    | EndSession
    | ProbeStore
)


def split_actions(actions: Iterable[Action]) -> tuple[list[StoreAction], list[Action]]:
    """The store actions, and the hand-overs, each in the order in which they were decided."""
    records: list[StoreAction] = []
    hand_overs: list[Action] = []
    for action in actions:
        if type(action) in RECORDED:
            records.append(cast(StoreAction, action))
        else:
            hand_overs.append(action)
    return records, hand_overs
