"""Decide what the sender of a message waits for, and when that has changed.

Ordinary waiting has no reason: the message is on its way or queued behind others, or its recipient is working on it.
"""

from __future__ import annotations

from fleettrio.core.gateway import Gateway
from fleettrio.core.model.outcome import Outcome, may_get_reply, outcome_of
from fleettrio.core.model.rows import Key, SentRow, SentState
from fleettrio.daemon.api.views.holds import hold_of, with_hold
from fleettrio.daemon.api.views.status_text import NO_BROKER, why_unreachable
from fleettrio.ids import Now
from fleettrio.schema import MessageView
from fleettrio.wire.envelope import Kind

__all__ = ("ORDINARY", "Awaited", "Status")

Status = tuple[str, ...]
"""All that a waiter is told about a message. Compare two to find a change."""
ORDINARY: Status = ("", "", "", "")
_KINDS = (Kind.SEND, Kind.BROADCAST, Kind.REPLY)


class Awaited:
    """The sent messages as they stand at one moment. It reads only memory."""

    def __init__(self, gateway: Gateway, now: Now) -> None:
        self._gateway = gateway
        self._now = now
        self._is_online: dict[tuple[str, str], bool] = {}
        """Whether any member of a pool is online, by address and sender."""

    def status(self, row: SentRow) -> Status:
        if row.is_head or not may_get_reply(row):
            return ORDINARY
        held = hold_of(row, self._gateway, self._now)
        why = (held.reason, held.detail) if held else (self._reason(row), "")
        return *why, row.waits_for, row.progress

    def statuses(self, rows: list[SentRow]) -> dict[Key, Status]:
        """Return the statuses that are not ordinary."""
        return {row.key: status for row in rows if (status := self.status(row)) != ORDINARY}

    def view(self, view: MessageView, row: SentRow, *, tools: bool) -> MessageView:
        """Complete the view of an awaited message. It also shows a hold on the reply."""
        view.wait_reason = self.status(row)[0]
        return with_hold(view, row, self._gateway, self._now, tools=tools) if view.wait_reason else view

    def _reason(self, row: SentRow) -> str:
        roster, outcome = self._gateway.roster, outcome_of(row)
        if row.kind not in _KINDS or row.state in (SentState.SCHEDULED, SentState.DEFERRED):
            return ""
        if row.is_queued:
            return self._why_not_sent(row)
        if reason := why_unreachable(row.to_host, self._gateway, self._now.wall):
            return reason
        agent = roster.find(row.gid)
        if outcome in (Outcome.UNKNOWN, Outcome.UNCONFIRMED):
            return str(outcome)
        if agent and agent.takes == "push" and agent.status == "blocked":
            return "blocked"
        if agent and agent.takes == "push" and agent.status == "away" and outcome is Outcome.PENDING:
            return "away"
        return "pending-work" if row.waits_for else ""

    def _why_not_sent(self, row: SentRow) -> str:
        gateway, pool = self._gateway, (row.pool, row.sender)
        if not row.pool:
            return NO_BROKER if gateway.links.link_for(row.to_host, row.kind).send_error() else ""
        if pool not in self._is_online:
            hosts = {member.host for member in gateway.pools.members.of(row.pool.split(","), row.sender)}
            self._is_online[pool] = not all(gateway.roster.is_offline(host, self._now.wall) for host in hosts)
        return "" if self._is_online[pool] else "no-member"
