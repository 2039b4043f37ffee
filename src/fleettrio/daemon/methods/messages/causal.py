"""Snapshot the sender's git worktree, so that the recipient can detect a stale message.

The daemon takes the snapshot, so every client gets the feature and the CLI starts no slower. Because files are read
with the daemon's permissions, an agent may only snapshot its own worktree. The operator may snapshot any,
and a caller on the token socket none.
"""

from collections.abc import Iterable

import trio

from fleettrio import schema
from fleettrio.core.fleet.roster import Target
from fleettrio.core.model.drift import WorktreeSnapshot
from fleettrio.core.model.events import TreeMoved
from fleettrio.daemon.git.command import GitError
from fleettrio.daemon.git.files import FingerprintError
from fleettrio.daemon.git.repository import LIMIT_S, TOO_SLOW, mentioned_paths, take_snapshot, worktree_roots
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.socket.auth.callers import Caller
from fleettrio.daemon.socket.jsonrpc import CallError
from fleettrio.errors import USAGE
from fleettrio.ids import Gid


class WorktreeSnapshots:
    """Takes worktree snapshots for outgoing messages."""

    def __init__(self, executor: Executor) -> None:
        self._executor = executor
        self._roster = executor.gateway.roster

    async def for_send(
        self, params: schema.Send, caller: Caller, warnings: list[str]
    ) -> tuple[WorktreeSnapshot | None, frozenset[Gid]]:
        """Return the sender's snapshot, or None, and the local entities that share its worktree.

        Without `paths`, the snapshot covers the tracked files mentioned in the body. If an expected snapshot is
        missing, the reason is added to `warnings`. Raises `CallError` if a path is invalid, or if the request needs a
        snapshot and none can be taken.
        """
        if not params.cwd and not params.paths and params.on_stale != "drop":
            return None, frozenset()
        if caller.is_token_only:
            return self._without_snapshot(params, "the daemon reads no files for a caller on the token socket")
        problem = TOO_SLOW
        with trio.move_on_after(LIMIT_S):
            try:
                return await self._snapshot(params, caller)
            except GitError as error:
                problem = str(error)
        warnings.append(f"no snapshot of {params.cwd} is attached, so drift will not be detected: {problem}")
        return self._without_snapshot(params, problem)

    def unchecked(self, addresses: Iterable[str]) -> list[str]:
        """Return a warning for each recipient whose messages cannot be checked for drift."""
        roster = self._roster
        targets = [found for found in map(roster.resolve, addresses) if isinstance(found, Target)]
        return [
            f"{roster.address(each.gid, each.host)} is not known to be in a git worktree, so it may get a stale message"
            for each in targets
            if not roster.repo_and_head(each.gid)[0]
        ]

    async def _snapshot(self, params: schema.Send, caller: Caller) -> tuple[WorktreeSnapshot | None, frozenset[Gid]]:
        trees = await worktree_roots([params.cwd, *(e.cwd for e in self._roster.entities.values() if e.cwd)])
        own = self._roster.entities.get(Gid(caller.gid))
        is_own_tree = own is not None and params.cwd in trees and trees.get(own.cwd) == trees[params.cwd]
        snapshot = None
        is_allowed = caller.is_operator or is_own_tree
        if is_allowed:
            mentions = [] if params.paths else mentioned_paths(params.body.decode("utf-8", "ignore"))
            try:
                snapshot = await take_snapshot(params.cwd, params.paths, mentions)
            except FingerprintError as error:
                hint, tool_hint = "--path must name files in the worktree", "paths must name files in the worktree"
                raise CallError(USAGE, "bad-path", f"invalid path: {error}", hint, tool_hint) from None
        elif own is not None and own.cwd in trees and params.cwd in trees:
            raise GitError(_unavailable_reason(params, caller, trees, is_allowed=False))
        if snapshot is None:
            return self._without_snapshot(params, _unavailable_reason(params, caller, trees, is_allowed=is_allowed))
        if own is not None and is_own_tree:
            await self._executor.handle(TreeMoved(own.gid, snapshot.repo, snapshot.head))
        shared = (e.gid for e in self._roster.entities.values() if trees.get(e.cwd) == snapshot.tree)
        return snapshot, frozenset(shared)

    @staticmethod
    def _without_snapshot(params: schema.Send, why: str) -> tuple[None, frozenset[Gid]]:
        """Continue without a snapshot, or raise `CallError` if the request needs one."""
        if params.paths or params.on_stale == "drop":
            text = f"cannot take a snapshot of your worktree: {why}"
            raise CallError(USAGE, "no-work-tree", text, "omit --path and --on-stale drop", tool_hint="omit paths")
        return None, frozenset()


def _unavailable_reason(params: schema.Send, caller: Caller, trees: dict[str, str], *, is_allowed: bool) -> str:
    if params.cwd not in trees:
        return f"{params.cwd or 'the current directory'} is not in a git worktree"
    if not is_allowed:
        return f"{trees[params.cwd]} is not the worktree that {caller.name} is attached in"
    return f"{trees[params.cwd]} has no commit"
