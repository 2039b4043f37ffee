"""Decide what the sender of a message waits for, and when that has changed.

Ordinary waiting has no reason: the message is on its way or queued behind others, or its recipient is working on it.
"""

from fleettrio.core.control.pause import PAUSED
from fleettrio.core.fleet.inactive import INACTIVE
from fleettrio.core.gateway import Gateway
from fleettrio.core.model.obstacle import DISCONNECTED, UNAVAILABLE, obstacle_of
from fleettrio.core.model.outcome import Outcome, may_get_reply, outcome_of
from fleettrio.core.model.rows import AgentStatus, Key, SentRow, SentState
from fleettrio.core.outbound.pool import NO_MEMBER
from fleettrio.daemon.views.holds import NEEDS_OPERATOR, hold_of, with_hold
from fleettrio.daemon.views.members import PoolState, pool_state
from fleettrio.daemon.views.outages import is_paused_in_task, outage_cause, unavailable_view
from fleettrio.daemon.views.status_text import NO_BROKER, why_unreachable
from fleettrio.ids import Now
from fleettrio.schema import MessageView
from fleettrio.wire.envelope import Kind

Status = tuple[str, ...]
"""All that a waiter is told about a message. Compare two to find a change."""
ORDINARY: Status = ("", "", "", "")
_KINDS = (Kind.SEND, Kind.BROADCAST, Kind.REPLY)


class Awaited:
    """The sent messages as they stand at one moment. It reads only memory."""

    def __init__(self, gateway: Gateway, now: Now) -> None:
        self._gateway = gateway
        self._now = now
        self._pools: dict[tuple[object, ...], PoolState] = {}
        """By all that decides which members a task may go to."""

    def status(self, row: SentRow) -> Status:
        if row.is_head or not may_get_reply(row):
            return ORDINARY
        held = hold_of(row, self._gateway, self._now)
        why = self._reason(row)
        agent = self._gateway.roster.find(row.gid)
        is_outage_hold = agent and agent.unavailable and why[0] in (UNAVAILABLE, AgentStatus.AWAY)
        if held and (not is_outage_hold or held.reason in NEEDS_OPERATOR or held.is_on_reply(row)):
            why = held.reason, held.detail
        return *why, row.waits_for, row.progress

    def statuses(self, rows: list[SentRow]) -> dict[Key, Status]:
        """Return the statuses that are not ordinary."""
        return {row.key: status for row in rows if (status := self.status(row)) != ORDINARY}

    def view(self, view: MessageView, row: SentRow, *, tools: bool) -> MessageView:
        """Complete the view of an awaited message. It also shows a hold on the reply."""
        status = self.status(row)
        view.wait_reason = status[0]
        if not view.wait_reason:
            return view
        if view.wait_reason in (UNAVAILABLE, NO_MEMBER):
            view.detail = status[1]
            return view
        return with_hold(view, row, self._gateway, self._now, tools=tools)

    def _reason(self, row: SentRow) -> tuple[str, str]:
        """Return the reason code and its detail."""
        roster, outcome, now = self._gateway.roster, outcome_of(row), self._now.wall
        if row.kind not in _KINDS or row.state in (SentState.SCHEDULED, SentState.DEFERRED):
            return "", ""
        if row.is_queued:
            return self._why_not_sent(row)
        if reason := why_unreachable(row.to_host, self._gateway, now):
            return reason, ""
        agent = roster.find(row.gid)
        if outcome in (Outcome.UNKNOWN, Outcome.UNCONFIRMED):
            return str(outcome), ""
        if agent and (obstacle := obstacle_of(agent)):
            if outage := unavailable_view(agent, self._gateway, now):
                return UNAVAILABLE, outage_cause(outage, now)
            awaits_return = obstacle.reason == AgentStatus.AWAY and outcome is Outcome.PENDING
            if agent.takes == "push" and (awaits_return or obstacle.reason == AgentStatus.BLOCKED):
                return obstacle.reason, ""
        if row.gid in roster.inactive.since:
            return INACTIVE, ""
        if row.waits_for:
            return PAUSED if is_paused_in_task(row, self._gateway) else "pending-work", ""
        return DISCONNECTED if agent and agent.disconnected else "", ""

    def _why_not_sent(self, row: SentRow) -> tuple[str, str]:
        gateway = self._gateway
        pool = (row.pool, row.sender, row.handoffs, gateway.pools.needs(row))
        if not row.pool:
            return NO_BROKER if gateway.links.link_for(row.to_host, row.kind).send_error() else "", ""
        if pool not in self._pools:
            self._pools[pool] = pool_state(row, gateway, self._now.wall)
        return ("", "") if self._pools[pool].able else (NO_MEMBER, self._pools[pool].summary)
