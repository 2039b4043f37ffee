"""Remove erased messages from this host's disk, and find the files that may still quote them (`core.erasure`)."""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from functools import partial
from pathlib import Path

import trio

from fleettrio._util.observe import get_logger
from fleettrio.config.paths import Paths
from fleettrio.core.erasure import Scrubbed, ScrubFailed
from fleettrio.core.model.rows import Erasure
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.store import erasing
from fleettrio.daemon.store.files.blobs import BlobId
from fleettrio.errors import StoreError
from fleettrio.ids import Gid
from fleettrio.integrations import reply_spool
from fleettrio.wire.files import contents_of

__all__ = ("run_scrubbing",)

REWRITE_S = 15.0
"""How long commits may wait for the store to be rewritten. After 30 s they would stop the daemon."""
RETRY_S = 60.0

log = get_logger("store")


async def run_scrubbing(executor: Executor, paths: Paths, bridge_root: Path) -> None:
    """Scrub whenever the core asks, until cancelled. After a failure, try again in a minute."""
    retry_s = math.inf
    while True:
        with trio.move_on_after(retry_s):
            await executor.wait_for_scrub()
        retry_s = math.inf
        try:
            await _scrub(executor, paths, bridge_root)
        except (StoreError, OSError) as error:
            log.error("erasing failed", reason=str(error))
            await executor.handle(ScrubFailed(str(error)))
            retry_s = RETRY_S


async def _scrub(executor: Executor, paths: Paths, bridge_root: Path) -> None:
    erasures, store, me = executor.gateway.erasures, executor.store, executor.gateway.settings.me.host
    due, blobs = erasures.unscrubbed(), executor.files.blobs
    await store.scrub(due, me, REWRITE_S)
    listed = await store.history.read(partial(erasing.listed_files, me=me), flush=True)
    await executor.files.call(partial(blobs.erase, _files(due) - listed, _files(erasures.records.values()) - listed))
    for erasure in due:
        gids = await store.history.read(partial(erasing.parties, erasure=erasure, me=me))
        kept = await trio.to_thread.run_sync(_other_files, paths, bridge_root, gids)
        shared = sorted(str(blobs.path(blob_id)) for blob_id in _files([erasure]) & listed)
        await executor.handle(Scrubbed(erasure.name, (*kept, *shared)))


def _files(erasures: Iterable[Erasure]) -> set[BlobId]:
    return {(erasure.origin, content) for erasure in erasures for content in contents_of(erasure.files)}


def _other_files(paths: Paths, bridge_root: Path, gids: Sequence[Gid]) -> tuple[str, ...]:
    """Return the copies of the store, the spools that are in use, and the records of these agents' input and output."""
    state, store = paths.state_dir, paths.store.name
    patterns = [f"{store}.v*", f"{store}.replaced-*", f"{reply_spool.FOLDER}/[0-9]*"]
    patterns += [pattern for gid in gids for pattern in (f"output/{gid}.log*", f"streams/{gid}-*")]
    found = [path for pattern in patterns for path in sorted(state.glob(pattern))]
    found += sorted(paths.run_dir.glob("hooks/[0-9]*"))
    return tuple(map(str, [*found, *[bridge_root] * bridge_root.is_dir()]))
