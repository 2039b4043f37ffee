"""The bodies of the presence, receipt and control messages that gateways exchange.

Each body has `to_bytes()` and `from_bytes()`, which raise `MalformedEnvelope` for invalid data. On the wire, field
names are in camel case and fields equal to their default are omitted. Unknown keys are ignored, so a later minor
version can add fields. Times are in milliseconds since the Unix epoch.
"""

from collections.abc import Mapping
from typing import Annotated, Any, Self

import msgspec

from fleettrio.errors import MalformedEnvelope
from fleettrio.ids import FleetId, Gid, HostId, Leaf, MsgId, WallMs
from fleettrio.limits import MAX_BUDGET
from fleettrio.wire.gids import derive_gid
from fleettrio.wire.records import (
    MAX_BODY,
    Body,
    OpenBody,
    Record,
    Words,
    a_flag,
    a_gid,
    a_leaf,
    a_line,
    a_map,
    a_msg_id,
    a_number,
    a_salt,
    a_signed_number,
    a_word,
    an_entity_name,
    bytes_up_to,
    list_of,
    one_of,
    text_up_to,
)

__all__ = (
    "APPROVE",
    "CALL",
    "DENY",
    "INTERRUPT",
    "MAX_OUTCOMES",
    "PEEK",
    "STEER_GRANTS",
    "TURN",
    "Directory",
    "EntityPresence",
    "Failed",
    "GatewayPresence",
    "Injected",
    "OutageEntry",
    "Outcome",
    "OutcomeEntry",
    "PauseBody",
    "PauseEntry",
    "PingBody",
    "PongBody",
    "Question",
    "QuestionItem",
    "RosterPart",
    "RpcBody",
    "RpcCall",
    "SpawnBody",
    "StartPoint",
    "SteerBody",
    "SteeredBody",
    "StopBody",
    "TracedBody",
    "TurnNotice",
)

MAX_OUTCOMES = 256
"""Maximum number of messages listed in one OUTCOME, QUERY or RECALL."""

_AN_OBJECT = msgspec.Meta(description="a commit id", pattern=r"^[0-9a-f]{40}(?:[0-9a-f]{24})?\Z")

# --- presence -----------------------------------------------------------------------------------


class PauseEntry(Record, frozen=True, kw_only=True):
    """A pause that stops delivery to the announcing host's agents. `target` is `all`, that host or one of its gids."""

    target: Annotated[str, a_word]
    by: Annotated[str, a_word]
    at: Annotated[WallMs, a_number]


class GatewayPresence(Body, frozen=True, kw_only=True):
    """The PRESENCE heartbeat of a gateway, which announces that its host is online."""

    epoch: Annotated[int, a_number]
    seq: Annotated[int, a_number]
    roster_rev: Annotated[int, a_number]
    trust_rev: Annotated[int, a_number]
    trust_digest: Annotated[bytes, bytes_up_to(64)] = b""
    """The digest of the host's fleet file."""
    entities: Annotated[int, a_number]
    """How many entities the host has."""
    profiles: Words = ()
    kinds: Words
    version: Annotated[str, a_word]
    clock: Annotated[WallMs, a_number]
    leaving: Annotated[bool, a_flag] = False
    """True in the final heartbeat of a daemon that is shutting down."""
    pauses: Annotated[tuple[PauseEntry, ...], list_of(1024)] = ()


class OutageEntry(Record, frozen=True, kw_only=True):
    """Why an agent's model cannot be used, in the client's words, and the reset time if that is known."""

    reason: Annotated[str, a_word]
    text: Annotated[str, a_line] = ""
    until: Annotated[int, a_number] = 0


