"""The `team` method, which resolves the addresses given to `fetch`, `stop` and `relaunch`."""

from __future__ import annotations

import os

import msgspec
import trio

from fleettrio.core.fleet.roster import Target, UnknownRecipient
from fleettrio.daemon.api.auth.callers import Caller
from fleettrio.daemon.api.messages.projects import project_of
from fleettrio.daemon.api.server.host_calls import HostCalls, Origin
from fleettrio.daemon.api.server.listener import CallError, Connection, Handler
from fleettrio.daemon.api.server.permissions import identity_of
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.errors import FAILED
from fleettrio.ids import Gid, HostId
from fleettrio.schema import Empty
from fleettrio.schema.teams import Member, Members, Team
from fleettrio.wire.bodies import TEAMS
from fleettrio.wire.gids import is_gid, is_name
from fleettrio.wire.selectors import parse_selector

__all__ = ("MemberMethods",)

ASK_S = 5.0


class _Stopped(msgspec.Struct):
    gid: str
    name: str
    groups: tuple[str, ...]


class _StoppedAgents(msgspec.Struct):
    agents: list[_Stopped]


class MemberMethods:
    """Resolves addresses from the roster, and asks hosts for the stopped agents that left a worktree."""

    def __init__(self, executor: Executor, calls: HostCalls) -> None:
        self._clock = executor.clock
        self._gateway = executor.gateway
        self._roster = executor.gateway.roster
        self._me = executor.gateway.settings.me.host
        self._calls = calls
        calls.serve("stopped", Empty, self._stopped)

    def methods(self) -> dict[str, Handler]:
        return {"team": self.team}

    async def team(self, params: Team, caller: Caller, _: Connection) -> Members:
        by, result, found = identity_of(caller), Members([]), dict[str, Member]()
        stopped = await self._ask_hosts(params, by, result.unanswered) if params.stopped else []
        for address in params.addresses:
            selector = parse_selector(address)
            single = (self._roster.resolve_local if params.local else self._roster.resolve)(address)
            targets = self._roster.matching(address) if selector else [single] if isinstance(single, Target) else []
            members = [
                self._member(Target(*each[:3], ""), is_stopped=True) for each in stopped if _names(address, each)
            ]
            is_ambiguous = not (selector or targets) and self._roster.matching(address)
            if is_ambiguous or not (targets or members):
                assert isinstance(single, UnknownRecipient)
                raise CallError(FAILED, "no-such-recipient", single.message, single.hint, single.tool_hint)
            for member in (*map(self._member, targets), *members):
                member.in_group = selector is not None and (member.gid not in found or found[member.gid].in_group)
                found[member.gid] = member
        result.members = sorted(
            found.values(), key=lambda each: (each.is_stopped, each.host, len(each.name), each.name)
        )
        result.project = await project_of(caller, params.cwd, self._gateway)
        return result

    def _member(self, target: Target, *, is_stopped: bool = False) -> Member:
        is_silent = self._roster.needs_broker(target.host) and self._is_offline(target.host)
        return Member(
            gid=target.gid,
            name=target.name,
            host=target.host,
            address=f"{target.name}@{target.host}",
            is_stopped=is_stopped,
            problem=f"{target.host} is not responding" if is_silent else "",
        )

    def _is_offline(self, host: HostId) -> bool:
        return self._roster.is_offline(host, self._clock.now().wall)

    async def _ask_hosts(self, params: Team, by: Gid, unanswered: dict[str, str]) -> list[_Found]:
        """Ask the hosts that the addresses name. One without a host stands for those on which this host may spawn."""
        fleet, found = self._gateway.fleet, list[_Found]()
        named = {address.partition("@")[2] for address in params.addresses}
        may_spawn = any(grant.startswith("spawn:") for grant in fleet.grants(self._me))
        is_anywhere = any("@" not in each and (parse_selector(each) or not params.local) for each in params.addresses)

        def is_wanted(host: HostId) -> bool:
            is_implied = is_anywhere and (may_spawn or fleet.manages(self._me, host)) and not self._is_offline(host)
            return host in named or host == self._me or is_implied

        async def ask(host: HostId) -> None:
            try:
                listed = await self._calls.call(host, "stopped", Empty(), _StoppedAgents, by=by, limit_s=ASK_S)
            except CallError as error:
                unanswered[host] = str(error)
                return
            valid = (each for each in listed.agents if is_gid(each.gid) and is_name(each.name))
            found.extend((Gid(each.gid), host, each.name, each.groups) for each in valid)

        async with trio.open_nursery() as nursery:
            for host in {self._me, *self._roster.peers}:
                if self._roster.announces(host, TEAMS) and is_wanted(host):
                    nursery.start_soon(ask, host)
        return found

    async def _stopped(self, _params: Empty, origin: Origin) -> _StoppedAgents:
        rows = [row for row in self._gateway.spawns.rows.values() if row.tree and not row.state.is_in_use]
        rows = [row for row in rows if self._gateway.may_fetch(row.spawn_id, origin.host, origin.by)]
        kept = await trio.to_thread.run_sync(lambda: [row for row in rows if os.path.isdir(row.tree)])
        return _StoppedAgents(
            [_Stopped(row.spawn_id, row.name or os.path.basename(row.tree)[:-9], row.groups) for row in reversed(kept)]
        )


_Found = tuple[Gid, HostId, str, tuple[str, ...]]
"""A stopped agent's gid, host, name and groups."""


def _names(address: str, agent: _Found) -> bool:
    (_, host, name, groups), (wanted, _, where) = agent, address.partition("@")
    return where in ("", host) and wanted in (name, *(f"group:{group}" for group in groups))
