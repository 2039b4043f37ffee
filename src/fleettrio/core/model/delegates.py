"""Delegates: local programs that start and supervise agents for an operator who is away.

Rules:
1. Only the daemon enrols, changes or removes one. It is a pull client.
2. It may spawn its profiles on this host, under its root. It may peek at, interrupt, deny and stop those agents and no
   others, and may approve nothing.
3. Its messages have depth 0 and are no loop. To its own agents, they have the authority of its operator.
4. It deals with their dialogs, outages and failures, so the operator is not told of them.
5. Its agents join no group, always reply automatically and keep their conversation. They are never relaunched, and a
   stop also ends all that they have started. `core.inbound.supervision` says who may reach them.
"""

import contextlib
from collections.abc import Callable, Mapping

import msgspec

from fleettrio.core.model.actions import Action, RecordSetting
from fleettrio.core.model.envelopes import GatewayIdentity
from fleettrio.core.model.events import Event
from fleettrio.core.model.handlers import Handlers
from fleettrio.core.model.permit import Permit
from fleettrio.core.model.rows import SpawnRow
from fleettrio.ids import Gid, HostId, Now
from fleettrio.wire.gids import derive_gid

SETTING = "delegates"
PROTECTED = "it supervises other agents, and ends with their work"
NOT_AUTHORISED = "not-authorised"
"""The reason on a message that a delegate's agent does not take."""
ROLE = "(supervised)"
"""The role of a delegate's agents, which keeps them out of broadcasts and pools."""
WORKER_ROLES = ("worker", ROLE)
"""The roles that cannot broadcast, or start or stop agents."""


class Delegation(msgspec.Struct, frozen=True, kw_only=True):
    """The rights of one delegate."""

    salt: bytes
    """Identifies it, because its gid changes when this host joins a fleet."""
    profiles: tuple[str, ...]
    root: bytes
    operator_host: HostId
    permits: dict[str, Permit] = {}
    """By the name of the agent."""


class DelegationChanged(Event, frozen=True):
    """A local entity gets these rights or, with None, loses them."""

    gid: Gid
    delegation: Delegation | None


class Delegations:
    """This host's delegates. `spawns` is a live view of its spawn rows. `on_change` follows each change."""

    def __init__(
        self, me: GatewayIdentity, stored: str, spawns: Mapping[Gid, SpawnRow], on_change: Callable[[], None]
    ) -> None:
        self._on_change = on_change
        self._spawns = spawns
        self.by_gid: dict[Gid, Delegation] = {}
        with contextlib.suppress(msgspec.DecodeError):
            for delegation in msgspec.json.decode(stored or "[]", type=list[Delegation]):
                self.by_gid[derive_gid(me.fleet_id, me.host, delegation.salt)] = delegation
        self.handlers: Handlers = {DelegationChanged: self._on_changed}

    def over(self, agent: Gid, by: Gid | None = None) -> Delegation | None:
        """Return the rights of the delegate that spawned an agent, if one did and, where given, if it is `by`."""
        row = self._spawns.get(agent)
        return self.by_gid.get(row.spawner) if row and by in (None, row.spawner) else None

    def permit_of(self, agent: Gid) -> Permit | None:
        delegation = self.over(agent)
        return delegation.permits.get(self._spawns[agent].name) if delegation else None

    def _on_changed(self, event: DelegationChanged, now: Now) -> list[Action]:
        self.by_gid.pop(event.gid, None)
        if event.delegation:
            self.by_gid[event.gid] = event.delegation
        self._on_change()
        return [self._record()]

    def recovered(self, _: Now) -> list[Action]:
        """Store the rights again, because a change may have been lost while the store was failing."""
        return [self._record()] if self.by_gid else []

    def _record(self) -> RecordSetting:
        return RecordSetting(SETTING, msgspec.json.encode([*self.by_gid.values()]).decode())