class EntityPresence(Body, frozen=True, kw_only=True):
    """The PRESENCE body of an entity (an agent, script or operator), and its entry in a ROSTER."""

    gid: Annotated[Gid, a_gid]
    salt: Annotated[bytes, a_salt]
    name: Annotated[str, an_entity_name]
    role: Annotated[str, a_word] = ""
    takes: Annotated[str, one_of("pull", "push")]
    groups: Words = ()
    status: Annotated[str, a_word]
    since: Annotated[WallMs, a_number]
    harness: Annotated[str, a_word] = ""
    wakes: Annotated[bool, a_flag] = False
    full: Annotated[bool, a_flag] = False
    repo: Annotated[str, a_line] = ""
    head: Annotated[str, a_line] = ""
    rev: Annotated[int, a_number]
    waits: Annotated[str, a_word] = ""
    """`requests` if the agent is between turns and waits only for replies, `work` for any other pending work."""
    unavailable: OutageEntry | None = None
    fresh: Annotated[bool, a_flag] = False
    """Each of its tasks starts a new conversation."""
    renewal: Annotated[str, a_word] = ""
    """`able` or `doubtful` if it takes tasks that need a new conversation."""
    disconnected: Annotated[bool, a_flag] = False
    """It is a pull client that has had no connection for a while."""
    room: Annotated[int, a_number] = 0
    """How many pool tasks its running workers can hold. Without any, it gets one at a time."""
    inactive_since: Annotated[int, a_number] = 0
    """The time since which it has had a task and shown no activity, once that is long enough to report."""

    def lives_on(self, fleet_id: FleetId, host: HostId) -> bool:
        """Return whether the entity belongs to `host`, that is, whether its gid derives from that host and its salt."""
        return derive_gid(fleet_id, host, self.salt) == self.gid


class RosterPart(Body, frozen=True, kw_only=True):
    """The body of ROSTER: one page of a host's entities. `part` counts from 0 to `parts - 1`."""

    roster_rev: Annotated[int, a_number]
    part: Annotated[int, a_number]
    parts: Annotated[int, a_number]
    entities: Annotated[tuple[EntityPresence, ...], list_of()]


class Directory(Body, frozen=True, kw_only=True):
    """The body of DIRECTORY, which replaces PRESENCE and ROSTER between bridged hosts."""

    epoch: Annotated[int, a_number]
    roster_rev: Annotated[int, a_number]
    version: Annotated[str, a_word]
    kinds: Words
    profiles: Words = ()
    entities: Annotated[tuple[EntityPresence, ...], list_of()]
    wants_reply: Annotated[bool, a_flag] = False
    """The sender requests the recipient's directory."""


# --- delivery receipts --------------------------------------------------------------------------


class Injected(Body, frozen=True, kw_only=True):
    """The body of INJECTED: the message with hash `leaf` was delivered to the recipient `gid`."""

    gid: Annotated[Gid, a_gid]
    leaf: Annotated[Leaf, a_leaf]
    state: Annotated[str, one_of("confirmed", "unconfirmed")]
    via: Annotated[str, a_word] = ""
    at: Annotated[WallMs, a_number]
    stale: Annotated[str, a_line] = ""


class Failed(Body, frozen=True, kw_only=True):
    """The body of FAILED: the message with hash `leaf` could not be delivered to the recipient `gid`."""

    gid: Annotated[Gid, a_gid]
    leaf: Annotated[Leaf, a_leaf]
    reason: Annotated[str, a_word]
    detail: Annotated[str, a_line] = ""
    at: Annotated[WallMs, a_number]


class OutcomeEntry(Record, frozen=True, kw_only=True, omit_defaults=True):
    """The delivery outcome of one message for one recipient.

    The fields are declared in canonical CBOR order, so that large batches can be encoded without sorting.
    """

    at: Annotated[WallMs, a_number]
    gid: Annotated[Gid, a_gid]
    via: Annotated[str, a_word] = ""
    leaf: Annotated[Leaf, a_leaf]
    msg_id: Annotated[MsgId, a_msg_id]
    stale: Annotated[str, a_line] = ""
    state: Annotated[str, a_word]
    detail: Annotated[str, a_line] = ""
    reason: Annotated[str, a_word] = ""
    no_reply: Annotated[bool, a_flag] = False
    """No reply is expected any more. The state `ended` implies this, but also that the message was delivered."""
    progress: Annotated[str, a_line] = ""
    """The final messages of the task's turns that did not answer it."""
    waits_for: Annotated[str, a_line] = ""
    """The pending work of a task that is between two turns."""


