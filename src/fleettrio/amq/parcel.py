"""Parcels: signed fleet messages wrapped in AMQ messages from and to the handle `fleettrio`.

The body is the base64 encoding of the CBOR map `{fleet, sig, proof, body}`. The id is `<20-digit sequence>-<msgId>`, so
that ids sort in sending order.
"""

from __future__ import annotations

from fleettrio.amq.message import Header
from fleettrio.amq.root import FLEET_HANDLE

__all__ = ("is_expired",)


def is_expired(header: Header, now_ms: int) -> bool:
    """Return whether the message is a parcel that is no longer worth sending. Other AMQ messages never expire."""
    expires_at = (header.context or {}).get("expires_at")
    return header.sender == FLEET_HANDLE and isinstance(expires_at, int) and now_ms > expires_at
