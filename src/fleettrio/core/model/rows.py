"""Persistent records: messages, scheduled jobs, claims, journal entries, entities, peers and spawned agents.

These are plain data. The core changes them, the store persists them and the API displays them. The field names of
stored rows are SQL column names.
"""

import enum
from operator import attrgetter
from typing import TYPE_CHECKING

import msgspec

from fleettrio.core.model.outage import Outage
from fleettrio.ids import Gid, HostId, Leaf, MsgId, TraceId, WallMs

Key = tuple[MsgId, Gid]
"""Identifies one message to one recipient."""
_KEY = property(attrgetter("msg_id", "gid"))
"""A row's key is read about twenty times for each message, and a getter written in Python takes twice as long."""

STARTING = "starting"
"""The reason on a `deferred` message."""
SIZE_SEPARATOR = "\x1f"
"""Precedes the size in `SentRow.about`, since the outbox has no column for it."""
CALL = "call"
"""The `InboxRow.when` of questions and answers, which are delivered only to a waiting call."""

AUTO = "auto"
"""The `Entity.reply` mode in which an agent's final output is sent as its reply."""
ENDED = "ended"
"""The state in a receipt for a message whose turn ended without a reply."""
ERASED = "erased"
"""The reason on a message that was erased before its delivery."""
NOT_FRESH = "not-fresh"
"""The reason on a task that did not get the new conversation that it needs."""


class Answer(enum.StrEnum):
    """What became of the reply to a message."""

    __hash__ = str.__hash__

    NONE = ""
    REPLIED = "answered"
    """The agent replied. Only its own host records this: the sender has `answered_by`."""
    AUTO = "auto"
    """The agent's final output was sent as the reply."""
    ENDED = "ended"
    """No reply is expected any more, usually because the turn ended without one."""


class InboxState(enum.StrEnum):
    """The state of `(msgId, gid)` at the recipient. `docs/reference/states.md` lists the transitions."""

    __hash__ = str.__hash__  # Enum.__hash__ is written in Python and would slow down every set lookup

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
    """For a SPAWN: the agent is running and accepts messages."""
    DONE = "done"
    """For a STOP or PAUSE: the request has been carried out."""

    @property
    def is_open(self) -> bool:
        """Whether the message may still be injected or pulled."""
        return self in _OPEN

    @property
    def is_final(self) -> bool:
        """Whether no event can change the state any more."""
        return self in _FINAL


DELIVERED_STATES: frozenset[str] = frozenset({InboxState.INJECTED, InboxState.DRAINED})
"""The states of a delivered message. `SentState` has the same values."""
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
    """The recipient's record of one message: its ledger row, without the body."""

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
    """The size of the body in bytes."""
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
    """The message was offered before without being acknowledged, so it is marked as a possible redelivery."""
    disconnects: int = 0
    """How often its client has disconnected while this was the oldest message that it had on lease."""
    notified: bool = True
    """False until the broker has confirmed the receipt for this state."""
    to: str = ""
    """The address, if it is not the gid: a broadcast key, a host, or the target of a SPAWN or STOP."""
    turn_id: str = ""
    """For an ASK or ANSWER, the id of the pending ask. For an open task, the harness turn whose output answers it."""
    held: str = ""
    """Why it is held although the agent could receive it: `loop`, `paused`, `restored`, `claim` or `screen`."""
    has_causal: bool = False
    """The header carries a snapshot of the sender's worktree."""
    on_stale: str = ""
    stale: str = ""
    """The worktree changes found at delivery (`core.model.drift`)."""
    supersedes: MsgId | None = None
    claim: str = ""
    about: str = ""
    """For a control request, a summary of it (`core.inbound.control_summary`)."""
    answer: Answer = Answer.NONE
    files: bytes = b""
    """The header's list of attachments (`wire.files`)."""
    pending: str = ""
    """For an open task, its pending work (`core.tasks.pending`)."""
    waits_for: str = ""
    """For a task between two turns, a description of that work."""
    progress: str = ""
    """For a task, the final messages of the turns that did not answer it."""
    subject: str = ""
    """For a notice from this gateway about a task, what it concerns (`core.model.notices`)."""
    fresh: bool = False
    """Its sender asked for a new conversation."""
    leads: bool = False
    """It was handed to an agent between turns (`core.tasks.ownership`). This is stored with `injecting`."""

    if TYPE_CHECKING:

        @property
        def key(self) -> Key: ...
    else:
        key = _KEY

    @property
    def may_be_seen(self) -> bool:
        """Whether a client may have fetched this open message."""
        return self.state is InboxState.OFFERED or self.repeat