class Outcome(Body, frozen=True, kw_only=True):
    """The body of OUTCOME: a batch of delivery outcomes."""

    fates: Annotated[tuple[OutcomeEntry, ...], list_of(MAX_OUTCOMES)]

    def to_map(self) -> dict[str, Any]:
        fields: dict[str, Any] = msgspec.to_builtins(self, builtin_types=(bytes,))
        return fields


class QuestionItem(Record, frozen=True, kw_only=True):
    """A reference to one message and recipient in a QUERY or RECALL."""

    msg_id: Annotated[MsgId, a_msg_id]
    gid: Annotated[Gid, a_gid]
    leaf: Annotated[Leaf, a_leaf]
    expires_at: Annotated[WallMs, a_number]
    if_unseen: Annotated[bool, a_flag] = False
    """In a RECALL: leave the message as it is if a client has ever fetched it."""
    trace_id: Annotated[str, a_word] = ""
    """In a QUERY: the message's trace, if its sender awaits the reply and wants it resent."""
    replaces: Annotated[Leaf, a_leaf] | None = None
    """In a RECALL: the field of that name in the message's header."""
    ts: Annotated[WallMs, a_number] = WallMs(0)
    """That of the header. It is later than the time in the id if the message has waited on its sender's host."""
    block: Annotated[Leaf, a_leaf] | None = None
    """In a QUERY: the wire leaf of a copy that the broker has lost. If the message is absent, refuse that copy."""


class Question(Body, frozen=True, kw_only=True):
    """The body of QUERY and RECALL: the messages to report on or to recall."""

    items: Annotated[tuple[QuestionItem, ...], list_of(MAX_OUTCOMES)]
    trust_rev: Annotated[int, a_number] = 0
    """In a QUERY for replies: the revision of the sender's fleet file."""


class TurnNotice(Body, frozen=True, kw_only=True):
    """The body of NO_WAITER, TOO_LATE and ABANDONED, the receipts for asks and answers."""

    gid: Annotated[Gid, a_gid]
    reason: Annotated[str, a_word] = ""
    at: Annotated[WallMs, a_number]


# --- control ------------------------------------------------------------------------------------


class PingBody(Body, frozen=True, kw_only=True):
    """The body of PING. `at` is the sender's wall-clock time."""

    at: Annotated[WallMs, a_number]


class PongBody(Body, frozen=True, kw_only=True):
    """The body of PONG: the PING's timestamp and the responder's version, key generation and fleet file revision."""

    at: Annotated[WallMs, a_number]
    version: Annotated[str, a_word]
    offset: Annotated[int, a_signed_number]
    """The responder's clock minus the requester's clock, in milliseconds."""
    key_gen: Annotated[int, a_number]
    trust_rev: Annotated[int, a_number]


class StartPoint(Record, frozen=True, kw_only=True):
    """A commit that the requester has sent, and the agent's folder in it. `project` is its root commit."""

    project: Annotated[str, _AN_OBJECT]
    commit: Annotated[str, _AN_OBJECT]
    folder: Annotated[str, a_line] = ""


class SpawnBody(Body, frozen=True, kw_only=True):
    """The body of SPAWN: a request to start an agent from a profile. `salt` determines the new agent's gid."""

    profile: Annotated[str, text_up_to(32)]
    name: Annotated[str, text_up_to(32)] = ""
    groups: Words = ()
    cwd: Annotated[str, a_line] = ""
    worktree: Annotated[bool, a_flag] = False
    salt: Annotated[bytes, a_salt]
    start: StartPoint | None = None
    """Where the worktree starts, if not at the HEAD of `cwd`."""


