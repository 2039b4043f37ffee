"""Parse deliveries before their signatures are verified, and refuse the malformed ones."""

from collections.abc import Iterable

import msgspec

from fleettrio._accel import decode_header, leaf_of, roots_of
from fleettrio.errors import MalformedEnvelope, UnsupportedVersion
from fleettrio.ids import Leaf
from fleettrio.wire.envelope import Envelope, decode_envelope
from fleettrio.wire.gids import is_name, is_trace_id
from fleettrio.wire.headers import RawHeaders
from fleettrio.wire.sealing import MAX_OVERHEAD

__all__ = ("Parsed", "Refusal", "parse_delivery", "parse_many")


class Parsed(msgspec.Struct, frozen=True, gc=False):
    """A well-formed delivery whose signature has not been verified yet."""

    envelope: Envelope
    header: bytes
    body: bytes
    sig: bytes
    proof: bytes
    leaf: Leaf
    """The hash of the signed bytes, which refusals and dead-letter reports quote."""
    headers: RawHeaders
    root: bytes
    count: int
    """The number of messages in the signed batch."""

    @property
    def message_leaf(self) -> Leaf:
        """The hash that identifies the message. Unlike `leaf`, it is the same each time that the message is sealed."""
        return Leaf(self.envelope.sealed or self.leaf)


class Refusal(msgspec.Struct, frozen=True):
    """A delivery that failed a check and must be dead-lettered."""

    reason: str
    """One of `REFUSAL_REASONS`."""
    detail: str
    envelope: Envelope | None = None
    """The untrusted envelope, or None if it could not be decoded."""
    leaf: Leaf | None = None
    signature_good: bool = False
    """True if a trusted key of the claimed host signed the message. The refusal is then reported to that host."""
    host: str = ""
    """The claimed sending host, or empty if it could not be decoded."""
    trace_id: str = ""
    wire_leaf: Leaf | None = None
    """That of a sealed message that was opened. `envelope` and `leaf` are then the inner ones."""

    @classmethod
    def of(cls, envelope: Envelope, leaf: Leaf, reason: str, detail: str, *, signature_good: bool) -> Refusal:
        """Refuse a delivery whose envelope could be decoded."""
        return cls(reason, detail, envelope, leaf, signature_good, envelope.host, envelope.trace_id)


def parse_delivery(headers: RawHeaders, body: bytes, *, body_limit: int) -> Parsed | Refusal:
    """Parse a delivery without verifying its signature. `body_limit` is in bytes, before encryption.

    Returns a `Refusal` with the reason `malformed` for invalid data, or `version` for a newer major version.
    """
    return parse_many([(headers, body)], body_limit=body_limit)[0]


def parse_many(deliveries: Iterable[tuple[RawHeaders, bytes]], *, body_limit: int) -> list[Parsed | Refusal]:
    """Parse each delivery like `parse_delivery`, hashing the whole batch in one call."""
    results: list[Parsed | Refusal] = []
    complete: list[tuple[int, RawHeaders, bytes]] = []
    messages: list[tuple[bytes, bytes, bytes]] = []
    for headers, body in deliveries:
        header, sig = headers.fleet, headers.sig
        if headers.problem or header is None or sig is None or len(body) > body_limit + MAX_OVERHEAD:
            results.append(_unreadable(headers, body, body_limit))
        else:
            complete.append((len(results), headers, sig))
            messages.append((header, body, headers.proof or b""))
            results.append(_PLACEHOLDER)
    for (index, headers, sig), (header, body, proof), hashed in zip(
        complete, messages, roots_of(messages), strict=True
    ):
        leaf = Leaf(hashed[0])
        try:
            envelope = decode_envelope(header)
        except (MalformedEnvelope, UnsupportedVersion) as error:
            results[index] = msgspec.structs.replace(_malformed(str(error), header, leaf), reason=error.reason)
            continue
        if len(body) > body_limit and envelope.sealed is None:
            results[index] = _unreadable(headers, body, body_limit)
        elif len(hashed) == 3:
            results[index] = Parsed(envelope, header, body, sig, proof, leaf, headers, hashed[1], hashed[2])
        else:
            results[index] = _malformed(hashed[1], header, leaf)
    return results


_PLACEHOLDER = Refusal("malformed", "not read")


def _unreadable(headers: RawHeaders, body: bytes, body_limit: int) -> Refusal:
    """Refuse a delivery that has an invalid header table, a missing header or an oversized body."""
    header = headers.fleet
    if headers.problem:
        return _malformed(f"header table: {headers.problem}", header, None)
    if header is None:
        return _malformed("the header `fleet` is missing", None, None)
    if len(body) > body_limit:
        return _malformed(f"body: {len(body)} bytes, the limit is {body_limit}", header, None)
    return _malformed("the header `sig` is missing", header, Leaf(leaf_of(header, body)))


def _malformed(detail: str, header: bytes | None, leaf: Leaf | None) -> Refusal:
    """Build a `malformed` refusal. Include the claimed host and trace id for the log if they can be decoded."""
    try:
        fields = decode_header(header or b"")
    except MalformedEnvelope:
        fields = {}
    host, trace_id = fields.get("host"), fields.get("traceId")
    return Refusal(
        "malformed",
        detail,
        leaf=leaf,
        host=host if isinstance(host, str) and is_name(host) else "",
        trace_id=trace_id if isinstance(trace_id, str) and is_trace_id(trace_id) else "",
    )
