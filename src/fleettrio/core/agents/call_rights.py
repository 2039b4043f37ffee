"""Decide who may make a *host call*: a STEER request that runs one of a daemon's methods for another host.

Rules:
1. A method needs an operator whose host manages this one, unless it is listed here.
2. `places` shows no more than `peek` does, and needs the same grant.
3. A project may come from any entity of a managing host. Its SPAWN is authorised separately.
4. An agent's work is also open to the entity that spawned it, and to that entity's operator, while their host has the
   grant for its profile. `stopped` is open to all, and lists only such agents.
"""

from fleettrio.core.agents.spawn import Spawns
from fleettrio.core.inbound.trust import Trust
from fleettrio.core.model.envelopes import GatewayIdentity, human_of
from fleettrio.core.model.handlers import Refused
from fleettrio.ids import Gid, HostId
from fleettrio.wire.bodies import SteerBody

_PROJECT_METHODS = ("project.offer", "project.upload", "project.import", "project.name")
_WORK_METHODS = ("work.pack", "work.download", "work.fetched")


class CallRights:
    """Authorises the host calls that this host serves, including its own."""

    def __init__(self, me: GatewayIdentity, trust: Trust, spawns: Spawns) -> None:
        self._me = me
        self._trust = trust
        self._spawns = spawns

    def check(self, host: HostId, body: SteerBody) -> None:
        """Raise `Refused` unless the entity `body.by` of `host` may call `body.method`."""
        is_operator = body.by == human_of(self._me.fleet_id, host)
        if body.method == "stopped" or (body.method in _WORK_METHODS and self.may_fetch(body.agent, host, body.by)):
            return
        if not is_operator and body.method not in _PROJECT_METHODS:
            others = " or the agent's spawner" if body.method in _WORK_METHODS else ""
            raise Refused("not-a-person", f"only an operator{others} can do that")
        if body.method == "places":
            if not self._trust.may_steer(host, "peek"):
                raise Refused(*self._trust.lack_of("peek", host))
        elif not self._trust.is_managed_by(host):
            raise Refused(*self._trust.lack_of(f"manage:{self._me.host}", host))

    def may_fetch(self, gid: Gid, host: HostId, by: Gid) -> bool:
        """Return whether the entity `by` of `host` may read an agent's work."""
        is_manager = self._trust.is_managed_by(host)
        if not self._spawns.is_spawner(gid, host, by):
            return is_manager and by == human_of(self._me.fleet_id, host)
        return is_manager or f"spawn:{self._spawns.rows[gid].profile}" in self._trust.grants(host)
