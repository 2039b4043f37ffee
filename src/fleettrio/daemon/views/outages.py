"""Describe agents whose model cannot be used."""

from fleettrio.core.gateway import Gateway
from fleettrio.core.model.obstacle import UNAVAILABLE, obstacle_of
from fleettrio.core.model.outage import MAX_TEXT
from fleettrio.core.model.rows import AgentStatus, Entity, InboxRow, PeerEntity, SentRow
from fleettrio.daemon.views.times import dated
from fleettrio.ids import Gid, WallMs
from fleettrio.schema import CLOCK_WARN_MS, Unavailable
from fleettrio.states import outage_advice, outage_text
from fleettrio.transports.text.sanitise import one_line

_SHORT_TEXT = 160
"""How much of the client's text a sentence quotes, so that the advice after it is never cut."""


def unavailable_view(agent: Entity | PeerEntity | None, gateway: Gateway, now: WallMs) -> Unavailable | None:
    """Return an agent's outage, by this host's clock, unless its host is offline or it has another obstacle.

    A reset time that has passed is left out: the client may still take a while to continue.
    """
    if agent is None or (outage := agent.unavailable) is None:
        return None
    if (obstacle := obstacle_of(agent)) and obstacle.reason != UNAVAILABLE:
        return None
    until: int = outage.until
    if isinstance(agent, PeerEntity):
        if gateway.roster.is_offline(agent.host, now):
            return None
        offset_ms = gateway.roster.peers[agent.host].offset_ms
        if until and abs(offset_ms) > CLOCK_WARN_MS:  # a smaller one varies with each heartbeat's delay
            until -= round(offset_ms, -3)
    return Unavailable(outage.reason, one_line(outage.text, MAX_TEXT), until if until > now else None)


def is_paused_in_task(row: SentRow | InboxRow, gateway: Gateway) -> bool:
    """Return whether a task is between turns, and a pause keeps its next one from starting."""
    agent, pauses = gateway.roster.find(row.gid) if row.waits_for else None, gateway.pauses
    if isinstance(agent, PeerEntity):
        return pauses.on_peer(agent.host, agent.gid) is not None
    return agent is not None and pauses.for_agent(agent.gid) is not None


def until_text(outage: Unavailable, now: WallMs) -> str:
    """Format the reset time. Return an empty string if it is unknown."""
    return dated(outage.until, now) if outage.until else ""


def outage_cause(outage: Unavailable, now: WallMs) -> str:
    """Return the reason and the reset time. Unlike the client's text, they stay the same from one try to the next."""
    return outage.reason + (f" until {until_text(outage, now)}" if outage.until else "")


def outage_sentence(address: str, outage: Unavailable, now: WallMs, *, tools: bool = False) -> str:
    """Say why an agent is unavailable, until when, and what to do."""
    why = outage_text(address, outage.reason, one_line(outage.text, _SHORT_TEXT), until_text(outage, now))
    return f"{why}; {outage_advice(address, outage.reason, tools=tools)}"


def is_at_dialog(gid: Gid, gateway: Gateway) -> bool:
    """Return whether an agent of any host was last known to be blocked, and not because it is unavailable."""
    agent = gateway.roster.find(gid)
    return agent is not None and agent.status == AgentStatus.BLOCKED and not agent.unavailable
