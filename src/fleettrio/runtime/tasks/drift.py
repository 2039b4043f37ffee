"""Inspect agents' git worktrees, to detect changes since a message was written and to announce each HEAD.

Every check has a time limit (`git.repository`). If a check fails for any reason, the message is still delivered,
without a drift note.
"""

from __future__ import annotations

import trio

from fleettrio.core.model.actions import CheckDrift
from fleettrio.core.model.drift import Drift, drift
from fleettrio.core.model.events import DriftChecked, TreeMoved
from fleettrio.core.model.rows import InboxRow
from fleettrio.errors import StoreError
from fleettrio.git.repository import LIMIT_S, compare_worktree, inspect_worktree
from fleettrio.ids import Gid, WallMs
from fleettrio.observe import get_logger
from fleettrio.runtime.executor import Executor
from fleettrio.runtime.tasks.isolation import isolated
from fleettrio.wire.causal import Causal, read_causal
from fleettrio.wire.envelope import decode_envelope

__all__ = ("DRIFT_CAPACITY", "announce_worktree", "drift_of", "run_drift_checks")

DRIFT_CAPACITY = 256
"""The maximum number of queued drift checks. Beyond it, messages are delivered without a drift note."""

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


async def _check(request: CheckDrift, executor: Executor) -> DriftChecked:
    """Check all messages of a request under one time limit. Those not reached in time get no drift note."""
    found: dict[tuple[str, str], Drift | None] = {}
    with trio.move_on_after(LIMIT_S):
        for row in request.rows:
            with isolated("drift check", row.gid):
                found[row.key] = await drift_of(row, executor)
    return DriftChecked(request.gid, tuple((row.key, found.get(row.key)) for row in request.rows))


async def drift_of(row: InboxRow, executor: Executor) -> Drift | None:
    """Return how the worktree changed since the message was written; None if unchanged or unknown. Safe to cancel."""
    entity = executor.gateway.roster.entities.get(row.gid)
    if entity is None or not entity.cwd or not row.has_causal:
        return None
    causal = await _causal_of(row, executor)
    seen = await compare_worktree(entity.cwd, causal, entity.repo) if causal else None
    if causal is None or seen is None:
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
    if place := await inspect_worktree(entity.cwd, entity.repo):
        await executor.handle(TreeMoved(gid, place.repo, place.head))


async def _causal_of(row: InboxRow, executor: Executor) -> Causal | None:
    try:
        stored = await executor.store.message(row.msg_id, row.gid)
    except StoreError as error:
        log.error("drift check skipped", msg_id=row.msg_id, reason=str(error))
        return None
    return read_causal(decode_envelope(stored.header).causal) if stored else None


def _written_at(row: InboxRow, executor: Executor) -> WallMs:
    """Return when the message was written, converted to this host's clock."""
    peer = executor.gateway.roster.peers.get(row.from_host)
    return WallMs(row.ts - (peer.offset_ms if peer else 0))
