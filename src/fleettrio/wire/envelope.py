"""The envelope: the validated fields of a message's signed header (see `docs/reference/wire.md`).

1. An absent field is `None`. Readers apply defaults, such as `idle` for `when`; filling them in here would change the
   signed bytes.
2. Encoding and decoding apply the same checks.
3. A known field is validated on every kind that carries it, and `_REQUIRED_BY_KIND` lists the kinds that must carry it.
   Unknown fields of this major version are kept in `extra` and survive a round trip.
4. An unknown kind is still decoded, because the signature must be verified before `unknown-kind` is reported to the
   sender.
"""

from collections.abc import Mapping

import msgspec

from fleettrio._accel import MAX_HEADER, Field, Form, KindRule, Layout, Value
from fleettrio.ids import Gid, HostId, MsgId, SpawnId, TraceId, TurnId, WallMs
from fleettrio.limits import MAX_BUDGET
from fleettrio.wire.gids import GATEWAY_SALT
from fleettrio.wire.kinds import (
    CONTROL_KINDS,
    MESSAGE_KINDS,
    RECEIPT_KINDS,
    Kind,
    default_lifetime_ms,
    longest_lifetime_ms,
)

__all__ = (
    "CONTROL_KINDS",
    "FRESH",
    "MAX_BUDGET",
    "MAX_KEY_GEN",
    "MESSAGE_KINDS",
    "RECEIPT_KINDS",
    "VERSION",
    "Envelope",
    "Kind",
    "decode_envelope",
    "default_lifetime_ms",
    "encode_envelope",
    "longest_lifetime_ms",
)

VERSION = 1
"""Schema major version."""
FRESH = "fresh"
"""The `when` of a task that needs a new conversation."""

_SEND = Kind.SEND
"""Looking up a member of an enum is slower than reading a global."""


class Envelope(msgspec.Struct, frozen=True, gc=False):
    """A decoded message header. Times are in milliseconds since the Unix epoch.

    Values are validated on encoding, not on construction. The attributes must stay in the order of `_FIELDS`, because
    `Layout` fills them by position.
    """

    kind: str
    msg_id: MsgId
    trace_id: TraceId
    sender: Gid
    """`from` on the wire."""
    sender_salt: bytes
    """`fromSalt` on the wire. `sender` is derived from this salt and the signing host."""
    to: str
    """The routing key: a gid, `broadcast.…`, a host, `roster.…` or `lead.…`."""
    host: HostId
    """The signing host, to which receipts are sent."""
    key_gen: int
    ts: WallMs
    expires_at: WallMs
    re: MsgId | None = None
    turn_id: TurnId | None = None
    spawn_id: SpawnId | None = None
    depth: int | None = None
    when: str | None = None
    on_stale: str | None = None
    priority: int | None = None
    intent: str | None = None
    wants_reply: bool | None = None
    auto: bool | None = None
    causal: bytes | None = None
    claim: str | None = None
    supersedes: MsgId | None = None
    call: bool | None = None
    after_call: bool | None = None
    exchange: int | None = None
    repeats: int | None = None
    budget: int | None = None
    budget_at: WallMs | None = None
    opens: int | None = None
    """The version of `wire.sealing` that the signing host can open."""
    blind: bytes | None = None
    sealed: bytes | None = None
    """If the body is an encrypted message, the leaf of that message."""
    files: bytes | None = None
    """The attachments, as `wire.files` encodes them."""
    replaces: bytes | None = None
    """For a pool task that returns to a member, the leaf of its earlier copy."""
    extra: Mapping[str, Value] = msgspec.field(default_factory=dict)
    """Fields of a later minor version: covered by the signature, otherwise ignored."""

    @property
    def expects_reply(self) -> bool:
        """The value of `wantsReply`, which defaults to True for a SEND that is not a warning."""
        if self.wants_reply is not None:
            return self.wants_reply
        return self.kind == _SEND and self.intent != "warning"


# --- validation rules ---------------------------------------------------------------------------

MAX_KEY_GEN = 2**31
_MAX_MS = 253_402_300_799_999
"""The last millisecond of the year 9999."""
_MSG_ID = "a UUID version 7 in lower case"

