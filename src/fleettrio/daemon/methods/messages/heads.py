"""Warn a sender that a spawned agent's worktree lacks the sender's HEAD, so that a task would run on older code.

Only the agent's host has its history, so a host that this one manages is asked, once for each pair of commits.
"""

import contextlib
from collections import defaultdict
from collections.abc import Iterable
from typing import Annotated

import msgspec
import trio

from fleettrio._util.phrases import name_list
from fleettrio.daemon.git.command import GitError, run_git
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.socket.host_calls import HostCalls, Origin
from fleettrio.daemon.socket.jsonrpc import CallError
from fleettrio.ids import Gid, HostId
from fleettrio.schema.base import Commit

ASK_S = 3.0
_MAX_AGENTS = 256


class _Query(msgspec.Struct, forbid_unknown_fields=True):
    commit: Commit
    agents: Annotated[list[Gid], msgspec.Meta(max_length=_MAX_AGENTS)]


class _Lacking(msgspec.Struct):
    agents: list[Gid]


class Heads:
    """Both sides of the host call `lacking`."""

    def __init__(self, executor: Executor, calls: HostCalls) -> None:
        self._gateway = executor.gateway
        self._roster = executor.gateway.roster
        self._clock = executor.clock
        self._calls = calls
        self._lacks: dict[tuple[Gid, str, str], bool] = {}
        """The answer for an agent, its HEAD and the sender's."""
        calls.serve("lacking", _Query, self._lacking)

    async def warnings(self, addresses: Iterable[str], project: str, head: str) -> list[str]:
        """Name the agents in `project` that these addresses match, and that lack the commit `head`."""
        if len(self._lacks) > 16 * _MAX_AGENTS:
            self._lacks.clear()
        names = {}
        unknown = defaultdict(list)
        for target in (target for address in addresses for target in self._roster.matching(address)):
            repo, theirs = self._roster.repo_and_head(target.gid)
            if head and project and repo == project and theirs != head and self._can_ask(target.host, target.gid):
                key = target.gid, theirs, head
                names[key] = f"{target.name}@{target.host}"
                if key not in self._lacks:
                    unknown[target.host].append(key)
        for host, keys in unknown.items():
            lacking = []
            with contextlib.suppress(CallError):
                query = _Query(head, [key[0] for key in keys[:_MAX_AGENTS]])
                lacking = (await self._calls.call(host, "lacking", query, _Lacking, limit_s=ASK_S)).agents
            self._lacks |= {key: key[0] in lacking for key in keys}
        if behind := [name for key, name in names.items() if self._lacks.get(key)]:
            return [
                f"your HEAD ({head[:12]}) is missing in the worktree of {name_list(behind)}; a new agent would have it"
            ]
        return []

    def _can_ask(self, host: HostId, gid: Gid) -> bool:
        me = self._gateway.settings.me.host
        if host == me:
            return bool(self._worktree_of(gid))
        return self._gateway.fleet.manages(me, host) and not self._roster.is_offline(host, self._clock.now().wall)

    def _worktree_of(self, gid: Gid) -> str:
        return row.tree if (row := self._gateway.spawns.active_row(gid)) else ""

    async def _lacking(self, params: _Query, _origin: Origin) -> _Lacking:
        result = _Lacking([])
        command = ("merge-base", "--is-ancestor", params.commit, "HEAD")
        with trio.move_on_after(ASK_S):
            for gid in filter(self._worktree_of, params.agents):
                with contextlib.suppress(GitError):
                    if (await run_git(self._worktree_of(gid), *command, codes=(0, 1, 128))).returncode:
                        result.agents.append(gid)
        return result
