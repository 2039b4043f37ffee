"""Build the envelopes and outbox rows of outbound messages, and validate their bodies.

Only entity messages get a `msg_id` here, because users and the outbox refer to them by id. The publisher generates the
ids of all other envelopes.
"""

import functools
from collections.abc import Callable

import msgspec

from fleettrio._accel import leaf_of
from fleettrio.core.model import topology
from fleettrio.core.model.actions import Fail
from fleettrio.core.model.rows import SIZE_SEPARATOR, Entity, SentRow, SentState
from fleettrio.errors import USAGE
from fleettrio.ids import FleetId, Gid, HostId, Leaf, MsgId, Now, TraceId, WallMs
from fleettrio.wire.envelope import Envelope, Kind, decode_envelope, default_lifetime_ms, longest_lifetime_ms
from fleettrio.wire.gids import GATEWAY_SALT, HUMAN_SALT, derive_gid
from fleettrio.wire.kinds import MESSAGE_KINDS
from fleettrio.wire.sealing import OPENS, SEALED_KINDS, new_blind

_NO_MSG_ID = MsgId("")
_PREVIEW_LENGTH = 60
_EXCHANGES: dict[str, str] = {
    **dict.fromkeys((Kind.SEND, Kind.REPLY, Kind.ASK, Kind.ANSWER, Kind.BROADCAST, Kind.CHUNK), topology.MSG),
    Kind.PRESENCE: topology.ROSTER,
    Kind.COORD: topology.OPS,
}

EXPIRY_SLACK_MS = 60_000


class GatewayIdentity(msgspec.Struct):
    """The identifiers with which this gateway signs and addresses messages. All components share one instance."""

    host: HostId
    fleet_id: FleetId
    gid: Gid
    human: Gid
    key_gen: int
    new_blind: Callable[[], bytes] = new_blind
    """Supplies the secret `blind` of each message that may be sealed."""

    def switch_key(self, key_gen: int) -> None:
        """Name this key generation in new envelopes."""
        self.key_gen = key_gen


def message(
    me: GatewayIdentity,
    kind: str,
    sender: Entity,
    to: str,
    *,
    msg_id: MsgId,
    trace_id: TraceId,
    expires_in_ms: int,
    now: Now,
    **fields: object,
) -> Envelope:
    """Build the envelope of a message from a local entity. `fields` sets optional envelope fields."""
    return Envelope(
        kind=kind,
        msg_id=msg_id,
        trace_id=trace_id,
        sender=sender.gid,
        sender_salt=sender.salt,
        to=to,
        host=me.host,
        key_gen=me.key_gen,
        ts=now.wall,
        expires_at=WallMs(now.wall + expires_in_ms),
        opens=OPENS,
        blind=me.new_blind() if kind in SEALED_KINDS else None,
        **fields,  # type: ignore[arg-type]
    )


def renewed(me: GatewayIdentity, envelope: Envelope) -> Envelope:
    """Bring a stored message's envelope up to date. Its key may be retired, or its release an old one."""
    return msgspec.structs.replace(envelope, key_gen=me.key_gen, opens=OPENS, blind=envelope.blind or me.new_blind())


def claim_of(row: SentRow) -> str:
    """Return the key that a sent message claims. Most have none, and their headers are not decoded."""
    return (decode_envelope(row.header).claim or "") if b"claim" in row.header else ""


def sent_row(envelope: Envelope, header: bytes, body: bytes, gid: Gid, host: HostId) -> SentRow:
    """Build the initial outbox row of a message to `gid` on `host`."""
    return SentRow(
        msg_id=envelope.msg_id,
        gid=gid,
        to_host=host,
        sender=envelope.sender,
        kind=envelope.kind,
        leaf=Leaf(leaf_of(header, body)),
        header=header,
        trace_id=envelope.trace_id,
        ts=envelope.ts,
        expires_at=envelope.expires_at,
        state=SentState.ACCEPTED,
        at=envelope.ts,
        re=envelope.re,
        to="" if envelope.to == gid else envelope.to,
        turn_id=envelope.turn_id or "",
        wants_reply=envelope.expects_reply,
        about=body_preview(body) if envelope.kind in MESSAGE_KINDS else "",
        files=envelope.files or b"",
    )


