"""Resolve an address to every agent that has or had it, and a removed agent to its last address."""

from collections.abc import Sequence

from fleettrio.core.fleet.roster import UnknownRecipient
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.socket.jsonrpc import CallError
from fleettrio.errors import FAILED
from fleettrio.ids import Gid
from fleettrio.schema import MessageView
from fleettrio.wire.gids import is_gid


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


async def restore_names(executor: Executor, views: Sequence[MessageView]) -> None:
    """Replace the short gid that stands for a removed sender or recipient with its last name."""
    parties = (party for view in views for party in ((view.sender_gid, view.sender), (view.gid, view.recipient)))
    unnamed = {Gid(gid): address for gid, address in parties if address.startswith(f"{gid[:8]}@")}
    names = await executor.store.history.former_names(unnamed)
    restored = {unnamed[gid]: name + unnamed[gid][8:] for gid, name in names.items()}
    for view in views:
        for old in restored.keys() & {view.sender, view.recipient}:
            view.sentence = view.sentence.replace(old, restored[old])
        view.sender = restored.get(view.sender, view.sender)
        view.recipient = restored.get(view.recipient, view.recipient)
