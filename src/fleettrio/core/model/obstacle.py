"""Decide what keeps an agent from working, according to its own host. Whether that host is online is another matter."""

import msgspec

from fleettrio.core.model.outage import LOGIN
from fleettrio.core.model.rows import ABSENT_STATUSES, AgentStatus, Entity, PeerEntity
from fleettrio.ids import WallMs

DISCONNECTED = "disconnected"
UNAVAILABLE = "unavailable"
"""Reason code: the agent's model cannot be used."""


class Obstacle(msgspec.Struct, frozen=True):
    """Why an agent cannot work."""

    reason: str
    """`UNAVAILABLE`, `DISCONNECTED` or an `AgentStatus`."""
    until: WallMs = WallMs(0)
    """When it ends, by the clock of the agent's host; 0 if that is unknown."""
    needs_person: bool = True

    @property
    def is_absence(self) -> bool:
        """Whether the agent's program is not known to be running."""
        return self.reason in ABSENT_STATUSES or self.reason == DISCONNECTED


def obstacle_of(agent: Entity | PeerEntity | None, *, may_reconnect: bool = False) -> Obstacle | None:
    """Return None if the agent is free or working. With `may_reconnect`, a disconnected client counts as working."""
    if agent is None:
        return Obstacle(AgentStatus.GONE.value)
    outage = agent.unavailable
    if agent.status in ABSENT_STATUSES:
        # Its outage may have ended since, but a missing login can be the reason why its program does not start.
        lacks_login = agent.status == AgentStatus.AWAY and agent.wakes and outage and outage.reason == LOGIN
        return Obstacle(UNAVAILABLE if lacks_login else agent.status)
    if agent.disconnected and not may_reconnect:
        return Obstacle(DISCONNECTED)
    if outage:
        return Obstacle(UNAVAILABLE, outage.until, needs_person=not outage.is_transient)
    return Obstacle(agent.status) if agent.status == AgentStatus.BLOCKED else None
