"""The task that owns the files folder. Its work runs in a thread, one batch or client request at a time."""

import math
from collections.abc import Awaitable, Callable, Collection
from functools import partial

import trio

from fleettrio._util.observe import get_logger
from fleettrio.core.gateway import Gateway
from fleettrio.core.model.actions import FileAction
from fleettrio.daemon.clock import Clock
from fleettrio.daemon.runtime.files.handles import Handles
from fleettrio.daemon.runtime.files.perform import keep, perform
from fleettrio.daemon.store.files.blobs import BlobId, Blobs
from fleettrio.wire.files import contents_of

_Handle = Callable[..., Awaitable[None]]
"""Passes events to the core."""

PRUNE_EVERY_S = 3600.0

log = get_logger("files")


class FileTask:
    """Executes the core's file actions. Their number is bounded by the prefetch, the inbox limits and the sender."""

    def __init__(self, blobs: Blobs, handles: Handles, gateway: Gateway, clock: Clock) -> None:
        self.blobs = blobs
        self.handles = handles
        self._gateway = gateway
        self._clock = clock
        self._actions: list[FileAction] = []
        self._not_empty = trio.Event()
        self._turn = trio.CapacityLimiter(1)

    def send_nowait(self, action: FileAction) -> None:
        self._actions.append(action)
        self._not_empty.set()

    async def call[T](self, work: Callable[[], T]) -> T:
        """Run `work` in a thread while nothing else uses `blobs`."""
        return await trio.to_thread.run_sync(work, limiter=self._turn)

    async def keep(self, data: bytes) -> bool:
        """Do the work of `StoreFile` now, and return whether there was room."""
        me, now = self._gateway.settings.me.host, self._clock.now().wall
        return await self.call(partial(keep, self.blobs, me, data, self.in_use, now))

    def in_use(self) -> Collection[BlobId]:
        """Return the files that open messages and tasks need. Call this from `work`."""
        return trio.from_thread.run_sync(self._in_use)

    def _in_use(self) -> set[BlobId]:
        """An agent may save the files of its task at any time before it answers."""
        rows = [task.row for task in self._gateway.tasks]
        return self._gateway.files_in_use() | {(row.from_host, each) for row in rows for each in contents_of(row.files)}

    async def run(self, handle: _Handle, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Serve until cancelled. Messages whose files were complete before a restart are released first."""
        try:
            await self.call(self.blobs.load)
        except OSError as error:
            log.error("files folder unreadable", reason=str(error))
        await self._perform(handle)
        task_status.started()
        prune_at = -math.inf
        while True:
            if trio.current_time() >= prune_at:
                prune_at = trio.current_time() + PRUNE_EVERY_S
                prune = partial(self.blobs.prune, self._in_use(), self._clock.now().wall)
                if count := await self.call(prune):
                    log.info("pruned", files=count)
            with trio.move_on_at(prune_at):
                await self._not_empty.wait()
            await self._perform(handle)

    async def _perform(self, handle: _Handle) -> None:
        actions, self._actions, self._not_empty = self._actions, [], trio.Event()
        if actions:
            me, now = self._gateway.settings.me.host, self._clock.now().wall
            await handle(*await self.call(lambda: perform(self.blobs, me, actions, self.in_use, now)))
