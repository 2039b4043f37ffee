"""Quality-of-service tiers, and the lanes that carry them.

Each lane has its own broker connections, so a backlog of data cannot delay heartbeats, receipts or control requests.
Messages keep their order only within a tier. Everything addressed to an inbox is therefore `BULK`, whatever its size.
"""

from __future__ import annotations

import enum
from collections.abc import Mapping

from fleettrio.wire.kinds import MESSAGE_KINDS, Kind

__all__ = ("Lane", "Tier", "is_persistent", "lane_of", "tier_of")


class Tier(enum.IntEnum):
    """A class of traffic. Within a lane, the tier with the higher value is published first."""

    LIVENESS = 9
    CONTROL = 7
    TELEMETRY = 4
    BULK = 1


class Lane(enum.StrEnum):
    """A publisher and a pair of broker connections."""

    CONTROL = "control"
    DATA = "data"


_TIERS: Mapping[str, Tier] = {
    **dict.fromkeys((Kind.PRESENCE, Kind.PING, Kind.PONG), Tier.LIVENESS),
    **dict.fromkeys((Kind.TRACE, Kind.TRACED), Tier.TELEMETRY),
    **dict.fromkeys(MESSAGE_KINDS, Tier.BULK),
}
_DATA_KINDS = frozenset(kind for kind, tier in _TIERS.items() if tier < Tier.CONTROL)
_TRANSIENT_KINDS = frozenset({Kind.ASK, Kind.ANSWER, *(kind for kind, tier in _TIERS.items() if tier is not Tier.BULK)})


def is_persistent(kind: str) -> bool:
    """Return whether messages of this kind must survive a broker restart. The others are worthless when late."""
    return kind not in _TRANSIENT_KINDS


def tier_of(kind: str) -> Tier:
    """Return the tier of a message kind. Unknown kinds are `CONTROL`."""
    return _TIERS.get(kind, Tier.CONTROL)


def lane_of(kind: str) -> Lane:
    """Return the lane on which a message kind is published. Unknown kinds use the control lane."""
    return Lane.DATA if kind in _DATA_KINDS else Lane.CONTROL
