"""Sign and decode packets, and pack gateways' messages into them."""

from collections.abc import Iterable, Sequence

import msgspec

from fleettrio.core.receipts.incoming import REPORT
from fleettrio.daemon.broker.port import RawDelivery
from fleettrio.daemon.regions.routing.context import Context
from fleettrio.errors import MalformedEnvelope
from fleettrio.wire.envelope import Envelope
from fleettrio.wire.fleet import Fleet
from fleettrio.wire.headers import RawHeaders
from fleettrio.wire.relay import MAX_INNER_BODY, MAX_MESSAGES, PACKET_TYPES, Hop, InnerMessage, Packet
from fleettrio.wire.signing import SKEW_MS, Parsed, Refusal, parse_delivery, parse_many

BATCH_BYTES = 64 * 1024


class SignedPacket(msgspec.Struct, frozen=True):
    """A packet and its signed bytes."""

    packet: Packet
    envelope: Envelope
    header: bytes
    sig: bytes
    body: bytes
    trust_error: str = ""
    """Why the signer is not trusted as a relay. Empty if it is."""


def sign_packet(context: Context, packet: Packet, to: str) -> SignedPacket:
    """Sign a packet for the region `to`. A flooded packet is addressed to its own region."""
    body = packet.to_bytes()
    signed = context.sign(packet.kind, to, body, packet.lifetime_ms, context.nonce)
    return SignedPacket(packet, *signed, body)


def read_packet(context: Context, delivery: RawDelivery) -> SignedPacket | None:
    """Decode a packet and check its signer. Return None if it is malformed or of an unknown kind."""
    item = parse_delivery(delivery.headers, delivery.body, body_limit=Packet.max_size)
    if isinstance(item, Refusal) or item.envelope.kind not in PACKET_TYPES or item.proof or len(item.sig) != 64:
        return None
    try:
        packet = PACKET_TYPES[item.envelope.kind].from_bytes(item.body)
    except MalformedEnvelope:
        return None
    trust_error = context.verifier.distrust(item) or relay_trust_error(context.fleet, item.envelope.host)
    return SignedPacket(packet, item.envelope, item.header, item.sig, item.body, trust_error)


def relay_trust_error(fleet: Fleet, host: str) -> str:
    """Return why `host` may not act as a relay with any of its keys, or an empty string."""
    if not fleet.trusts(host):
        return "revoked" if fleet.is_revoked(host) else "unknown-host"
    return "" if REPORT in fleet.grants(host) else "no report grant"


def needs_newer_fleet_file(items: Iterable[Parsed | Refusal]) -> bool:
    """Return whether a message was refused for a host or key that a newer fleet file may list."""
    return any(isinstance(item, Refusal) and item.reason in ("unknown-host", "key-generation") for item in items)


def read_hop(delivery: RawDelivery) -> Hop | None:
    """Decode the `hop` header. Return None if it is absent or invalid."""
    try:
        hop = Hop.from_bytes(delivery.headers.hop) if delivery.headers.hop else None
    except MalformedEnvelope:
        return None
    return hop if hop and hop.path else None


def verify_deliveries(context: Context, deliveries: Iterable[RawDelivery]) -> list[Parsed | Refusal]:
    """Parse gateways' messages and verify their signatures. All other checks are left to the recipient."""
    return _verify(context, [(delivery.headers, delivery.body) for delivery in deliveries])


def verify_inner(context: Context, messages: Iterable[InnerMessage]) -> list[Parsed | Refusal]:
    """Like `verify_deliveries`, for the messages in a packet."""
    return _verify(context, [(RawHeaders(one.fleet, one.sig, one.proof), one.body) for one in messages])


def _verify(context: Context, messages: Sequence[tuple[RawHeaders, bytes]]) -> list[Parsed | Refusal]:
    return [
        Refusal(reason, "", item.envelope, item.leaf, host=item.envelope.host)
        if isinstance(item, Parsed) and (reason := context.verifier.distrust(item))
        else item
        for item in parse_many(messages, body_limit=MAX_INNER_BODY)
    ]


def is_expired(context: Context, envelope: Envelope) -> bool:
    return context.now.wall > envelope.expires_at + SKEW_MS


def encapsulate(item: Parsed, trail: tuple[str, ...] = ()) -> InnerMessage:
    return InnerMessage(fleet=item.header, sig=item.sig, proof=item.proof, body=item.body, trail=trail)


def batch_length(messages: Iterable[InnerMessage], limit: int = BATCH_BYTES) -> int:
    """Return how many of these messages go into the next packet. A large message travels alone."""
    count = size = 0
    for message in messages:
        size += message.size
        if count and (size > min(limit, BATCH_BYTES) or count == MAX_MESSAGES):
            break
        count += 1
    return count
