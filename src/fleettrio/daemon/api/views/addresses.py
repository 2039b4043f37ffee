"""Resolve an address to every agent that has or had it, to filter stored messages."""

from __future__ import annotations

from fleettrio.core.fleet.roster import UnknownRecipient
from fleettrio.daemon.api.server.listener import CallError
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.errors import FAILED
from fleettrio.ids import Gid
from fleettrio.wire.gids import is_gid

__all__ = ("agents_named",)


async def agents_named(executor: Executor, address: str) -> frozenset[Gid]:
    """Return the agents that have or had this address, or none if it is empty. Raise `CallError` if it is unknown."""
    if not address:
        return frozenset()
    if is_gid(address):
        return frozenset({Gid(address)})
    roster, (name, _, host) = executor.gateway.roster, address.partition("@")
    gids = await executor.store.history.former_agents(name, host, is_local=host == executor.gateway.settings.me.host)
    gids += [target.gid for target in roster.matching(address)]
    gids += [entity.gid for entity in roster.remote_entities.named(name) if host in ("", entity.host)]
    if not gids and isinstance(unknown := roster.resolve(address), UnknownRecipient):
        raise CallError(FAILED, "no-such-recipient", unknown.message, unknown.hint, unknown.tool_hint)
    return frozenset(gids)
