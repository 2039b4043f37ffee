"""The `team` method, which resolves the addresses given to `fetch`, `stop` and `relaunch`."""

import contextlib
from pathlib import Path

import msgspec
import trio

from fleettrio.core.fleet.roster import Target, UnknownRecipient
from fleettrio.daemon.agents.launch.launcher import Launcher
from fleettrio.daemon.agents.launch.worktree_records import recorded_git_dir
from fleettrio.daemon.git.command import GitError
from fleettrio.daemon.git.repository import inspect_worktree
from fleettrio.daemon.methods.messages.heads import Heads
from fleettrio.daemon.methods.messages.projects import position_of
from fleettrio.daemon.methods.teams.worktrees import agent_worktrees
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.socket.auth.callers import Caller
from fleettrio.daemon.socket.host_calls import HostCalls, Origin
from fleettrio.daemon.socket.jsonrpc import CallError
from fleettrio.daemon.socket.permissions import identity_of
from fleettrio.daemon.socket.service import Connection, Handler
from fleettrio.errors import FAILED
from fleettrio.ids import Gid, HostId
from fleettrio.schema import Empty
from fleettrio.schema.teams import Member, Members, Team
from fleettrio.wire.gids import is_gid, is_name
from fleettrio.wire.selectors import PROJECT_CHARS, parse_selector

ASK_S = 5.0
_OFFLINE = "{} is not responding, and may have the work of stopped agents; try again when it is online"


class _Stopped(msgspec.Struct):
    gid: str
    name: str
    groups: tuple[str, ...]
    project: str = ""
    """The start of its root commit."""

    def is_named(self, address: str, host: str) -> bool:
        wanted, _, where = address.partition("@")
        return where in ("", host) and wanted in (self.name, *(f"group:{group}" for group in self.groups))


class _StoppedAgents(msgspec.Struct):
    agents: list[_Stopped]


class MemberMethods:
    """Resolves addresses from the roster, and asks hosts for the stopped agents that left a worktree."""

    def __init__(self, executor: Executor, calls: HostCalls, launcher: Launcher, heads: Heads) -> None:
        self._launcher = launcher
        self._heads = heads
        self._clock = executor.clock
        self._gateway = executor.gateway
        self._roster = executor.gateway.roster
        self._me = executor.gateway.settings.me.host
        self._calls = calls
        calls.serve("stopped", Empty, self._stopped)

    def methods(self) -> dict[str, Handler]:
        return {"team": self.team}

    async def team(self, params: Team, caller: Caller, _: Connection) -> Members:
        project, head = await position_of(caller, params.cwd, self._gateway)
        result = Members([], project=project)
        found: dict[str, Member] = {}
        stopped = await self._ask_hosts(params, identity_of(caller), result.unanswered) if params.stopped else []
        for address in params.addresses:
            selector = parse_selector(address)
            single = (self._roster.resolve_local if params.local else self._roster.resolve)(address)
            targets = self._roster.matching(address) if selector else [single] if isinstance(single, Target) else []
            members = [(self._member(each), self._roster.repo_and_head(each.gid)[0]) for each in targets]
            members += [
                (self._member(Target(Gid(each.gid), host, each.name, ""), is_stopped=True), each.project)
                for host, each in stopped
                if each.is_named(address, host)
            ]
            is_ambiguous = not (selector or targets) and self._roster.matching(address)
            may_exist = any(address.partition("@")[2] in ("", host) for host in result.unanswered)
            if is_ambiguous or not (members or may_exist):
                assert isinstance(single, UnknownRecipient)
                raise CallError(FAILED, "no-such-recipient", single.message, single.hint, single.tool_hint)
            _mark_foreign(members, project)
            for member, _project in members:
                member.in_group = selector is not None and (member.gid not in found or found[member.gid].in_group)
                found[member.gid] = member
        result.members = sorted(
            found.values(), key=lambda each: (each.is_stopped, each.host, len(each.name), each.name)
        )
        if params.cwd and not params.local:
            result.warnings = await self._heads.warnings(found, project, head)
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
        found: list[_Found] = []
        named = {self._me, *(address.partition("@")[2] for address in params.addresses)}
        anywhere = [each for each in params.addresses if "@" not in each and (parse_selector(each) or not params.local)]
        is_open_ended = any(parse_selector(each) or not self._roster.matching(each) for each in anywhere)

        async def ask(host: HostId) -> None:
            try:
                listed = await self._calls.call(host, "stopped", Empty(), _StoppedAgents, by=by, limit_s=ASK_S)
            except CallError as error:
                unanswered[host] = _OFFLINE.format(host) if error.reason == "host-silent" else str(error)
                return
            valid = (each for each in listed.agents if is_gid(each.gid) and is_name(each.name))
            found.extend((host, each) for each in valid)

        async with trio.open_nursery() as nursery:
            for host in {self._me, *self._roster.peers}:
                if not (host in named or (anywhere and self._spawns_on(host))):
                    continue
                if host in named or not self._is_offline(host):
                    nursery.start_soon(ask, host)
                elif is_open_ended:
                    unanswered[host] = _OFFLINE.format(host)
        return found

    def _spawns_on(self, host: HostId) -> bool:
        """Return whether this host may have started agents on another."""
        fleet = self._gateway.fleet
        profiles = {grant[6:] for grant in fleet.grants_on(self._me, host) if grant.startswith("spawn:")}
        if self._is_offline(host):
            profiles &= set(self._roster.peers[host].profiles)
        return (
            fleet.trusts(host) and host not in self._roster.bridged and bool(profiles or fleet.manages(self._me, host))
        )

    async def _stopped(self, _params: Empty, origin: Origin) -> _StoppedAgents:
        trees = agent_worktrees(self._gateway, self._launcher)
        return _StoppedAgents(
            [
                _Stopped(gid, tree.name, tree.groups, await self._project_of(tree.path))
                for gid, tree in trees.items()
                if tree.is_stopped and self._gateway.may_fetch(gid, origin.host, origin.by)
            ]
        )

    async def _project_of(self, path: Path) -> str:
        if (git_dir := recorded_git_dir(path)) and (project := self._launcher.projects.id_of(git_dir)):
            return project
        with contextlib.suppress(GitError):
            if (worktree := await inspect_worktree(str(path))) and worktree.tree == str(path):
                return worktree.repo
        return ""


_Found = tuple[HostId, _Stopped]


def _mark_foreign(members: list[tuple[Member, str]], own: str) -> None:
    """Mark the agents of one address, each given with its project, that may be outside the caller's project `own`."""
    projects = {project[:PROJECT_CHARS] or member.gid for member, project in members}
    for member, project in members:
        if own and project:
            member.is_foreign = not own.startswith(project)
        else:
            member.is_foreign = member.is_stopped and len(projects) > 1
