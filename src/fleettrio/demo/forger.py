"""Publish forged messages to the demo's broker, to show that a broker login is not enough to impersonate a host."""

import dataclasses
import os
import time

from fleettrio._accel import leaf_of
from fleettrio.core.model.topology import MSG
from fleettrio.ids import FleetId, Gid, HostId, MsgId, TraceId, WallMs, short_id
from fleettrio.testing.raw_client import RawClient, field, properties, table
from fleettrio.wire.envelope import Envelope, Kind, encode_envelope
from fleettrio.wire.gids import HUMAN_SALT, derive_gid, new_msg_id
from fleettrio.wire.sealing import OPENS, new_blind
from fleettrio.wire.signing import Signer

_TTL_MS = 600_000


@dataclasses.dataclass(frozen=True, slots=True)
class Forged:
    """The ids of a published forgery."""

    msg_id: MsgId
    trace_id: TraceId

    @property
    def short(self) -> str:
        return short_id(self.msg_id)


@dataclasses.dataclass(frozen=True, slots=True)
class Forger:
    """Uses the broker login of `host` to publish messages that claim to come from its operator."""

    port: int
    vhost: str
    password: str = dataclasses.field(repr=False)
    fleet: FleetId
    host: HostId
    reader: bytes
    """The public key of the recipient's host. Anyone can encrypt for it."""

    def publish(self, body: bytes, *, seed: bytes, to: Gid, inbox: Gid) -> Forged:
        """Encrypt a message for `to`, sign it with the key `seed`, and route it to the queue of the agent `inbox`."""
        now = WallMs(time.time_ns() // 1_000_000)
        envelope = Envelope(
            kind=Kind.SEND,
            msg_id=new_msg_id(now, os.urandom(10)),
            trace_id=TraceId(os.urandom(16).hex()),
            sender=derive_gid(self.fleet, self.host, HUMAN_SALT),
            sender_salt=HUMAN_SALT,
            to=to,
            host=self.host,
            key_gen=1,
            ts=now,
            expires_at=WallMs(now + _TTL_MS),
            depth=0,
            opens=OPENS,
            blind=new_blind(),
        )
        signer, inner = Signer(self.fleet, self.host, 1, seed), encode_envelope(envelope)
        header, body = signer.sealer.seal(envelope, inner, body, leaf_of(inner, body), (self.reader,), time.monotonic())
        ((signature, _),) = signer.sign([(header, body)])
        headers = table(field("fleet", header), field("sig", signature))
        with RawClient(self.port, self.vhost, user=self.host, password=self.password) as client:
            result = client.publish(MSG, inbox, properties(headers), body, mandatory=True)
        assert result == "ack", f"the broker did not confirm the message: {result}"
        return Forged(envelope.msg_id, envelope.trace_id)
