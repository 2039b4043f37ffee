"""The task that serves the bridge root: it alternates between spooling, scanning and receiving.

One task does all three, so the indexes need no locks although their file operations run in threads. A file error is
reported to `doctor` and retried; it never stops the daemon.
"""

import contextlib
import math
import time
from collections.abc import Iterator

import trio

from fleettrio._util.files import delete_old
from fleettrio._util.observe import failpoint, get_logger
from fleettrio.bridge.amq.root import Root
from fleettrio.core.model.actions import Publish
from fleettrio.core.model.events import BridgeStatus, ParcelsSeen, Spooled
from fleettrio.daemon.bridge.mailbox import Mailbox
from fleettrio.daemon.bridge.receiver import Receiver
from fleettrio.daemon.bridge.spool import RETENTION_MS, Spool, Stages
from fleettrio.daemon.fleet.publish import PublishQueue, sign_and_record
from fleettrio.daemon.runtime.executor import BridgeAction, Executor
from fleettrio.daemon.store.handoff import COMMIT_LIMIT_S, disk_stalled
from fleettrio.errors import StoreError
from fleettrio.ids import Now
from fleettrio.wire.signing import Signer, Verifier

SCAN_S, SLOW_SCAN_S, MANY_PARCELS = 0.1, 1.0, 500
"""The folders are scanned less often while they hold many parcels."""
LIVE_S = 15.0
PRUNE_S = 3600.0
CAPACITY, BATCH = 16_384, 64

log = get_logger("bridge")


class BridgeTask:
    """Executes the core's actions for bridged hosts and feeds it their parcels."""

    def __init__(self, root: Root, executor: Executor, signer: Signer, verifier: Verifier) -> None:
        self._root = root
        self._executor = executor
        self._signer = signer
        self._publishes = PublishQueue(CAPACITY)
        self._spool = Spool(root, signer.host)
        self._mailbox = Mailbox(root)
        self._receiver = Receiver(self._mailbox, executor, verifier)
        self._errors: dict[str, str] = {}
        """The latest error of each activity that is failing."""
        self._is_restored = False
        self._scan_at = self._prune_at = -math.inf

    def send_nowait(self, action: BridgeAction) -> None:
        if isinstance(action, Publish):
            self._publishes.send_nowait(action)
        else:
            self._receiver.settle(action)

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Serve the root until cancelled, then spool what is still queued."""
        await self._scan()
        await self._write(self._publishes.batch_nowait(BATCH))  # an export right after `up` includes the directory
        task_status.started()
        has_input = True
        try:
            while True:
                batch = self._publishes.batch_nowait(BATCH)
                if not batch:
                    with trio.move_on_at(-math.inf if has_input else self._scan_at):
                        batch = await self._publishes.batch(BATCH)
                await self._write(batch)
                if trio.current_time() >= self._scan_at:
                    await self._scan()
                    has_input = True
                has_input = has_input and await self._receiver.receive_batch()
        except trio.Cancelled:
            while batch := self._publishes.batch_nowait(BATCH):
                await self._write(batch)
            raise

    async def _write(self, batch: list[Publish]) -> None:
        """Sign, store and spool a batch and report its results, even if cancelled."""
        if not batch:
            return
        now = self._executor.clock.now()
        with trio.move_on_after(COMMIT_LIMIT_S, shield=True) as limit:
            signed = await sign_and_record(batch, self._executor, self._signer, now)
            if isinstance(signed, StoreError):
                results = [Spooled(publish.id, "store", str(signed)) for publish in batch]
            else:
                results = await trio.to_thread.run_sync(self._spool.write, signed, now.wall)
                if any(publish.sent for publish in batch):
                    failpoint("S2-written")
                self._set_error("write", next((r.detail for r in results if r.result == "bridge-unavailable"), ""))
            await self._executor.handle(*results)
        if limit.cancelled_caught:  # its senders would wait forever
            raise disk_stalled()

    async def _scan(self) -> None:
        """Look for changes below the root and report them to the core."""
        gateway = self._executor.gateway
        stages: Stages = []
        if not self._is_restored:
            with self._reporting_errors("restore"):
                stages = await trio.to_thread.run_sync(self._spool.restore, list(gateway.outbox.open_rows()))
                self._is_restored = True
        moved, is_live = await trio.to_thread.run_sync(self._read_root, self._executor.clock.now())
        if stages or moved:
            await self._executor.handle(ParcelsSeen((*stages, *moved)))
        status = BridgeStatus(
            is_live=is_live,
            backlog=dict(self._spool.backlog),
            unknown_senders=self._receiver.unknown_senders(),
            error=next(iter(self._errors.values()), ""),
        )
        if status != gateway.links.bridge.status:
            await self._executor.handle(status)
        parcels = len(self._mailbox.entries) + sum(backlog.count for backlog in status.backlog.values())
        self._scan_at = trio.current_time() + (SLOW_SCAN_S if parcels > MANY_PARCELS else SCAN_S)

    def _read_root(self, now: Now) -> tuple[Stages, bool]:
        """Update both indexes, and return the parcels' new stages and whether the courier is live. Blocks."""
        stages: Stages = []
        with self._reporting_errors("spool"):
            stages = self._spool.refresh(now.wall)
        with self._reporting_errors("mailbox"):
            self._mailbox.scan()
        self._set_error("receive", self._mailbox.error)
        if now.mono >= self._prune_at:
            self._prune_at = now.mono + PRUNE_S
            for folder in (*self._spool.folders, *self._mailbox.archives):
                with contextlib.suppress(OSError):
                    delete_old(folder, RETENTION_MS / 1000, by_ctime=False)  # no message lives longer
        try:
            return stages, abs(time.time() - self._root.alive.stat().st_mtime) <= LIVE_S
        except OSError:
            return stages, False

    @contextlib.contextmanager
    def _reporting_errors(self, activity: str) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            self._set_error(activity, str(error))
        else:
            self._set_error(activity, "")

    def _set_error(self, activity: str, error: str) -> None:
        if not self._errors.pop(activity, "") and error:
            log.error("bridge root unusable", activity=activity, reason=error)
        if error:
            self._errors[activity] = error
