"""The rows that outlive a process: what this host knows of each message, and what it must not forget beside them.

Others have a file each: `entity`, `peer`, `spawned`. Plain data, shared by the core (which decides), the store (which
keeps) and the surfaces (which show).

An entity: what can be written to on this host, and what is known of the agent behind it.

Another host, and the entities there, as that host says.

Agents that this host starts: what may be started, and the row of each that was.
"""

from __future__ import annotations

import enum

import msgspec

from fleettrio.ids import Gid, HostId, Leaf, MsgId, TraceId, WallMs

__all__ = (
    "ANSWERED",
    "AUTO",
    "CALL",
    "ENDED",
    "PROMISED",
    "Claim",
    "Entity",
    "InboxRow",
    "InboxState",
    "JournalRow",
    "Key",
    "Peer",
    "PeerEntity",
    "Report",
    "ScheduledJob",
    "SentRow",
    "SentState",
    "SpawnRow",
    "SpawnState",
    "Spawnable",
)

Key = tuple[MsgId, Gid]
"""A message to one recipient."""

PROMISED = "starting"
"""Why a message was accepted and does not go out yet (`spawn_orders`)."""
CALL = "call"
"""`InboxRow.when` of what only a waiting call takes: a question, the answer to one."""

ANSWERED, AUTO, ENDED = "answered", "auto", "ended"
"""What came of the answer that a message wants: its agent gave it; it is the last words of the turn; that turn is over
without one."""


class InboxState(enum.StrEnum):
    """State of `(msgId, gid)` at the recipient: what moves it is in `docs/states.md`."""

    __hash__ = str.__hash__  # an enum's own is called at each look into a set, and is Python

    WAITING = "waiting"
    INJECTING = "injecting"
    OFFERED = "offered"
    UNCONFIRMED = "unconfirmed"
    INJECTED = "injected"
    DRAINED = "drained"
    EXPIRED = "expired"
    RECALLED = "recalled"
    SUPERSEDED = "superseded"
    FAILED = "failed"
    READY = "ready"
    """A SPAWN: the agent is there and takes messages."""
    DONE = "done"
    """A control kind that acts (STOP PAUSE): what it asked for is done."""

    @property
    def is_open(self) -> bool:
        """True while the message may still be put into its agent or handed to its client."""
        return self in _OPEN

    @property
    def is_final(self) -> bool:
        """True when no event changes the row any more."""
        return self in _FINAL


_OPEN = frozenset({InboxState.WAITING, InboxState.INJECTING, InboxState.OFFERED})
_FINAL = frozenset(
    {
        InboxState.DRAINED,
        InboxState.EXPIRED,
        InboxState.RECALLED,
        InboxState.SUPERSEDED,
        InboxState.FAILED,
        InboxState.READY,
        InboxState.DONE,
    }
)


