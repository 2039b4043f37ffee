"""Keep a task in its sender's project, or warn that it leaves. A project is a repository, known by its root commit.

Rules:
1. `same_project` limits each role and group to the sender's project.
2. Unless that option is false, a pool is limited too if a member works in that project, and each in some repository.
   Its tasks can wait for days, during which agents of another project may get the same group or names.
3. A task whose key was used before keeps its limit. So does a pool for as long as its sender has tasks queued for it.
"""

import contextlib
from collections.abc import Sequence

import msgspec

from fleettrio import schema
from fleettrio._util.phrases import name_list
from fleettrio.core.fleet.roster import Target
from fleettrio.core.gateway import Gateway
from fleettrio.core.model.drift import WorktreeSnapshot
from fleettrio.core.model.rows import SentRow
from fleettrio.daemon.git.command import GitError
from fleettrio.daemon.git.repository import inspect_worktree
from fleettrio.daemon.methods.messages.heads import Heads
from fleettrio.daemon.socket.auth.callers import Caller
from fleettrio.daemon.socket.jsonrpc import CallError
from fleettrio.errors import USAGE
from fleettrio.ids import Gid
from fleettrio.wire.gids import is_name
from fleettrio.wire.selectors import parse_selector, split_project, with_project

_INSPECT_S = 10.0
"""Longer than for a snapshot, since a missing answer here lets a command reach other projects."""


async def position_of(caller: Caller, directory: str, gateway: Gateway) -> tuple[str, str]:
    """Return the project and HEAD of the operator's `directory`, or of an agent's own. Both may be empty."""
    if not caller.is_operator:
        return gateway.roster.repo_and_head(Gid(caller.gid))
    with contextlib.suppress(GitError):
        if directory and (worktree := await inspect_worktree(directory, _INSPECT_S)):
            return worktree.repo, worktree.head
    return "", ""


class ProjectRules:
    """Applies the rules to the recipients of sends."""

    def __init__(self, gateway: Gateway, heads: Heads | None) -> None:
        self._gateway = gateway
        self._roster = gateway.roster
        self._heads = heads

    async def recipients(
        self,
        params: schema.Send,
        caller: Caller,
        snapshot: WorktreeSnapshot | None,
        known: Sequence[SentRow],
        warnings: list[str],
    ) -> Sequence[str]:
        """Return the addresses to send to, and add to `warnings`. `known` are the key's rows. Raises `CallError`."""
        is_default = params.same_project is msgspec.UNSET
        is_asked = self._gateway.settings.same_project if is_default else params.same_project
        repos = {repo for address in params.to for each, repo in self._repos(address).items() if each.gid != caller.gid}
        if not (is_asked or known or any(repos)):
            return params.to
        if snapshot:
            project, head = snapshot.repo, snapshot.head
        else:
            directory = params.directory or (params.cwd if params.any else "")
            project, head = await position_of(caller, directory, self._gateway)
        if params.same_project and not project:
            text = "cannot tell your project: you are not in a git repository with its whole history"
            raise CallError(USAGE, "no-work-tree", text, "omit --same-project", "omit same_project")

        to = params.to
        if project and is_asked:
            to = [str(found.within(project)) if (found := parse_selector(address)) else address for address in to]
        if project and params.any and params.same_project is not False:
            limited = [with_project(each, project) if self._follows(each, project, repos) else each for each in to]
            if (project in repos and "" not in repos) or (tuple(limited), caller.gid) in self._gateway.pools.queues:
                to = limited
        if known and params.any and is_default:
            to = _as_before(to, known[0].pool.split(","))
        if project and params.wants_reply is not False:
            warnings += filter(None, (self._warning(address, project) for address in to))
            if self._heads and not params.files and (params.rerun_failed or not known):
                warnings += await self._heads.warnings(to, project, head)
        return to

    def _repos(self, address: str) -> dict[Target, str]:
        return {target: self._roster.repo_and_head(target.gid)[0] for target in self._roster.matching(address)}

    def _follows(self, address: str, project: str, repos: set[str]) -> bool:
        """Return whether an address gets its pool's limit. Another project's agent can be named beside one's own."""
        if "#" in address or parse_selector(address):
            return "#" not in address
        return is_name(address.partition("@")[0]) and (project not in repos or project in self._repos(address).values())

    def _warning(self, address: str, project: str) -> str:
        if "@" in address or self._roster.knows(Gid(address)):
            return ""
        others = [
            f"{each.name}@{each.host}" for each, repo in self._repos(address).items() if repo not in ("", project)
        ]
        if not others:
            return ""
        names = name_list(others)
        remedy = (
            "--same-project keeps it in this one" if ":" in address else f"address it as {names} if that is intended"
        )
        verb = "works" if len(others) == 1 else "work"
        return f"this task may run in another repository, where {names} {verb}; {remedy}"


def _as_before(now: list[str], before: list[str]) -> list[str]:
    """Return the pool that a key was first used with, if at most the presence of a project differs."""
    plain = [split_project(address)[0] for address in now]
    if plain != [split_project(address)[0] for address in before]:
        return now
    if now != before and len({split_project(address)[1] for address in (*now, *before)} - {""}) > 1:
        text = "this key and text were already used in another project"
        raise CallError(USAGE, "key-conflict", text, "use another key, or collect the result in that project")
    return before
