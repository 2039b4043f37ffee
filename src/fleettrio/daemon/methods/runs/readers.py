"""Decide which project's runs a caller other than the operator may read.

An agent may read the runs of the project in which it makes the call, even if it is not attached. That excludes a run's
own agents, its set-up and checks, and callers on the token socket.
"""

import contextlib

import trio

from fleettrio._util.processes import directory_of
from fleettrio.core.fleet.roster import Roster
from fleettrio.core.model.delegates import ROLE
from fleettrio.daemon.git.command import GitError
from fleettrio.daemon.git.repository import inspect_worktree
from fleettrio.daemon.socket.auth.callers import Caller
from fleettrio.daemon.socket.jsonrpc import CallError
from fleettrio.daemon.socket.permissions import ASK_OPERATOR
from fleettrio.daemon.socket.service import Connection
from fleettrio.errors import FAILED
from fleettrio.ids import Gid

READING = ("run.list", "run.show", "run.task", "run.diff")
"""The methods that are open to such an agent."""
_INSPECT_S = 10.0


def refusal() -> CallError:
    return CallError(FAILED, "not-a-person", "only the operator and its project's agents can read a run", ASK_OPERATOR)


async def readable_project(caller: Caller, connection: Connection, roster: Roster) -> str:
    """Return the project's root commit. Raises `CallError`."""
    entity = roster.entities.get(Gid(caller.gid))
    is_agent = entity.role != ROLE if entity else caller.rule == "mark"
    if is_agent and connection.ancestors and not caller.is_token_only:
        if connection.ancestors[0].is_sandboxed:  # a sandbox can put any folder at a path
            directory = entity.cwd if entity else ""
        else:
            directory = await trio.to_thread.run_sync(directory_of, connection.pid)
        with contextlib.suppress(GitError):
            if directory and (worktree := await inspect_worktree(directory, _INSPECT_S)) and worktree.repo:
                return worktree.repo
    raise refusal()