def body_preview(body: bytes) -> str:
    """Return the `SentRow.about` of a message: at most 60 characters from the start of its body, and its size."""
    text = body[:_PREVIEW_LENGTH].decode("utf-8", "ignore")
    return f"{text if len(body) <= _PREVIEW_LENGTH else text[:-1] + '…'}{SIZE_SEPARATOR}{len(body)}"


def control(
    me: GatewayIdentity, kind: Kind, to_host: HostId, *, trace_id: TraceId, now: Now, re: MsgId | None = None
) -> Envelope:
    """Build the envelope of a control message or receipt for another gateway."""
    return _gateway_envelope(me, kind, to_host, trace_id, now, re, me.new_blind() if kind in SEALED_KINDS else None)


def report(me: GatewayIdentity, kind: Kind, to_host: HostId, *, trace_id: TraceId, now: Now, re: MsgId) -> Envelope:
    """Build the envelope of a refusal or dead-letter report. A receipt without a `blind` is not encrypted."""
    return _gateway_envelope(me, kind, to_host, trace_id, now, re)


def presence(me: GatewayIdentity, entity: Gid | None, *, trace_id: TraceId, now: Now) -> Envelope:
    """Build the envelope of an entity's presence entry, or of a heartbeat if `entity` is None."""
    return _gateway_envelope(me, Kind.PRESENCE, f"roster.{me.host}.{entity or '_gateway'}", trace_id, now, None)


@functools.lru_cache(maxsize=1_024)
def human_of(fleet_id: FleetId, host: HostId) -> Gid:
    """Return the gid of the operator of `host`."""
    return derive_gid(fleet_id, host, HUMAN_SALT)


def gateway_of(fleet_id: FleetId, host: HostId) -> Gid:
    """Return the gid of the gateway of `host`."""
    return derive_gid(fleet_id, host, GATEWAY_SALT)


def header_hints(fleet_id: str, envelope: Envelope) -> dict[str, str]:
    """Return the unsigned AMQP headers that identify a message in the broker's own tools."""
    return {
        "fleet-id": fleet_id,
        "kind": str(envelope.kind),
        "msgId": envelope.msg_id,
        "traceId": envelope.trace_id,
        "from": envelope.sender,
        "to": envelope.to,
    }


def expiration_ms(envelope: Envelope, now: Now) -> int:
    """Return how long the broker keeps a message: beyond its expiry, which the recipient's clock decides.

    The cap is for another host's message that is dated years ahead. RabbitMQ would close the channel.
    """
    return min(max(0, envelope.expires_at - now.wall), longest_lifetime_ms(envelope.kind)) + EXPIRY_SLACK_MS


def exchange_for(kind: str) -> str:
    """Return the exchange that carries `kind` (`core.model.topology`)."""
    return _EXCHANGES.get(kind, topology.CONTROL)


def _gateway_envelope(
    me: GatewayIdentity, kind: Kind, to: str, trace_id: TraceId, now: Now, re: MsgId | None, blind: bytes | None = None
) -> Envelope:
    return Envelope(
        kind=kind,
        msg_id=_NO_MSG_ID,
        trace_id=trace_id,
        sender=me.gid,
        sender_salt=GATEWAY_SALT,
        to=to,
        host=me.host,
        key_gen=me.key_gen,
        ts=now.wall,
        expires_at=WallMs(now.wall + default_lifetime_ms(kind)),
        re=re,
        opens=OPENS,
        blind=blind,
    )


def check_body(call: int, body: bytes, limit: int, noun: str = "body", *, may_attach: bool = False) -> Fail | None:
    """Return an error if a body is blank or longer than `limit` bytes. `noun` names the body in the error text."""
    if not body or body.isspace():
        text = f"the {noun} is empty; nothing was sent"
        return Fail(call, USAGE, "empty", text, "pass it as the last argument", tool_hint="pass it in text")
    if len(body) > limit:
        text = f"the {noun} is {len(body)} bytes long, but this host's limit is {limit}"
        if may_attach:
            return Fail(call, USAGE, "oversize", text, "attach it instead: --attach FILE", "save it and use `attach`")
        hint = "shorten it, or attach it to a direct message with `fleettrio send NAME --attach FILE`"
        return Fail(call, USAGE, "oversize", text, hint, "shorten it, or save it and use `attach` in fleet_send")
    return None
