"""The real files folder and file task without their thread, with sizes scaled down and a disk that can fill up."""

import contextlib
import errno
import os
import shutil
import sys
import types
from unittest import mock

from fleettrio.config.settings import RETENTION_DAYS, FilesSection
from fleettrio.core.files import sending
from fleettrio.daemon.fleet import inboxes
from fleettrio.daemon.runtime.files import perform
from fleettrio.daemon.runtime.files.task import PRUNE_EVERY_S
from fleettrio.daemon.store.files import blobs, partial
from fleettrio.errors import StoreError
from fleettrio.wire import files

CHUNK_BYTES, WINDOW_CHUNKS = 64, 8
PUSH_BYTES = WINDOW_CHUNKS * CHUNK_BYTES
_SHARED = {"CHUNK_BYTES": CHUNK_BYTES, "WINDOW_CHUNKS": WINDOW_CHUNKS, "PUSH_BYTES": PUSH_BYTES}
_PRIVATE = (
    (sending, "HOST_IN_FLIGHT", 3),
    (sending, "MAX_IN_FLIGHT", 5),
    (sending, "_MIN_PUSH_BYTES", 16),
    (blobs, "UNLISTED_BYTES", 2 * PUSH_BYTES),
    (blobs, "_BLOCK_BYTES", 1),
    (inboxes, "CHUNK_PREFETCH", 4),
)


@contextlib.contextmanager
def scaled_down():
    """Shrink the chunks and all limits that depend on them, in every module that has imported them."""
    modules = [module for name, module in sys.modules.items() if name.startswith("fleettrio.")]
    shared = [
        (module, name, value)
        for module in modules
        for name, value in _SHARED.items()
        if vars(module).get(name) is getattr(files, name)
    ]
    with contextlib.ExitStack() as stack:
        for patch in (*shared, *_PRIVATE):
            stack.enter_context(mock.patch.object(*patch))
        yield


class Folder:
    """A host's files, which survive its processes."""

    def __init__(self, world, host):
        self.path = world.folder / f"files-{len(world.folders)}"
        self.host = host
        self.limits = FilesSection()
        self.fails_writes = False
        self.has_space = True
        world.folders.append(self)

    def open(self):
        return blobs.Blobs(self.path, self.host.name, self.limits, RETENTION_DAYS)

    def list(self, pattern="*"):
        return sorted(path for path in self.path.rglob(pattern) if path.is_file())

    def copy_to(self, other):
        if self.path.exists():
            shutil.copytree(self.path, other.path)

    def download(self, source, content):
        """Return the bytes that `fleettrio files` would save, or None."""
        try:
            return self.open().read((source, content), 0, content.size)
        except OSError:
            return None


class FileWorker:
    """A step-by-step version of `fleettrio.daemon.runtime.files.task`. The process may crash at each flush."""

    def __init__(self, process):
        self._process, self._world, self._folder = process, process.world, process.host.folder
        self._actions = []
        self._is_busy = False
        self.blobs = self._folder.open()

    @property
    def _wall(self):
        return self._process.host.clock.now().wall

    def _in_use(self):
        return self._process.executor.gateway.files_in_use()

    async def start(self):
        for path in self._folder.list():  # the kernel has given them real times
            os.utime(path, (self._wall / 1000,) * 2)
        self.blobs.load()
        await self._perform()
        await self._prune()

    async def _prune(self):
        self._process.schedule(PRUNE_EVERY_S, self._prune)
        self.blobs.prune(self._in_use(), self._wall)

    def send_nowait(self, action):
        self._process.step()
        self._actions.append(action)
        self._wake()

    def _wake(self):
        if self._actions and not self._is_busy:
            self._is_busy = True
            self._process.schedule(self._delay(), self._perform)

    def _delay(self):
        slow_s = self._world.files_rng.uniform(0.5, 5.0) if self._world.faults.fires("slow-disk") else 0.0
        return self._world.short_delay() + slow_s

    async def _perform(self):
        """Execute a batch. Its results reach the core later, because the core runs on while the thread works."""
        actions, self._actions = self._actions, []
        if not actions:
            self._is_busy = False
            return
        with self._disk():
            events = perform.perform(self.blobs, self._process.host.name, actions, self._in_use, self._wall)

        async def report():
            self._is_busy = False
            self._wake()
            await self._process.executor.handle(*events)

        self._is_busy = True
        self._process.schedule(self._delay(), report)

    def upload(self, data):
        """Store a file as the `upload` method does, and return its content, or None if that failed."""
        with self._disk(), contextlib.suppress(OSError, StoreError):
            upload = self.blobs.begin_upload(len(data))
            try:
                upload.append(data)
                self.blobs.finish_upload(upload, self._wall)
            except OSError:
                self.blobs.end_upload(upload)
                raise
            self.blobs.end_upload(upload)
            return upload.content if self.blobs.use_uploads([upload.content], self._wall) else None
        return None

    @contextlib.contextmanager
    def _disk(self):
        with (
            mock.patch.object(partial, "flush_to_disk", self._flush),
            mock.patch.object(blobs, "sync_folder", self._sync),
            mock.patch.object(shutil, "disk_usage", self._usage),
        ):
            yield

    def _flush(self, _):
        self._process.step()
        if self._folder.fails_writes:
            self._world.faults.fault_counts["failed-write"] += 1
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    def _sync(self, _):
        self._process.step()

    def _usage(self, _):
        return types.SimpleNamespace(free=2**40 if self._folder.has_space else 0)
