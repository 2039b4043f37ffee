"""Quality-of-service tiers, and the lanes that carry them.

Each lane has its own broker connections, so a backlog of data cannot delay heartbeats, receipts or control requests.
Messages keep their order only within a tier. Everything addressed to an agent is therefore `BULK`, whatever its size.
"""

import enum


class Tier(enum.IntEnum):
    """A class of traffic. Within a lane, the tier with the higher value is published first."""

    LIVENESS = 9
    CONTROL = 7
    TELEMETRY = 4
    BULK = 1
    FILES = 0


class Lane(enum.StrEnum):
    """A publisher and a pair of broker connections."""

    CONTROL = "control"
    DATA = "data"
