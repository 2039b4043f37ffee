"""Status text for a message that has not left its sender's machine."""

from collections.abc import Iterable

from fleettrio.core.gateway import Gateway
from fleettrio.core.model.rows import SentRow, SentState
from fleettrio.core.outbound.handoffs import attempts_of
from fleettrio.daemon.views.members import pool_state
from fleettrio.daemon.views.reasons import HELD, reason_text
from fleettrio.daemon.views.times import dated
from fleettrio.ids import WallMs, short_id


def link_warnings(rows: Iterable[SentRow], gateway: Gateway, now: WallMs) -> list[str]:
    """Warn of new messages that the broker has taken, but that wait for an ssh link which this host opens."""
    hosts = {row.to_host for row in rows if row.state is SentState.CONFIRMED} & gateway.ssh.links.keys()
    outages = ((host, gateway.ssh.outage(host, now)) for host in sorted(hosts))
    return [f"{down.text}, so nothing reaches {host} yet; {down.advice}" for host, down in outages if down]


def queued_text(row: SentRow, recipient: str, gateway: Gateway, now: WallMs) -> str:
    """Say what the message waits for, and until when. Return an empty string if it has left this host."""
    if row.state is SentState.SCHEDULED:
        due = dated(gateway.scheduler.due_at(row), now)
        text = f"scheduled for {recipient} at {due}"
        if row.reason:
            text += f", but held: {reason_text(HELD, row.reason, '', host=gateway.settings.me.host)}"
        return f"{text}; cancel with `fleettrio cancel {short_id(row.msg_id)}`"
    if row.state is SentState.DEFERRED:
        return f"will be sent when {recipient} is ready"
    if row.is_unassigned and not row.pool and row.state is SentState.RECALLED:
        return f"cancelled before it was sent to {recipient}"
    if row.pool and row.state is SentState.RECALLED and attempts_of(row):
        return "cancelled before its next attempt"
    if row.is_unassigned and not row.pool and row.state is SentState.FAILED:
        return f"failed: it could not be sent when it was due: {row.detail or row.reason}"
    if not row.is_queued:
        return ""
    expiry = f"expires {dated(row.expires_at, now)}"
    if row.pool:
        ahead = f", behind {count} more" if (count := gateway.pools.position(row)) else ""
        return f"queued for the first free member{ahead}: {pool_state(row, gateway, now).summary} ({expiry})"
    if problem := gateway.links.link_for(row.to_host, row.kind).send_error():
        return f"queued on this host for {recipient}: {problem[1]}; it will be sent after reconnecting ({expiry})"
    return f"queued on this host for {recipient}; it will be sent until the broker accepts it ({expiry})"
