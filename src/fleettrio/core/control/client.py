"""Control kinds that this host asks of another one, or of itself, for an entity here: SPAWN, STOP, PAUSE.

An order is sent and tracked like a message: it has a row in the outbox, addressed to the gateway of its host, and ends
in the word of that host (`ready`, `done`, `failed`). Orders are live, but for PAUSE.

What is done at once or not at all: ASK, ANSWER, and what one host asks of another (`orders`).

It goes out now, to a host that is heard and knows the kind, or its call fails. For this host itself it never touches
the broker.
"""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from fleettrio.core.control.server import ControlServer
from fleettrio.core.fleet.link import BrokerLink
from fleettrio.core.fleet.roster import Roster
from fleettrio.core.inbound.control_summary import order_words
from fleettrio.core.model.actions import Action, Fail, RecordSent
from fleettrio.core.model.calls import CallRegistry, SendCall
from fleettrio.core.model.envelopes import GatewayIdentity, gateway_of, message, sent_row
from fleettrio.core.model.handlers import Refused
from fleettrio.core.model.rows import Entity, SentState
from fleettrio.core.state.outbox import Outbox
from fleettrio.errors import FAILED, NO_BROKER, MalformedEnvelope
from fleettrio.ids import Gid, HostId, MsgId, Now, TraceId
from fleettrio.wire.envelope import Envelope, default_lifetime_ms, encode_envelope
from fleettrio.wire.signing import VerifiedEnvelope

__all__ = ("ControlClient", "ControlRequest", "ImmediateSender")


TakeHere = Callable[[VerifiedEnvelope, Now], list[Action]]
"""What this host does with it as its recipient. Raises `Refused`, `MalformedEnvelope` before anything is recorded."""


class ImmediateSender:
    def __init__(
        self, me: GatewayIdentity, roster: Roster, link: BrokerLink, outbox: Outbox, calls: CallRegistry
    ) -> None:
        self._me = me
        self._roster = roster
        self._link = link
        self._outbox = outbox
        self._calls = calls

    def refuse(self, call: int, kind: str, host: HostId, now: Now, *, is_live: bool = True) -> Fail | None:
        """The end of `call`, which asks for `kind` at `host`; None when it may go out. What is not `is_live` may go to
        a host that is not heard."""
        if host == self._me.host:
            return None
        if why := self._link.why_not():
            return Fail(call, NO_BROKER, why[0], why[1], "`fleettrio status` shows the broker")
        if is_live and not self._link.is_settling(now) and self._roster.is_silent(host, now.wall):
            text = f"{host} is not heard: {kind} is done at once or not at all"
            return Fail(call, NO_BROKER, "host-silent", text, f"`fleettrio ping {host}`")
        if text := self._roster.why_not_spoken(host, kind):
            return Fail(call, FAILED, "unknown-kind", text, f"update fleettrio on {host}")
        return None

    def give(
        self, call: int, envelope: Envelope, body: bytes, gid: Gid, host: HostId, here: TakeHere, now: Now
    ) -> list[Action]:
        """Send it to `gid` on `host`, or let this host take it; `call` ends with the verdict (`Accepted`)."""
        header = encode_envelope(envelope)
        row, key = sent_row(envelope, header, body, gid, host), (envelope.msg_id, gid)
        if words := order_words(envelope.kind, body, self._roster):
            row = msgspec.structs.replace(row, about=words)
        if host != self._me.host:
            self._outbox.accept(row, now)
            publish = self._link.publish_sent((row,), envelope, body)
            self._calls.add_send(SendCall(call, {key: row}))
            return [publish]
        row = msgspec.structs.replace(row, state=SentState.CONFIRMED)
        self._outbox.accept(row, now)
        try:
            acted = here(VerifiedEnvelope.of_neighbour(envelope, header, body), now)
        except (Refused, MalformedEnvelope) as refused:
            self._outbox.forget(key)
            reason = refused.reason if isinstance(refused, Refused) else "malformed"
            return [Fail(call, FAILED, reason, str(refused))]
        latest = self._outbox.get(key) or row
        self._calls.add_send(SendCall(call, {key: latest}))
        return [RecordSent(row), *acted]


class ControlRequest(msgspec.Struct, frozen=True, kw_only=True):
    """What is asked: `kind` of `host`, for `sender`. `fields`: further ones of the envelope (`spawn_id`)."""

    kind: str
    host: HostId
    sender: Entity
    body: bytes
    msg_id: MsgId
    trace_id: TraceId
    fields: tuple[tuple[str, object], ...] = ()
    is_live: bool = True
    """False: it waits at the broker for a host that sleeps."""


class ControlClient:
    def __init__(self, me: GatewayIdentity, immediate: ImmediateSender, control_server: ControlServer) -> None:
        self._me = me
        self._immediate = immediate
        self._control_server = control_server

    def give(self, call: int, order: ControlRequest, now: Now) -> list[Action]:
        """Send it; `call` ends with the verdict (`Accepted`), as a send does. Its word comes to the outbox."""
        if refused := self._immediate.refuse(call, order.kind, order.host, now, is_live=order.is_live):
            return [refused]
        envelope = message(
            self._me,
            order.kind,
            order.sender,
            order.host,
            msg_id=order.msg_id,
            trace_id=order.trace_id,
            expires_in_ms=default_lifetime_ms(order.kind),
            now=now,
            **dict(order.fields),
        )
        gid = gateway_of(self._me.fleet_id, order.host)
        return self._immediate.give(call, envelope, order.body, gid, order.host, self._control_server.take, now)
