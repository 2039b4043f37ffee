"""Build and publish messages without a daemon, with control over every field and the signing key."""

import dataclasses
import secrets
import time
from collections.abc import Mapping
from typing import Any

from fleettrio._accel import encode_header
from fleettrio.core.model.topology import CONTROL, MSG
from fleettrio.identity import keys
from fleettrio.ids import FleetId, Gid, HostId
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import Host
from fleettrio.testing.raw_client import RawClient, field, properties, table
from fleettrio.wire.gids import HUMAN_SALT, derive_gid, new_msg_id
from fleettrio.wire.sealing import OPENS
from fleettrio.wire.signing import Signer

FLEET = FleetId("test")


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class ForgedMessage:
    """A message ready to publish. Use `dataclasses.replace` to corrupt any part of it."""

    fields: Mapping[str, Any]
    body: bytes
    signer: Signer
    header: bytes | None = None
    """Overrides the header encoded from `fields`."""
    sig: bytes | None = None
    """Overrides the computed signature."""
    extra: tuple[bytes, ...] = ()
    """Additional entries for the AMQP header table."""
    exchange: str = MSG
    key: str = ""
    """The routing key; defaults to the envelope's `to`."""

    def encode(self) -> tuple[bytes, bytes]:
        """Return the encoded header and its signature."""
        header = encode_header(self.fields) if self.header is None else self.header
        sig = self.signer.sign([(header, self.body)])[0][0] if self.sig is None else self.sig
        return header, sig

    def send(self, raw: RawClient) -> str:
        """Publish the message and return the broker's response, such as "ack"."""
        header, sig = self.encode()
        entries = (field("fleet", header), field("sig", sig), *self.extra)
        return raw.publish(self.exchange, self.key or self.fields["to"], properties(table(*entries)), self.body)


def signer_of(host: Host, *, gen: int = 1, fleet: str = FLEET, seed: bytes = b"") -> Signer:
    """Return a signer for `host`. It uses the host's real key unless `seed` is given."""
    key = keys.read_host_key(host.paths)
    assert key is not None
    return Signer(FleetId(fleet), HostId(host.name), gen, seed or key.seed_bytes)


def valid_message(host: Host, to: Gid | str, body: bytes = b"a good message", **changes: Any) -> ForgedMessage:
    """Build a valid SEND from the operator of `host`. `changes` overrides envelope fields."""
    now = time.time_ns() // 1_000_000
    fields: dict[str, Any] = {
        "v": 1,
        "kind": "SEND",
        "msgId": new_msg_id(now, secrets.token_bytes(10)),
        "traceId": secrets.token_hex(16),
        "from": derive_gid(FLEET, host.name, HUMAN_SALT),
        "fromSalt": HUMAN_SALT,
        "to": to,
        "host": host.name,
        "keyGen": 1,
        "ts": now,
        "expiresAt": now + 60_000,
        "depth": 0,
        "opens": OPENS,
        **changes,
    }
    return ForgedMessage(fields=fields, body=body, signer=signer_of(host))


def raw_client(fleet: Fleet, host: str = "alpha") -> RawClient:
    """Connect to the fleet's virtual host with the login of `host`."""
    assert fleet.broker is not None
    user, password = fleet.logins[host]
    return RawClient(fleet.broker.port, fleet.vhost, user=user, password=password)


__all__ = ("CONTROL", "FLEET", "ForgedMessage", "raw_client", "signer_of", "valid_message")
