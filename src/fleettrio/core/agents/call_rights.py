"""Decide who may make a *host call*: a STEER request that runs one of a daemon's methods for another host.

Rules:
1. A method needs an operator whose host manages this one, unless it is listed here.
2. `places` shows no more than `peek` does, and needs the same grant.
3. A project may come from any entity of a managing host. Its SPAWN is authorised separately.
4. An agent's work is also open to the entity that spawned it, and to that entity's operator, while their host has the
   grant for its profile.
"""

from __future__ import annotations

from fleettrio.core.agents.spawn import Spawns
from fleettrio.core.inbound.trust import Trust
from fleettrio.core.model.envelopes import GatewayIdentity, human_of
from fleettrio.core.model.handlers import Refused
from fleettrio.ids import HostId
from fleettrio.wire.bodies import SteerBody

__all__ = ("CallRights",)

_PROJECT_METHODS = ("project", "project_upload")
_WORK_METHODS = ("work", "work_download", "work_fetched")


class CallRights:
    """Authorises the host calls that this host serves, including its own."""

    def __init__(self, me: GatewayIdentity, trust: Trust, spawns: Spawns) -> None:
        self._me = me
        self._trust = trust
        self._spawns = spawns

    def check(self, host: HostId, body: SteerBody) -> None:
        """Raise `Refused` unless the entity `body.by` of `host` may call `body.method`."""
        is_operator = body.by == human_of(self._me.fleet_id, host)
        if body.method in _WORK_METHODS and self._is_spawner(host, body, is_operator=is_operator):
            return
        if not is_operator and body.method not in _PROJECT_METHODS:
            others = " or the agent's spawner" if body.method in _WORK_METHODS else ""
            raise Refused("not-a-person", f"only an operator{others} can do that")
        if body.method == "places":
            if not self._trust.may_steer(host, "peek"):
                raise Refused(*self._trust.lack_of("peek", host))
        elif not self._trust.is_managed_by(host):
            raise Refused(*self._trust.lack_of(f"manage:{self._me.host}", host))

    def _is_spawner(self, host: HostId, body: SteerBody, *, is_operator: bool) -> bool:
        spawn = self._spawns.rows.get(body.agent)
        if spawn is None or spawn.host != host or not (is_operator or spawn.spawner == body.by):
            return False
        return host == self._me.host or f"spawn:{spawn.profile}" in self._trust.grants(host)