class InboxRow(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """The recipient's word about one message: the ledger row, without the body."""

    msg_id: MsgId
    gid: Gid
    leaf: Leaf
    state: InboxState
    kind: str
    sender: Gid
    from_host: HostId
    trace_id: TraceId
    ts: WallMs
    expires_at: WallMs
    arrived_at: WallMs
    seq: int
    """Order of arrival on this host."""
    size: int
    """Bytes of the body."""
    reason: str = ""
    detail: str = ""
    via: str = ""
    at: WallMs = WallMs(0)
    """When the state was reached."""
    re: MsgId | None = None
    when: str = "idle"
    priority: int = 4
    intent: str = "directive"
    wants_reply: bool = False
    auto: bool = False
    depth: int = 0
    repeat: bool = False
    """Offered once already and not confirmed: shown as "may be a repeat"."""
    notified: bool = True
    """False while the sender's host is owed a notice about this state."""
    to: str = ""
    """What it was addressed to, when that is not the gid: a broadcast key, a host, whom SPAWN and STOP mean."""
    turn_id: str = ""
    """The asking turn (ASK, ANSWER). Of an open task: the harness turn whose final message answers it."""
    held: str = ""
    """Why it waits although its agent could take it: `loop`, `paused`, `claim`, `screen`."""
    has_causal: bool = False
    """Its header says what its sender believed of the work tree."""
    on_stale: str = ""
    stale: str = ""
    """What had moved in the work tree when it landed."""
    supersedes: MsgId | None = None
    claim: str = ""
    about: str = ""
    """Of an order: what is asked for (`orderwords`)."""
    answer: str = ""
    """What came of the answer it wants: empty, `answered`, `auto` (last words), `ended` (its turn is over)."""

    @property
    def key(self) -> Key:
        return self.msg_id, self.gid


class SentState(enum.StrEnum):
    """State of `(msgId, gid)` at the sender: what moves it is in `docs/states.md`."""

    __hash__ = str.__hash__

    ACCEPTED = "accepted"
    WRITTEN = "written"
    OUTCOME_UNKNOWN = "outcome-unknown"
    CONFIRMED = "confirmed"
    UNKNOWN = "unknown"
    HELD = "held"
    INJECTED = "injected"
    UNCONFIRMED = "unconfirmed"
    DRAINED = "drained"
    EXPIRED = "expired"
    RECALLED = "recalled"
    SUPERSEDED = "superseded"
    FAILED = "failed"
    READY = "ready"
    DONE = "done"


class SentRow(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """The sender's record of one message to one recipient. Never holds the body, only how it begins."""

    msg_id: MsgId
    gid: Gid
    """The recipient."""
    to_host: HostId
    sender: Gid
    kind: str
    leaf: Leaf
    header: bytes
    trace_id: TraceId
    ts: WallMs
    expires_at: WallMs
    state: SentState
    reason: str = ""
    detail: str = ""
    via: str = ""
    said_by: str = ""
    """`own` for this gateway, `peer` for the recipient's host, `report` for the dead-letter reporter,
    `turn` for the turn that asked, which is over."""
    at: WallMs = WallMs(0)
    re: MsgId | None = None
    answered_by: MsgId | None = None
    """The REPLY that came for it."""
    recalling: bool = False
    """A RECALL is due whenever the host is heard (cancelled, or past its bound)."""
    sig: bytes = b""
    proof: bytes = b""
    to: str = ""
    """What it was addressed to, when that is not the gid: a broadcast key, a host."""
    turn_id: str = ""
    wants_reply: bool = False
    answer: str = ""
    """What the recipient's host said of the answer: empty, `auto`, `ended`."""
    owes: str = ""
    """The notice about it that the recipient's host has not got yet (`abandoned`)."""
    stale: str = ""
    """What had moved when it landed, as the recipient's host said."""
    about: str = ""
    """How its body begins; of an order: what is asked for (`orderwords`)."""
    late: bool = False
    """A member of a broadcast that was not known when it was sent, and reported all the same."""

    @property
    def key(self) -> Key:
        return self.msg_id, self.gid

    @property
    def is_head(self) -> bool:
        """True for the row of a broadcast itself, beside those of its members: it went to no host in particular."""
        return not self.to_host

    @property
    def is_promised(self) -> bool:
        """True while its recipient is being started: not a byte of it was sent, and its body is in memory alone."""
        return self.state is SentState.ACCEPTED and self.reason == PROMISED


class ScheduledJob(msgspec.Struct, frozen=True, kw_only=True):
    """What this host does at a time of its own (`core.outbound.scheduler`)."""

    id: MsgId
    """Of the (first) message that it is about."""
    what: str
    """`send` or `remind`."""
    at: WallMs
    sender: Gid
    made_at: WallMs
    request: bytes


class Claim(msgspec.Struct, frozen=True, kw_only=True):
    """Who works on what, as its arbiter knows (`core.control.claims`)."""

    key: str
    holder: Gid
    """Empty: free again."""
    host: HostId
    """Where the holder lives."""
    fence: int
    at: WallMs
    lease: WallMs
    """Until then at least, whoever sees its holder."""


class JournalRow(msgspec.Struct, frozen=True):
    """One thing that happened. Never holds a body."""

    at: WallMs
    what: str
    """The state reached, `agent <status>` for an entity, or the word of a note."""
    msg_id: MsgId | None
    gid: Gid | None
    trace_id: TraceId | None
    peer: str
    reason: str
    detail: str
    ms: int
    """Since the message arrived here, or was sent from here; 0 where there is no such moment."""


class Report(msgspec.Struct, frozen=True, kw_only=True):
    """What the host that signed a dead letter is told."""

    host: HostId
    msg_id: MsgId
    gid: Gid
    leaf: Leaf
    trace_id: TraceId
    reason: str
    detail: str


class Entity(msgspec.Struct, frozen=True, kw_only=True):
    """A message-addressable entity of this host."""

    gid: Gid
    name: str
    salt: bytes
    role: str = ""
    takes: str = "pull"
    groups: tuple[str, ...] = ()
    harness: str = ""
    status: str = "idle"
    """`starting idle working blocked away stopping gone` (`docs/states.md`)."""
    shown: bool = False
    """It showed `status` itself, on its screen or by its harness; else that is only concluded from what was done."""
    since: WallMs = WallMs(0)
    transport: str = "pull"
    target: str = ""
    """What the transport needs to find the agent: a tmux pane, a command."""
    tty: str = ""
    pid: int = 0
    cwd: str = ""
    repo: str = ""
    head: str = ""
    wakes: bool = False
    full: bool = False
    token_hash: bytes = b""
    rev: int = 0
    left: tuple[str, ...] = ()
    """Broadcast keys of groups it left, whose bindings the broker may still have."""
    session: str = ""
    """What its harness calls its session, as last heard; empty when it is not known."""
    api: str = ""
    """URL of the server that its harness runs for this session (opencode)."""
    program: int = 0
    """The harness's own process, where that is not the first one of its pane (`pid`); 0 where it is."""
    started: int = 0
    """Start time of `program`, by which it is told from another one that has its pid (`panes.processes`)."""

    reply: str = ""
    """What becomes of an answer that it does not give: `auto` (its last words), `nag` (it is reminded once, then that
    is said), `manual` (that is said). Empty: as its profile says, else `auto`."""

    @property
    def is_let_go(self) -> bool:
        """It lived in a pane, was detached or its program ended, and only an attach brings it back."""
        return self.status == "away" and not self.wakes and self.takes == "push" and self.pid > 0

    @property
    def process(self) -> int:
        """The process whose children speak for it; 0 when none is known."""
        return self.program or self.pid


class Peer(msgspec.Struct, frozen=True, kw_only=True):
    """What this host knows of another one, from its signed presence."""

    host: HostId
    epoch: int = 0
    seq: int = 0
    roster_rev: int = -1
    trust_rev: int = 0
    version: str = ""
    kinds: tuple[str, ...] = ()
    profiles: tuple[str, ...] = ()
    heard_at: WallMs = WallMs(0)
    """Our wall clock when its last beat came."""
    offset_ms: int = 0
    """Its wall clock minus ours at that beat."""
    refuses_us: str = ""
    """Reason of its last refusal of our messages, empty when it takes them."""
    we_refuse: str = ""
    """Reason of our last refusal of its messages."""
    has_left: bool = False
    """Its last beat said that its daemon ends."""


class PeerEntity(msgspec.Struct, frozen=True, kw_only=True):
    """An entity of another host, as that host announced it."""

    gid: Gid
    host: HostId
    name: str
    role: str = ""
    takes: str = "pull"
    groups: tuple[str, ...] = ()
    status: str = "idle"
    since: WallMs = WallMs(0)
    harness: str = ""
    wakes: bool = False
    full: bool = False
    repo: str = ""
    head: str = ""
    rev: int = 0


class SpawnState(enum.StrEnum):
    STARTING = "starting"
    READY = "ready"
    STOPPING = "stopping"
    ENDED = "ended"
    """It is gone, or never got ready. Its id is never used again."""

    @property
    def is_in_use(self) -> bool:
        return self is not SpawnState.ENDED


class SpawnRow(msgspec.Struct, frozen=True, kw_only=True):
    """An agent that this host started, or tried to. Its name, place and state are those of its entity."""

    spawn_id: Gid
    """Also the agent's gid."""
    host: HostId
    """The host that asked for it."""
    profile: str
    state: SpawnState
    trace_id: TraceId
    depth: int = 0
    cwd: str = ""
    """The folder that was asked for; empty for the profile's own."""
    worktree: bool = False
    """A git worktree was asked for; `tree` is its folder once it is there."""
    tree: str = ""
    started: int = 0
    """Start time of its process, which tells it from another one with its pid (`panes.processes`)."""
    reason: str = ""
    detail: str = ""
    at: WallMs = WallMs(0)


class Spawnable(msgspec.Struct, frozen=True, kw_only=True):
    """What the core has to know of a profile; the rest of it is the launcher's."""

    name: str
    most: int
    transport: str
    role: str = ""
    harness: str = ""
    groups: tuple[str, ...] = ()
    reply: str = "auto"
    """What becomes of an answer that its agent did not give: `auto` (its last words), `nag`, `manual`."""