class SentState(enum.StrEnum):
    """The state of `(msgId, gid)` at the sender. `docs/reference/states.md` lists the transitions."""

    __hash__ = str.__hash__

    SCHEDULED = "scheduled"
    """Stored on this host until it is due (`core.outbound.scheduler`)."""
    DEFERRED = "deferred"
    """Stored on this host until its recipient has been spawned (`core.agents.spawn_client`)."""
    QUEUED = "queued"
    """Stored on this host until the link is up or a pool member is free."""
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


UNSENT_STATES = frozenset({SentState.SCHEDULED, SentState.DEFERRED, SentState.QUEUED})
"""No copy exists outside this host, so the message can be ended here."""


class Source(enum.StrEnum):
    """Who decided the state of a sent message. `core.state.outcomes` has their precedence."""

    __hash__ = str.__hash__

    NONE = ""
    OWN = "own"
    """This gateway."""
    PEER = "peer"
    """The recipient's host."""
    REPORT = "report"
    """The dead-letter reporter."""
    TURN = "turn"
    """The asker of a question, by ceasing to wait. Later receipts are ignored."""
    LEFT = "left"
    """The pool, by taking a task back from this member. Later receipts are ignored. Such a row is only in memory."""


class Owed(enum.StrEnum):
    """What this host sends to the recipient's host until the broker confirms it."""

    __hash__ = str.__hash__

    NOTHING = ""
    MESSAGE = "words"
    """The message itself (`core.outbound.backlog`)."""
    ABANDONED = "abandoned"
    """The notice that a question was abandoned (`core.receipts.abandoned`)."""


class BridgeStage(enum.StrEnum):
    """How far a message to a bridged host is known to have travelled. None of these implies delivery."""

    SPOOLED = "spooled"
    EXPORTED = "exported"
    ACCEPTED = "accepted"
    """Stored by the rendezvous."""


