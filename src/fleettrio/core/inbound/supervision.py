"""Keep others away from a delegate's agents, whose every turn becomes part of a result that somebody relies on.

Rules:
1. Such an agent takes messages only from its delegate, from this gateway, and from the operators of this host and of
   those that manage it. Only they may interrupt, decide for, pause or stop it, whatever other grants allow.
2. It takes no broadcast, since none is aimed at it. Senders leave it out of broadcasts and pools by its role.
3. The recipient's host decides, so the rules hold for every route and for senders of any release.
"""

from fleettrio.core.inbound.gate import End
from fleettrio.core.inbound.trust import Trust
from fleettrio.core.model.delegates import NOT_AUTHORISED, Delegations
from fleettrio.core.model.envelopes import GatewayIdentity, human_of
from fleettrio.core.model.rows import InboxRow, InboxState
from fleettrio.ids import Gid, HostId, Now
from fleettrio.wire.envelope import Kind

SUPERVISED = "it works for a run, which only its runner and the operators who manage its host may steer"
_REFUSED = End(InboxState.FAILED, NOT_AUTHORISED, SUPERVISED)
_NO_BROADCASTS = End(InboxState.FAILED, NOT_AUTHORISED, "it works for a run, and takes no broadcasts")


class Supervision:
    """Decides who may reach the agents of this host's delegates."""

    def __init__(self, me: GatewayIdentity, delegations: Delegations, trust: Trust) -> None:
        self._me = me
        self._delegations = delegations
        self._trust = trust

    def bars(self, agent: Gid, host: HostId, by: Gid) -> bool:
        """Return whether `agent` is a delegate or one of its agents, and the entity `by` of `host` may not steer it."""
        delegations = self._delegations
        if agent not in delegations.by_gid and not delegations.over(agent):
            return False
        if host == self._me.host and (by == self._me.gid or delegations.over(agent, by)):
            return False
        return by != human_of(self._me.fleet_id, host) or not self._trust.is_managed_by(host)

    def check(self, row: InboxRow, now: Now) -> End | None:
        """Fail a message that a delegate's agent does not take. This is a delivery policy for `core.inbound.gate`."""
        if not self._delegations.over(row.gid):
            return None
        if row.kind == Kind.BROADCAST:
            return _NO_BROADCASTS
        return _REFUSED if self.bars(row.gid, row.from_host, row.sender) else None
