"""Describe agents whose model cannot be used."""

from __future__ import annotations

from fleettrio.core.gateway import Gateway
from fleettrio.core.model.outage import MAX_TEXT
from fleettrio.core.model.rows import Entity, PeerEntity
from fleettrio.ids import WallMs
from fleettrio.schema import CLOCK_WARN_MS, Unavailable
from fleettrio.transports.text.sanitise import one_line

__all__ = ("unavailable_view",)


def unavailable_view(agent: Entity | PeerEntity | None, gateway: Gateway, now: WallMs) -> Unavailable | None:
    """Return an agent's outage, by this host's clock. What an offline host last announced may no longer be true."""
    if agent is None or (outage := agent.unavailable) is None:
        return None
    until: int = outage.until
    if isinstance(agent, PeerEntity):
        if gateway.roster.is_offline(agent.host, now):
            return None
        offset_ms = gateway.roster.peers[agent.host].offset_ms
        if until and abs(offset_ms) > CLOCK_WARN_MS:  # a smaller one varies with each heartbeat's delay
            until -= offset_ms
    return Unavailable(outage.reason, one_line(outage.text, MAX_TEXT), until or None)
