"""Remove erased messages from this host's disk, and find the files that may still quote them (`core.erasure`)."""

import math
from collections.abc import Iterable
from functools import partial
from pathlib import Path

import trio
from msgspec.structs import replace

from fleettrio._util.files import entries_of, is_folder
from fleettrio._util.observe import get_logger
from fleettrio.config.paths import Paths
from fleettrio.core.asks.task_questions import task_of
from fleettrio.core.erasure import Scrubbed, ScrubFailed
from fleettrio.core.model.rows import Erasure
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.store import erasing
from fleettrio.daemon.store.copies import copies_of
from fleettrio.daemon.store.files.blobs import BlobId
from fleettrio.errors import StoreError
from fleettrio.ids import Gid
from fleettrio.integrations import reply_spool
from fleettrio.runs.host.upkeep import erase_tasks
from fleettrio.runs.model.records import RunError
from fleettrio.transports.child_process import ChildProcess
from fleettrio.transports.process import erase_output
from fleettrio.wire.files import contents_of

REWRITE_S = 15.0
"""How long commits may wait for the store to be rewritten. After 30 s they would stop the daemon."""
RETRY_S = 60.0
TURN_S = 2.0
"""The timeout for a turn's end, which may follow its reply, and the interval of later checks."""

log = get_logger("store")


async def run_scrubbing(executor: Executor, paths: Paths, bridge_root: Path) -> None:
    """Scrub whenever the core asks, until cancelled. After a failure, try again in a minute."""
    retry_at = math.inf
    busy: set[Gid] = set()  # the agents whose output has to be erased again when their turn ends
    while True:
        with trio.move_on_at(min(retry_at, trio.current_time() + TURN_S if busy else math.inf)) as timeout:
            await executor.wait_for_scrub()
        try:
            for gid in [gid for gid in busy if not _is_working(executor, gid)]:
                busy.remove(gid)
                await _erase_output(executor, paths, gid)
            if not timeout.cancelled_caught or trio.current_time() >= retry_at:
                retry_at = math.inf
                await _scrub(executor, paths, bridge_root, busy)
        except (StoreError, RunError, OSError) as error:
            log.error("erasing failed", reason=str(error))
            await executor.handle(ScrubFailed(str(error)))
            retry_at = trio.current_time() + RETRY_S


async def _scrub(executor: Executor, paths: Paths, bridge_root: Path, busy: set[Gid]) -> None:
    erasures, store, me = executor.gateway.erasures, executor.store, executor.gateway.settings.me.host
    due, blobs = erasures.unscrubbed(), executor.files.blobs
    await store.scrub(due, me, REWRITE_S)
    listed = await store.history.read(partial(erasing.listed_files, me=me), flush=True)
    await executor.files.call(partial(blobs.erase, _files(due) - listed, _files(erasures.records.values()) - listed))
    for erasure in due:
        gids = await store.history.read(partial(erasing.parties, erasure=erasure, me=me))
        kept = await trio.to_thread.run_sync(_other_files, paths, bridge_root)
        if erasure.origin == me:  # as are all messages of a run
            kept += await trio.to_thread.run_sync(erase_tasks, paths.runs_dir, await _with_request(executor, erasure))
        for gid in gids:
            if remaining := await _erase_output(executor, paths, gid):
                busy.add(gid)
            kept += remaining
            if (spawn := executor.gateway.spawns.rows.get(gid)) and spawn.tree:
                kept += await trio.to_thread.run_sync(_work_folders, paths, Path(spawn.tree))
        shared = sorted(str(blobs.path(blob_id)) for blob_id in _files([erasure]) & listed)
        await executor.handle(Scrubbed(erasure.name, (*map(str, dict.fromkeys(kept)), *shared)))


async def _with_request(executor: Executor, erasure: Erasure) -> set[str]:
    """Return the id of a message, and that of any request to its sender which it answers or asks about."""
    history = executor.store.history
    msg_ids: set[str] = {erasure.msg_id}
    for row in await history.read(partial(erasing.received, erasure=erasure)):
        if request := row.re or task_of(row):
            recipients = await history.read(partial(erasing.received, erasure=replace(erasure, msg_id=request)))
            msg_ids.update(each.msg_id for each in recipients if each.gid == row.sender)
    return msg_ids


def _files(erasures: Iterable[Erasure]) -> set[BlobId]:
    return {(erasure.origin, content) for erasure in erasures for content in contents_of(erasure.files)}


def _is_working(executor: Executor, gid: Gid) -> bool:
    entity = executor.gateway.roster.entities.get(gid)
    return entity is not None and entity.status in ("working", "blocked")


async def _erase_output(executor: Executor, paths: Paths, gid: Gid) -> list[Path]:
    """Clear a command or stream agent's output, and return the files to which a running turn may still write.

    All of it goes, because a program can print a text in pieces or encoded.
    """
    files = [file for suffix in ("log*", "err") for file in entries_of(paths.state_dir / "output", f"{gid}.{suffix}")]
    streams = entries_of(paths.state_dir / "streams", f"{gid}-*")
    deadline = trio.current_time() + TURN_S
    while True:  # not in a thread, because the transport truncates these files too
        for file in files:
            erase_output(file)
        streams = [each for each in streams if not ChildProcess((), env={}, cwd="", folder=each).erase_output()]
        remaining = [*files, *streams] if _is_working(executor, gid) else streams
        if not remaining or trio.current_time() > deadline:
            return remaining
        await trio.sleep(TURN_S / 10)


def _work_folders(paths: Paths, worktree: Path) -> list[Path]:
    """Return the folders in which an agent may have saved the text."""
    return [folder for folder in (worktree, paths.projects_dir) if is_folder(folder)]


def _other_files(paths: Paths, bridge_root: Path) -> list[Path]:
    """Return the copies of the store, and the spools that are in use."""
    spools = (paths.state_dir / reply_spool.FOLDER, paths.run_dir / "hooks")
    found = copies_of(paths.store) + [file for spool in spools for file in entries_of(spool, "[0-9]*")]
    return [*found, bridge_root] if bridge_root.is_dir() else found
