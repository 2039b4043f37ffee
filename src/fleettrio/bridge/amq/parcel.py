"""Parcels: signed fleet messages wrapped in AMQ messages from and to the handle `fleettrio`.

The body is the base64 encoding of the CBOR map `{fleet, sig, proof, body}`. The id is `<20-digit sequence>-<msgId>`, so
that ids sort in sending order. That of a chunk has a suffix (`names.is_chunk`).
"""

import base64

import msgspec

from fleettrio.bridge.amq.message import Header, format_message, parse_message, timestamp
from fleettrio.bridge.amq.root import FLEET_HANDLE
from fleettrio.errors import MalformedEnvelope
from fleettrio.wire.envelope import Envelope
from fleettrio.wire.plain import dump_plain, load_plain

MAX_PARCEL_BYTES = 2 * 1024 * 1024
"""Enough for the largest message body, 1 MiB, in base64."""


class Parcel(msgspec.Struct, frozen=True):
    """A fleet message exactly as it was signed. `fleet` is its encoded header."""

    fleet: bytes
    sig: bytes
    proof: bytes
    body: bytes


def format_parcel(parcel: Parcel, parcel_id: str, envelope: Envelope, expires_at: int) -> tuple[Header, bytes]:
    """Return the AMQ header and the file contents of a parcel. `envelope` is the decoded `parcel.fleet`."""
    header = Header(
        schema=1,
        id=parcel_id,
        sender=FLEET_HANDLE,
        to=(FLEET_HANDLE,),
        thread=envelope.trace_id,
        subject=str(envelope.kind),
        created=timestamp(envelope.ts),
        context={"expires_at": expires_at},
    )
    return header, format_message(header, base64.b64encode(dump_plain(msgspec.structs.asdict(parcel))))


def parse_parcel(data: bytes) -> tuple[Header, Parcel]:
    """Decode a parcel's file, or raise `MalformedEnvelope`."""
    header, body = parse_message(data)
    try:
        fields = load_plain(
            base64.b64decode(body.strip(), validate=True), what="parcel", limit=MAX_PARCEL_BYTES, depth=2
        )
        return header, msgspec.convert(fields, Parcel, builtin_types=(bytes,))
    except (ValueError, msgspec.ValidationError) as error:
        raise MalformedEnvelope(f"parcel: {error}") from None


def is_expired(header: Header, now_ms: int) -> bool:
    """Return whether the message is a parcel that is no longer worth sending. Other AMQ messages never expire."""
    expires_at = (header.context or {}).get("expires_at")
    return header.sender == FLEET_HANDLE and isinstance(expires_at, int) and now_ms > expires_at
