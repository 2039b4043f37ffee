"""Keep a task in its sender's project, or warn that it leaves. A project is a repository, known by its root commit."""

from __future__ import annotations

import contextlib
from collections.abc import Sequence

import msgspec

from fleettrio import schema
from fleettrio.core.gateway import Gateway
from fleettrio.daemon.api.auth.callers import Caller
from fleettrio.daemon.api.server.listener import CallError
from fleettrio.daemon.git.command import GitError
from fleettrio.daemon.git.repository import inspect_worktree
from fleettrio.errors import USAGE
from fleettrio.ids import Gid
from fleettrio.wire.selectors import parse_selector

__all__ = ("project_of", "within_project")

_MAX_NAMES = 3


async def project_of(caller: Caller, directory: str, gateway: Gateway) -> str:
    """Return the project of the operator's `directory`, or that of an agent's own. Return "" if there is none."""
    if not caller.is_operator:
        return gateway.roster.repo_and_head(Gid(caller.gid))[0]
    with contextlib.suppress(GitError):
        if directory and (worktree := await inspect_worktree(directory)):
            return worktree.repo
    return ""


def within_project(params: schema.Send, project: str, gateway: Gateway, warnings: list[str]) -> Sequence[str]:
    """Return the recipients, with each role and group limited to `project` if that is wanted. Raises `CallError`."""
    if params.same_project and not project:
        text = "cannot tell your project: you are not in a git repository with its whole history"
        raise CallError(USAGE, "no-work-tree", text, "omit --same-project", "omit same_project")
    is_limited = gateway.settings.same_project if params.same_project is msgspec.UNSET else params.same_project
    roster, to = gateway.roster, list[str]()
    for address in params.to:
        selector = parse_selector(address)
        to.append(str(selector.within(project)) if selector and is_limited and project else address)
        is_task = params.wants_reply is not False and project and "@" not in address and not roster.knows(Gid(address))
        targets = roster.matching(to[-1]) if is_task else ()
        others = [each for each in targets if roster.repo_and_head(each.gid)[0] not in ("", project)]
        if others:
            names = ", ".join(f"{each.name}@{each.host}" for each in others[:_MAX_NAMES]) + ", …" * (
                len(others) > _MAX_NAMES
            )
            remedy = "--same-project keeps it in this one" if selector else f"address it as {names} if that is intended"
            warnings.append(
                f"this task may run in another repository, where {names} work{'s' * (len(others) == 1)}; {remedy}"
            )
    return to
