"""Types for identifiers, delivery tags and time.

Wall-clock time is exchanged between hosts and compared with `expiresAt`. Monotonic time is local and drives timers.
They are distinct types so that the type checker rejects mixing them.
"""

from typing import NewType

import msgspec

__all__ = (
    "BRIDGE_EPOCH",
    "FleetId",
    "Gid",
    "HostId",
    "Leaf",
    "MsgId",
    "Now",
    "Seconds",
    "SpawnId",
    "Tag",
    "TraceId",
    "TurnId",
    "WallMs",
    "short_id",
)

Gid = NewType("Gid", str)
"""An entity's global id: a lower-case UUID from which its host can be verified (`wire.gids`)."""
HostId = NewType("HostId", str)
FleetId = NewType("FleetId", str)
MsgId = NewType("MsgId", str)
"""UUID version 7, lower case."""
TraceId = NewType("TraceId", str)
"""32 hex digits, a W3C trace id."""
TurnId = NewType("TurnId", str)
SpawnId = NewType("SpawnId", str)
Leaf = NewType("Leaf", bytes)
"""A message's content hash: BLAKE2b-256 over the exact bytes of its header and body."""
WallMs = NewType("WallMs", int)
"""Milliseconds since the Unix epoch, by some host's wall clock."""
Seconds = NewType("Seconds", float)
"""A reading of this process's monotonic clock."""


class Now(msgspec.Struct, frozen=True):
    """The moment an event is handled: wall clock for expiry, monotonic clock for timers."""

    wall: WallMs
    mono: Seconds


class Tag(msgspec.Struct, frozen=True, order=True, gc=False):
    """An AMQP delivery tag. It is valid only on its channel and in its session (`epoch`)."""

    epoch: int
    channel: int
    delivery: int
    member: int = 0
    """The position in a bundle, from 1."""


BRIDGE_EPOCH = -1
"""The `Tag.epoch` of deliveries from the bridge, which has no sessions."""


def short_id(msg_id: str) -> str:
    """Return the last 8 digits of a message id, for display. The first digits of a UUIDv7 are a timestamp."""
    return msg_id[-8:]