class StopBody(Body, frozen=True, kw_only=True):
    """The body of STOP: a request to stop the agent `gid`."""

    gid: Annotated[Gid, a_gid]
    reason: Annotated[str, a_line] = ""
    discard_ignored: Annotated[bool, a_flag] = False
    """Whether ignored files may be deleted with the worktree."""
    as_member: Annotated[bool, a_flag] = False
    """Whether a group was named, so that only an agent of this requester and project, without tasks, is stopped."""
    project: Annotated[str, a_word] = ""
    """The requester's root commit, if any."""


class PauseBody(Body, frozen=True, kw_only=True):
    """The body of PAUSE. `target` is an agent, a host, a trace or `all`; `on` is False to resume."""

    target: Annotated[str, text_up_to(128)]
    on: Annotated[bool, a_flag]
    budget: Annotated[int, msgspec.Meta(description=f"0 to {MAX_BUDGET}", ge=0, le=MAX_BUDGET)] = 0
    """When a trace is resumed, its new budget of exchanges; 0 leaves it unchanged."""


class TracedBody(OpenBody, frozen=True, kw_only=True):
    """The body of TRACED: the journal rows of a trace. `cut` is True if the list was truncated."""

    rows: Annotated[tuple[Annotated[Mapping[str, Any], a_map], ...], list_of()]
    cut: Annotated[bool, a_flag]


class RpcCall(Record, frozen=True, kw_only=True):
    """The name and arguments of a remote procedure call."""

    name: Annotated[str, a_word]
    args: Annotated[Mapping[str, Any], a_map]


class RpcBody(OpenBody, frozen=True, kw_only=True):
    """The body of RPC: exactly one of a call, its result (any plain CBOR value), its error or its cancellation."""

    call: RpcCall | None = None
    result: Any = None
    error: Annotated[str, a_line] | None = None
    cancel: Annotated[bool, a_flag] = False

    @classmethod
    def from_bytes(cls, data: bytes) -> Self:
        body = super().from_bytes(data)
        if [body.call is None, body.result is None, body.error is None, not body.cancel].count(False) != 1:
            raise MalformedEnvelope("body: must have exactly one of `call`, `result`, `error` and `cancel`")
        return body


PEEK, TURN, INTERRUPT, APPROVE, DENY = "peek", "turn", "interrupt", "approve", "deny"
"""The operations of STEER. `TURN` returns the id of the running turn to a requester that may interrupt it."""
CALL = "call"
"""The operation of a host call, which runs one of the daemon's methods."""
STEER_GRANTS = {PEEK: "peek", TURN: "interrupt", INTERRUPT: "interrupt", APPROVE: "approve", DENY: "approve"}
_NO_TASK = MsgId("")


class SteerBody(Body, frozen=True, kw_only=True):
    """STEER: a request about `agent`, made by the entity `by`."""

    op: Annotated[str, a_word]
    agent: Annotated[Gid, a_gid]
    by: Annotated[Gid, a_gid]
    lines: Annotated[int, a_number] = 0
    turn: Annotated[str, a_word] = ""
    task: Annotated[MsgId, a_word] = _NO_TASK
    """An interrupt names its turn, or else a message that the turn received."""
    request: Annotated[str, a_word] = ""
    """The permission request to decide."""
    incomplete: Annotated[bool, a_flag] = False
    """Whether to approve it even if its text was cut."""
    withdraw: Annotated[bool, a_flag] = False
    """Interrupt `task` only if the agent is unavailable, and end it with the outage's reason."""
    method: Annotated[str, a_word] = ""
    params: Annotated[bytes, bytes_up_to(MAX_BODY)] = b""
    """A host call's method, and its parameters as MessagePack."""


class SteeredBody(OpenBody, frozen=True, kw_only=True):
    """STEERED: a `result`, or the `reason` code and `detail` of a refusal."""

    result: Annotated[Mapping[str, Any], a_map] | None = None
    reason: Annotated[str, a_word] = ""
    detail: Annotated[str, a_line] = ""