_FIELDS = (
    Field("kind", "kind", Form.WORD, "an upper-case word"),
    Field("msgId", "msg_id", Form.MSG_ID, _MSG_ID),
    Field("traceId", "trace_id", Form.TRACE_ID, "32 hex digits"),
    Field("from", "sender", Form.GID, "a gid"),
    Field("fromSalt", "sender_salt", Form.BYTES, "16 bytes", minimum=16, maximum=16),
    Field("to", "to", Form.KEY, "a gid, a host, or a broadcast, roster or lead key"),
    Field("host", "host", Form.NAME, "a host id"),
    Field("keyGen", "key_gen", Form.NUMBER, "a key generation of at least 1", minimum=1, maximum=MAX_KEY_GEN),
    Field("ts", "ts", Form.NUMBER, "ms since the epoch", maximum=_MAX_MS),
    Field("expiresAt", "expires_at", Form.NUMBER, "ms since the epoch", maximum=_MAX_MS),
    Field("re", "re", Form.MSG_ID, _MSG_ID),
    Field("turnId", "turn_id", Form.PRINTABLE, "1 to 64 printable characters", minimum=1, maximum=64),
    Field("spawnId", "spawn_id", Form.GID, "a gid"),
    Field("depth", "depth", Form.NUMBER, "0 to 65536", maximum=2**16),
    Field("when", "when", Form.CHOICE, "idle, turn, now or fresh", choices=frozenset({"idle", "turn", "now", FRESH})),
    Field("onStale", "on_stale", Form.CHOICE, "note or drop", choices=frozenset({"note", "drop"})),
    Field("priority", "priority", Form.NUMBER, "0 to 9", maximum=9),
    Field(
        "intent",
        "intent",
        Form.CHOICE,
        "directive, handoff or warning",
        choices=frozenset({"directive", "handoff", "warning"}),
    ),
    Field("wantsReply", "wants_reply", Form.FLAG, "true or false"),
    Field("auto", "auto", Form.FLAG, "true or false"),
    Field("causal", "causal", Form.BYTES, "canonical CBOR", minimum=1, maximum=MAX_HEADER),
    Field("claim", "claim", Form.PRINTABLE, "1 to 200 printable characters", minimum=1, maximum=200),
    Field("supersedes", "supersedes", Form.MSG_ID, _MSG_ID),
    Field("call", "call", Form.FLAG, "true or false"),
    Field("afterCall", "after_call", Form.FLAG, "true or false"),
    Field("exchange", "exchange", Form.NUMBER, "0 to 2^53", maximum=2**53),
    Field("repeats", "repeats", Form.NUMBER, "0 to 65536", maximum=2**16),
    Field("budget", "budget", Form.NUMBER, f"1 to {MAX_BUDGET}", minimum=1, maximum=MAX_BUDGET),
    Field("budgetAt", "budget_at", Form.NUMBER, "0 to 2^53", maximum=2**53),
    Field("opens", "opens", Form.NUMBER, "1 to 65536", minimum=1, maximum=2**16),
    Field("blind", "blind", Form.BYTES, "16 bytes", minimum=16, maximum=16),
    Field("sealed", "sealed", Form.BYTES, "32 bytes", minimum=32, maximum=32),
    Field("files", "files", Form.BYTES, "a list of files", minimum=1, maximum=MAX_HEADER),
    Field("replaces", "replaces", Form.BYTES, "32 bytes", minimum=32, maximum=32),
)

_REQUIRED = ("kind", "msgId", "traceId", "from", "fromSalt", "to", "host", "keyGen", "ts", "expiresAt")
_REQUIRED_BY_KIND: Mapping[str, tuple[str, ...]] = {
    Kind.SEND: ("depth",),
    Kind.REPLY: ("depth", "re"),
    Kind.ASK: ("depth", "turnId"),
    Kind.ANSWER: ("depth", "re", "turnId"),
    Kind.BROADCAST: ("depth",),
    Kind.COORD: ("depth",),
    Kind.SPAWN: ("depth", "spawnId"),
    Kind.STOP: ("spawnId",),
    Kind.INJECTED: ("re",),
    Kind.FAILED: ("re",),
    Kind.NO_WAITER: ("re", "turnId"),
    Kind.TOO_LATE: ("re", "turnId"),
    Kind.ABANDONED: ("re", "turnId"),
}
"""Fields required in addition to `_REQUIRED`. OUTCOME needs no `re`, because its body lists the messages."""
_TARGETS: Mapping[str, tuple[str, str]] = {
    **dict.fromkeys((Kind.SEND, Kind.REPLY, Kind.ASK, Kind.ANSWER, Kind.CHUNK), ("inbox", "a gid")),
    Kind.BROADCAST: ("broadcast", "a broadcast key"),
    Kind.COORD: ("lead", "a lead key"),
    Kind.PRESENCE: ("roster", "a roster key"),
    **dict.fromkeys(CONTROL_KINDS | RECEIPT_KINDS, ("host", "a host id")),
}


def _rule(kind: str) -> KindRule:
    target, target_name = _TARGETS.get(kind, ("", ""))
    return KindRule(
        longest_ms=longest_lifetime_ms(kind),
        longest_now_ms=longest_lifetime_ms(kind, "now"),
        needs=_REQUIRED_BY_KIND.get(kind, ()),
        target=target,
        target_name=target_name,
        salt=GATEWAY_SALT if kind == Kind.PRESENCE else b"",
    )


_LAYOUT = Layout(Envelope, VERSION, _FIELDS, _REQUIRED, {kind: _rule(kind) for kind in Kind}, _rule(""))


def encode_envelope(envelope: Envelope) -> bytes:
    """Encode `envelope` as a canonical header. Raises `MalformedEnvelope` naming the invalid field."""
    return _LAYOUT.write(envelope)


def decode_envelope(header: bytes) -> Envelope:
    """Decode and validate a header.

    Raises `MalformedEnvelope` if the encoding is not canonical or a field is missing, of the wrong type or out of
    range. Raises `UnsupportedVersion` for a newer major version.
    """
    return _LAYOUT.read(header)
