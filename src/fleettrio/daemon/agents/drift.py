"""Inspect agents' git worktrees, to detect changes since a message was written and to announce each HEAD.

Every check has a time limit (`git.repository`). If a check fails for any reason, the message is still delivered, with
a note that says so. The sender sees that note in the receipt.
"""

import contextlib
import functools
import math

import trio

from fleettrio._util.observe import get_logger
from fleettrio.core.model.actions import CheckDrift
from fleettrio.core.model.drift import Drift, drift
from fleettrio.core.model.events import DriftChecked, TreeMoved
from fleettrio.core.model.rows import InboxRow
from fleettrio.core.model.unchecked import unchecked
from fleettrio.daemon.git.command import GitError
from fleettrio.daemon.git.repository import (
    LIMIT_S,
    TOO_SLOW,
    IncompleteComparison,
    compare_worktree,
    inspect_worktree,
    worktree_roots,
)
from fleettrio.daemon.git.roots import ROOT_COMMITS
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.runtime.isolation import isolated
from fleettrio.errors import StoreError
from fleettrio.ids import Gid, WallMs
from fleettrio.wire.causal import Causal, read_causal
from fleettrio.wire.envelope import decode_envelope

DRIFT_CAPACITY = 256
"""The maximum number of queued drift checks. Beyond it, messages are delivered unchecked."""

log = get_logger("look")


async def run_drift_checks(
    requests: trio.MemoryReceiveChannel[CheckDrift],
    executor: Executor,
    *,
    task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Run the drift checks for messages about to be offered to pull clients, one recipient at a time."""
    task_status.started()
    async for request in requests:
        await executor.handle(await _check(request, executor))


async def run_root_walks(executor: Executor) -> None:
    """Find the root commits of long histories, and announce the worktrees that had to wait for one."""

    async def announce(tree: str) -> None:
        entities = list(executor.gateway.roster.entities.values())
        with contextlib.suppress(GitError):
            trees = await worktree_roots(entity.cwd for entity in entities)
            for entity in entities:
                if trees.get(entity.cwd) == tree:
                    await announce_worktree(entity.gid, executor)

    await ROOT_COMMITS.serve(announce)


async def _check(request: CheckDrift, executor: Executor) -> DriftChecked:
    """Check all messages of a request under one time limit."""
    found = {row.key: unchecked(TOO_SLOW) if row.has_causal else None for row in request.rows}
    deadline = trio.current_time() + LIMIT_S
    with trio.move_on_at(deadline + LIMIT_S / 2):  # later than git's deadline, to keep a partial result
        for row in request.rows:
            with isolated("drift check", row.gid) as outcome:
                found[row.key] = await drift_of(row, executor, deadline)
            if outcome.error:
                found[row.key] = unchecked(outcome.error)
    return DriftChecked(request.gid, tuple(found.items()))


async def drift_of(row: InboxRow, executor: Executor, deadline: float = math.inf) -> Drift | None:
    """Return how the worktree changed since the message was written, or why that is unknown. Safe to cancel."""
    entity = executor.gateway.roster.entities.get(row.gid)
    if entity is None or not entity.cwd or not row.has_causal:
        return None
    try:
        causal = await _causal_of(row, executor)
    except StoreError as error:
        log.error("drift check skipped", msg_id=row.msg_id, reason=str(error))
        return unchecked("the message's snapshot could not be read")
    if causal is None:
        return None
    try:
        seen = await compare_worktree(entity.cwd, causal, deadline)
    except GitError as error:
        log.warning("drift check failed", msg_id=row.msg_id, agent=entity.name, problem=str(error))
        known = (
            drift(causal, error.seen, _written_at(row, executor)) if isinstance(error, IncompleteComparison) else None
        )
        return unchecked(str(error), known)
    if seen is None:
        return None
    await executor.handle(TreeMoved(row.gid, seen.repo, seen.head))
    found = drift(causal, seen, _written_at(row, executor))
    if found:
        log.info("drift", msg_id=row.msg_id, agent=entity.name, note=found.note, stale=found.is_stale)
    return found


async def announce_worktree(gid: Gid, executor: Executor) -> None:
    """Report the current repository and HEAD of an entity's worktree to the core. Safe to cancel."""
    entity = executor.gateway.roster.entities.get(gid)
    if entity is None or not entity.cwd:
        return
    try:
        place = await inspect_worktree(entity.cwd)
    except GitError as error:
        _warn_once(entity.name, entity.head, str(error))
        return
    if place:
        await executor.handle(TreeMoved(gid, place.repo, place.head))


@functools.lru_cache(maxsize=256)
def _warn_once(agent: str, head: str, problem: str) -> None:
    """Log a failed announcement, which a pull client would otherwise repeat with every call."""
    log.warning("cannot announce the worktree's commit", agent=agent, announced=head, problem=problem)


async def _causal_of(row: InboxRow, executor: Executor) -> Causal | None:
    stored = await executor.store.message(row.msg_id, row.gid)
    return read_causal(decode_envelope(stored.header).causal) if stored else None


def _written_at(row: InboxRow, executor: Executor) -> WallMs:
    """Return when the message was written, converted to this host's clock."""
    peer = executor.gateway.roster.peers.get(row.from_host)
    return WallMs(row.ts - (peer.offset_ms if peer else 0))
