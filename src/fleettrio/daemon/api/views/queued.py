"""Status text for a message that is still stored on its sender's host."""

from __future__ import annotations

from fleettrio.core.gateway import Gateway
from fleettrio.core.model.rows import SentRow
from fleettrio.daemon.api.views.times import dated
from fleettrio.ids import WallMs

__all__ = ("queued_text",)


def queued_text(row: SentRow, recipient: str, gateway: Gateway, now: WallMs) -> str:
    """Say what the message waits for, and until when. Return an empty string if it is not queued."""
    if not row.is_queued:
        return ""
    expiry = f"expires {dated(row.expires_at, now)}"
    if row.pool:
        members = gateway.pools.members.of(row.pool.split(","), row.sender)
        online = sum(not gateway.roster.is_offline(member.host, now) for member in members)
        ahead = f", behind {count} more" if (count := gateway.pools.position(row)) else ""
        return f"queued for the first free member{ahead}: {online} of {len(members)} online ({expiry})"
    if problem := gateway.links.link_for(row.to_host, row.kind).send_error():
        return f"queued on this host for {recipient}: {problem[1]}; it will be sent after reconnecting ({expiry})"
    return f"queued on this host for {recipient}; it will be sent until the broker accepts it ({expiry})"