class SentRow(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """The sender's record of one message to one recipient. The body is stored apart from it."""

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
    said_by: Source = Source.NONE
    at: WallMs = WallMs(0)
    re: MsgId | None = None
    answered_by: MsgId | None = None
    """The id of the REPLY to this message."""
    recalling: bool = False
    """The message was cancelled or is overdue, so a RECALL is sent whenever the recipient's host comes online."""
    sig: bytes = b""
    proof: bytes = b""
    """Like `sig`, stored only by earlier releases: each attempt is signed afresh."""
    to: str = ""
    """The address, if it is not the gid: a broadcast key, a host, or what a scheduled message is addressed to."""
    turn_id: str = ""
    wants_reply: bool = False
    answer: Answer = Answer.NONE
    owes: Owed = Owed.NOTHING
    stale: str = ""
    """The worktree changes that the recipient's host found at delivery."""
    about: str = ""
    """The body's preview and size, joined by `SIZE_SEPARATOR`, or the summary of a control request.

    Release 0.1.0 stored no size.
    """
    late: bool = False
    """The recipient sent a receipt for a broadcast, but was not a known member when it was published."""
    pool: str = ""
    """The address of a task sent with `any`."""
    wire_leaf: bytes = b""
    """The hash of the bytes that the latest attempt signed. It differs from `leaf` if they were encrypted."""
    files: bytes = b""
    """The header's list of attachments (`wire.files`)."""
    files_sent: bool = False
    """The broker, the bridge's spool or the recipient's host has all of the attachments."""
    has_other_copy: bool = False
    """A copy other than the latest attempt may exist, so the failure of one copy proves nothing."""
    is_unassigned: bool = False
    """The recipient has not been chosen, so `gid` is this gateway's. The row moves to the recipient's gid."""
    waits_for: str = ""
    progress: str = ""
    """The last two are those of the recipient's `InboxRow`, as last reported. Long progress is cut, with a mark."""
    handoffs: str = ""
    """For a pool task, the members that it has left (`core.outbound.handoffs`)."""

    if TYPE_CHECKING:

        @property
        def key(self) -> Key: ...
    else:
        key = _KEY

    @property
    def is_encrypted(self) -> bool | None:
        """Whether the latest attempt was encrypted, or None if the message never left this host."""
        if self.wire_leaf:
            return self.wire_leaf != self.leaf
        return False if self.sig else None  # signed by an earlier release

    def has_leaf(self, leaf: bytes) -> bool:
        """Return whether `leaf` names this message. A host that has not opened it quotes the wire leaf."""
        return leaf == self.leaf or (bool(leaf) and leaf == self.wire_leaf)

    @property
    def is_head(self) -> bool:
        """Whether this is the parent row of a broadcast. Unlike the rows of its members, it has no destination host."""
        return not self.to_host

    @property
    def preview_and_size(self) -> tuple[str, int]:
        """The two parts of `about`. The size is 0 if it was not recorded."""
        preview, separator, size = self.about.rpartition(SIZE_SEPARATOR)
        return (preview, int(size)) if separator and size.isdecimal() and len(size) < 10 else (self.about, 0)

    @property
    def expired_in_transit(self) -> bool:
        """Whether the message had expired, without arriving, by the time that it was recalled."""
        return self.state is SentState.RECALLED and not self.reason and self.at >= self.expires_at

    @property
    def is_queued(self) -> bool:
        """Whether this host has stored the message and will send it, for the first time or again."""
        is_resent = self.state is SentState.OUTCOME_UNKNOWN and self.owes is Owed.MESSAGE and not self.recalling
        return is_resent or self.state is SentState.QUEUED


class ScheduledJob(msgspec.Struct, frozen=True, kw_only=True):
    """Stored work for later, such as the request for a message that has not been sent yet."""

    id: MsgId
    """The id of the message that the job concerns, or of the first if there are several."""
    what: str
    """Its kind, which selects its owner (`core.wiring`)."""
    at: WallMs
    sender: Gid
    made_at: WallMs
    request: bytes


class Claim(msgspec.Struct, frozen=True, kw_only=True):
    """A lease on a work key, as recorded by the host that grants it (`core.control.claims`)."""

    key: str
    holder: Gid
    """Empty if the claim has been released."""
    host: HostId
    """The holder's host."""
    fence: int
    at: WallMs
    lease: WallMs
    """The claim cannot time out before this time, even if its holder is offline."""


class Erasure(msgspec.Struct, frozen=True):
    """The record that a message is erased (`core.erasure`). The message need not have arrived."""

    msg_id: MsgId
    origin: HostId
    """The host that sent the message."""
    at: WallMs
    files: bytes
    """The message's list of attachments (`wire.files`)."""
    by_sender: bool
    """Whether the origin asked for it, rather than the recipient's operator."""
    is_scrubbed: bool = False
    """Whether the text has left this host's disk."""
    waiting: tuple[HostId, ...] = ()
    confirmed: tuple[HostId, ...] = ()
    """The last two are the other hosts that may have the message. Only the origin lists them."""
    kept: tuple[str, ...] = ()
    """The files that may still hold the text, each as a host, a space and a path."""

    @property
    def name(self) -> tuple[MsgId, HostId]:
        return self.msg_id, self.origin

    def kept_on(self, host: HostId) -> list[str]:
        return [each.partition(" ")[2] for each in self.kept if each.startswith(f"{host} ")]


class JournalRow(msgspec.Struct, frozen=True):
    """One entry in the event journal. It never contains a message body."""

    at: WallMs
    what: str
    """The state that a message reached, `agent <status>` for an entity, or `AppendJournal.what`."""
    msg_id: MsgId | None
    gid: Gid | None
    trace_id: TraceId | None
    peer: str
    reason: str
    detail: str
    ms: int
    """Milliseconds since this host received or sent the message; 0 if not applicable."""


class Report(msgspec.Struct, frozen=True, kw_only=True):
    """A dead-letter report for the host that signed the message."""

    host: HostId
    msg_id: MsgId
    gid: Gid
    leaf: Leaf
    trace_id: TraceId
    reason: str
    detail: str


COMMAND_TRANSPORTS = ("process", "stream")
"""The transports that run the agent's program themselves, with one turn for each message."""


class AgentStatus(enum.StrEnum):
    """The statuses in `docs/reference/states.md`. Rows hold plain strings, because a later release may add one."""

    __hash__ = str.__hash__

    STARTING = "starting"
    IDLE = "idle"
    WORKING = "working"
    BLOCKED = "blocked"
    AWAY = "away"
    STOPPING = "stopping"
    GONE = "gone"


ABSENT_STATUSES: frozenset[str] = frozenset({AgentStatus.AWAY, AgentStatus.STOPPING, AgentStatus.GONE})
"""The agent's session has ended, or is being ended."""


class Waits(enum.StrEnum):
    """The pending work of an agent's open tasks."""

    __hash__ = str.__hash__

    NOTHING = ""
    REQUESTS = "requests"
    """Only the results of requests to other agents."""
    WORK = "work"
    """A subagent or background command, or the turn that follows them."""


class Conversation(enum.StrEnum):
    """What an agent's conversation holds (`core.tasks.conversations`)."""

    __hash__ = str.__hash__

    UNTRACKED = ""
    """The agent cannot start a new one, or no hook has run."""
    UNKNOWN = "unknown"
    """It may be older than the attachment."""
    EMPTY = "empty"
    FLEET = "fleet"
    """Only this fleet's messages."""
    TYPED = "typed"
    """A prompt of the operator."""


class Renewal(enum.StrEnum):
    """Whether an agent can give a task a new conversation, as other hosts see it."""

    __hash__ = str.__hash__

    UNABLE = ""
    DOUBTFUL = "doubtful"
    """It refuses, unless its screen turns out to show a new conversation."""
    ABLE = "able"


class Entity(msgspec.Struct, frozen=True, kw_only=True):
    """A local agent, script or operator that can receive messages."""

    gid: Gid
    name: str
    salt: bytes
    role: str = ""
    takes: str = "pull"
    groups: tuple[str, ...] = ()
    harness: str = ""
    status: str = "idle"
    """The value of an `AgentStatus`."""
    shown: bool = False
    """Whether `status` was observed on the agent's screen or reported by its harness, rather than inferred."""
    since: WallMs = WallMs(0)
    transport: str = "pull"
    target: str = ""
    """The transport's address for the agent, such as a tmux pane or a command."""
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
    """The broadcast keys of groups that the entity has left, which may still be bound at the broker."""
    session: str = ""
    """The session id last reported by the harness; empty if unknown."""
    api: str = ""
    """Unused. It remains because it is a column of the store."""
    program: int = 0
    """The pid of the harness, or 0 if the harness is the pane's first process (`pid`)."""
    started: int = 0
    """The start time of `program`, which guards against pid reuse (`panes.processes`)."""

    reply: str = ""
    """How to handle a turn that ends without an expected reply.

    `auto` sends the agent's final output, `manual` tells the sender that there is no reply, and `nag` reminds the agent
    once before doing so. If empty, the profile's setting applies, or else `auto`.
    """
    waits: Waits = Waits.NOTHING
    """Derived from its tasks (`core.tasks.waiting`), so the stored value may be out of date."""
    background: tuple[str, ...] = ()
    """The subagents and background commands that were running when its last turn ended. No later task owns them."""
    turn_owner: str = ""
    """Whose turn it is running (`core.tasks.turns`)."""
    unavailable: Outage | None = None
    """Why its model cannot be used (`core.tasks.availability`)."""
    outage_tries: int = 0
    """How often its model has been tried since it last responded."""
    outage_since: WallMs = WallMs(0)
    """When its outage began. Trying its model again does not change that."""
    withdrawn: tuple[MsgId, ...] = ()
    """The failed tasks that its model has yet to be told not to do (`core.tasks.withdrawals`)."""
    fresh: bool = False
    """Whether each of its tasks starts a new conversation."""
    conversation: Conversation = Conversation.UNTRACKED
    disconnected: bool = False
    """Whether this pull client has had no connection for a while (`core.agents.connections`)."""
    hung_up: bool = False
    """Whether it has closed its last connection with a message unacknowledged, and has not fetched since."""
    room: int = 0
    """How many tasks its running workers can hold (`core.tasks.workers`); 0 if it has none."""
    serving: bool = False
    """Whether those workers are busy with messages."""

    @property
    def renewal(self) -> Renewal:
        if self.transport == "process" or self.conversation in (Conversation.EMPTY, Conversation.FLEET):
            return Renewal.ABLE
        return Renewal.DOUBTFUL if self.conversation else Renewal.UNABLE

    @property
    def has_outage(self) -> bool:
        """Whether its model has not responded since an outage, even if it is being tried again."""
        return bool(self.unavailable or self.outage_tries)

    @property
    def listed_status(self) -> str:
        """The status that people and other hosts see. An agent with pending work is idle only for delivery."""
        if self.unavailable and self.status in (AgentStatus.IDLE, AgentStatus.WORKING):
            return "blocked"
        return "working" if (self.waits or self.serving) and self.status == AgentStatus.IDLE else self.status

    @property
    def is_model(self) -> bool:
        """Whether this is a model's client that keeps a conversation and can be woken, rather than a script."""
        return self.takes == "push" and bool(self.harness) and self.transport != "process"

    @property
    def is_detached(self) -> bool:
        """Whether this agent was detached or has exited, so that only an attach can bring it back."""
        has_program = self.pid > 0 or self.transport in COMMAND_TRANSPORTS
        return self.status == AgentStatus.AWAY and not self.wakes and self.takes == "push" and has_program

    @property
    def outlives_detach(self) -> bool:
        """Whether a detach leaves its program running. Only that of a stream or ACP agent is ended."""
        return self.transport != "stream"

    @property
    def process(self) -> int:
        """The pid whose descendants may act as this entity; 0 if unknown."""
        return self.program or self.pid


class Peer(msgspec.Struct, frozen=True, kw_only=True):
    """The state of a remote host, from its signed heartbeats."""

    host: HostId
    epoch: int = 0
    seq: int = 0
    roster_rev: int = -1
    trust_rev: int = 0
    version: str = ""
    kinds: tuple[str, ...] = ()
    profiles: tuple[str, ...] = ()
    heard_at: WallMs = WallMs(0)
    """The local wall time at which the last heartbeat arrived."""
    offset_ms: int = 0
    """The peer's wall clock minus ours at the last heartbeat."""
    refuses_us: str = ""
    """The reason why the peer last refused our messages; empty if it accepts them."""
    we_refuse: str = ""
    """The reason why this host last refused the peer's messages."""
    has_left: bool = False
    """The last heartbeat announced a shutdown."""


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
    waits: Waits = Waits.NOTHING
    """`REQUESTS` only while the agent is idle, which its status does not show."""
    unavailable: Outage | None = None
    fresh: bool = False
    renewal: Renewal = Renewal.UNABLE
    disconnected: bool = False
    room: int = 0


class SpawnState(enum.StrEnum):
    """The lifecycle state of a spawned agent."""

    STARTING = "starting"
    READY = "ready"
    STOPPING = "stopping"
    ENDED = "ended"
    """The agent has exited or never became ready. Its id is never reused."""

    @property
    def is_in_use(self) -> bool:
        return self is not SpawnState.ENDED


class SpawnRow(msgspec.Struct, frozen=True, kw_only=True):
    """An agent that this host started or tried to start. Its `Entity` holds its name, location and status."""

    spawn_id: Gid
    """Also the agent's gid."""
    host: HostId
    """The host that requested the spawn."""
    profile: str
    state: SpawnState
    trace_id: TraceId
    depth: int = 0
    cwd: str = ""
    """The requested working directory; empty for the profile's default."""
    worktree: bool = False
    """Whether a git worktree was requested. `tree` holds its path once it exists."""
    tree: str = ""
    started: int = 0
    """The start time of the agent's process, which guards against pid reuse (`panes.processes`)."""
    reason: str = ""
    detail: str = ""
    at: WallMs = WallMs(0)
    spawner: Gid = Gid("")
    """The entity that requested the spawn. Releases before 0.4.0 did not record it, nor the fields below."""
    name: str = ""
    groups: tuple[str, ...] = ()
    """The last two are the agent's at its start. They find its worktree once it has been stopped."""


class Spawnable(msgspec.Struct, frozen=True, kw_only=True):
    """The part of a spawn profile that the core needs. Only the launcher uses the rest."""

    name: str
    max_agents: int
    transport: str
    role: str = ""
    harness: str = ""
    groups: tuple[str, ...] = ()
    reply: str = "auto"
    """How to handle a missing reply: `auto`, `nag` or `manual` (see `Entity.reply`)."""
    fresh: bool = False
    conversation: Conversation = Conversation.UNTRACKED
    """That of a new agent."""
    is_builtin: bool = False
    """Whether it stands for an installed client. Only an operator who manages this host may use it."""
