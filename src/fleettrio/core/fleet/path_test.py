"""Prove the way through the broker with a real message: signed, sealed, routed, consumed and verified.

The message is a CHUNK for this host's own gateway, which has an inbox like any agent's. No other chunk comes from this
host, and the dead-letter reporter discards that kind.
"""

from collections import deque
from typing import ClassVar

import msgspec

from fleettrio.core.fleet.link import BrokerLink, ForCall
from fleettrio.core.model.actions import Ack, Action, Fail
from fleettrio.core.model.envelopes import GatewayIdentity, control
from fleettrio.core.model.handlers import Handlers
from fleettrio.core.model.requests import Request
from fleettrio.errors import NO_BROKER
from fleettrio.ids import Now, Tag, TraceId, WallMs
from fleettrio.wire.envelope import Kind
from fleettrio.wire.signing import VerifiedEnvelope

LIFETIME_MS = 30_000


class PathTestRequested(Request, frozen=True):
    """Publish a test message to `exchange`. The call's result is that of the publish."""

    needs_store: ClassVar[bool] = False
    exchange: str
    trace_id: TraceId


class PathTests:
    """Publishes test messages, and records their arrival."""

    def __init__(self, me: GatewayIdentity, link: BrokerLink) -> None:
        self._me = me
        self._link = link
        self._arrived: deque[TraceId] = deque(maxlen=64)
        self.handlers: Handlers = {PathTestRequested: self._requested}

    def has_arrived(self, trace_id: TraceId) -> bool:
        return trace_id in self._arrived

    def _requested(self, event: PathTestRequested, now: Now) -> list[Action]:
        if error := self._link.send_error():
            return [Fail(event.call, NO_BROKER, *error)]
        envelope = control(self._me, Kind.CHUNK, self._me.host, trace_id=event.trace_id, now=now)
        envelope = msgspec.structs.replace(envelope, to=self._me.gid, expires_at=WallMs(now.wall + LIFETIME_MS))
        publish = self._link.publish(ForCall(event.call), envelope, b"test")
        return [msgspec.structs.replace(publish, exchange=event.exchange)]

    def on_arrival(self, tag: Tag, message: VerifiedEnvelope) -> list[Action]:
        self._arrived.append(message.envelope.trace_id)
        return [Ack(tag)]
