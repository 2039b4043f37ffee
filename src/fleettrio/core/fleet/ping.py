"""Measure the reachability, round-trip time and clock offset of other hosts."""

import msgspec

from fleettrio.core.fleet.link import ForControl
from fleettrio.core.fleet.links import Links
from fleettrio.core.fleet.offsets import ClockOffsets
from fleettrio.core.fleet.roster import Roster
from fleettrio.core.model.actions import Action, Fail, RecordPeer, Resolve
from fleettrio.core.model.calls import PongReceived
from fleettrio.core.model.envelopes import GatewayIdentity, control
from fleettrio.core.model.handlers import Handlers
from fleettrio.core.model.requests import PingRequested
from fleettrio.errors import NO_BROKER
from fleettrio.ids import HostId, Now, Seconds, TraceId, WallMs
from fleettrio.wire.bodies import PingBody, PongBody
from fleettrio.wire.envelope import Kind
from fleettrio.wire.signing import VerifiedEnvelope


class _Ping(msgspec.Struct, frozen=True):
    call: int
    host: HostId
    sent_at: Seconds


class Pings:
    """Sends PINGs for local clients and answers those from other hosts."""

    def __init__(
        self, me: GatewayIdentity, links: Links, roster: Roster, offsets: ClockOffsets, *, version: str
    ) -> None:
        self._me = me
        self._links = links
        self._roster = roster
        self._offsets = offsets
        self._version = version
        self._pings: dict[int, _Ping] = {}
        self.handlers: Handlers = {PingRequested: self._requested}

    def _requested(self, event: PingRequested, now: Now) -> list[Action]:
        if error := self._links.link_for(event.host, Kind.PING).send_error():
            return [Fail(event.call, NO_BROKER, error[0], error[1])]
        at = max([now.wall - 1, *self._pings]) + 1
        self._pings[at] = _Ping(event.call, event.host, now.mono)
        trace_id = TraceId(event.msg_id.replace("-", ""))
        envelope = control(self._me, Kind.PING, event.host, trace_id=trace_id, now=now)
        return [self._links.publish(ForControl(), envelope, PingBody(at=WallMs(at)).to_bytes())]

    def on_ping(self, message: VerifiedEnvelope, now: Now) -> list[Action]:
        envelope = message.envelope
        body = PongBody(
            at=PingBody.from_bytes(message.body).at,
            version=self._version,
            offset=now.wall - envelope.ts,
            key_gen=self._me.key_gen,
            trust_rev=self._roster.trust_rev,
        )
        answer = control(self._me, Kind.PONG, envelope.host, trace_id=envelope.trace_id, now=now)
        return [self._links.publish(ForControl(), answer, body.to_bytes())]

    def on_pong(self, message: VerifiedEnvelope, now: Now) -> list[Action]:
        body = PongBody.from_bytes(message.body)
        if (measured := self._offsets.on_response(message.envelope, now)) is not None:
            return measured
        ping = self._pings.get(body.at)
        if ping is None or ping.host != message.envelope.host:
            return []
        del self._pings[body.at]
        rtt_ms = (now.mono - ping.sent_at) * 1000
        offset_ms = message.envelope.ts - now.wall + round(rtt_ms / 2)
        return [
            *self.clear_refusal(ping.host),
            Resolve(ping.call, PongReceived(ping.host, rtt_ms, body.version, offset_ms)),
        ]

    def clear_refusal(self, host: HostId) -> list[Action]:
        """Clear the recorded refusal by `host`, which has just accepted a message from this host."""
        peer = self._roster.peers.get(host)
        return [RecordPeer(self._roster.note_refusal(host, by_them=""))] if peer and peer.refuses_us else []

    def refused(self, host: HostId, reason: str, now: Now) -> list[Action]:
        """Complete the pending pings to `host` with its refusal, which also proves that it is reachable."""
        actions: list[Action] = []
        for at in [at for at, ping in self._pings.items() if ping.host == host]:
            ping = self._pings.pop(at)
            rtt_ms = (now.mono - ping.sent_at) * 1000
            actions.append(Resolve(ping.call, PongReceived(host, rtt_ms, "", 0, refused=reason)))
        return actions

    def end(self, call: int) -> None:
        self._pings = {at: ping for at, ping in self._pings.items() if ping.call != call}
