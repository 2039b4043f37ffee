"""Execute the core's file actions on the files folder, and turn the results into events. Every function blocks."""

import contextlib
import errno
import functools
import itertools
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence

import msgspec

from fleettrio.core.model.actions import (
    ChunkId,
    DiscardFiles,
    FileAction,
    ReadChunk,
    ReserveFiles,
    StoreChunk,
    StoreFile,
)
from fleettrio.core.model.events import ChunkRead, Event, FilesReserved, FilesStored
from fleettrio.daemon.store.files.blobs import BlobId, Blobs
from fleettrio.errors import StoreError
from fleettrio.ids import HostId, WallMs
from fleettrio.wire.files import CHUNK_BYTES, FILE_MISSING, FILES_QUOTA, Chunk, Content

InUse = Callable[[], Collection[BlobId]]
"""Returns the files that must not be deleted. It is slow, so it is called only before one may be."""


_TRANSIENT = (errno.EMFILE, errno.ENFILE, errno.ENOMEM)


def perform(blobs: Blobs, me: HostId, actions: Sequence[FileAction], in_use: InUse, now: WallMs) -> list[Event]:
    """Execute a batch in order. Consecutive chunks of one file share a flush."""
    in_use = functools.cache(in_use)
    for data in (action.data for action in actions if isinstance(action, StoreFile)):  # before any of it is read
        keep(blobs, me, data, in_use, now)
    events: list[Event] = [_read(blobs, me, action.id) for action in actions if isinstance(action, ReadChunk)]
    writes = (action for action in actions if not isinstance(action, ReadChunk | StoreFile))
    for (_, host), run in itertools.groupby(writes, lambda action: (type(action), action.host)):
        stores: list[StoreChunk] = []
        for action in run:
            if isinstance(action, StoreChunk):
                stores.append(action)
            elif isinstance(action, DiscardFiles):
                blobs.discard(host, action.contents, in_use)
            elif host == me:
                is_kept = blobs.use_uploads(action.contents, now)
                stored = FilesStored(host, dict.fromkeys(action.contents, 0))
                events.append(FilesReserved(action.key, stored, "" if is_kept else "a file has been deleted"))
            else:
                events.append(_reserve(blobs, action, in_use, now))
        events += [_store(blobs, host, stores, now)] if stores else []
    return events


def with_room[T](
    attempt: Callable[[], T], blobs: Blobs, host: HostId, contents: Collection[Content], in_use: InUse, now: WallMs
) -> T:
    """Call `attempt`, and again after deleting old files if it finds no room for `contents`. Raise `StoreError`."""
    try:
        return attempt()
    except StoreError as error:
        if error.reason != FILES_QUOTA:
            raise
    blobs.make_room(host, contents, in_use(), now)
    return attempt()


def keep(blobs: Blobs, me: HostId, data: bytes, in_use: InUse, now: WallMs) -> bool:
    """Store `data` as a file of this host if there is room, and return whether there was."""
    if len(data) > blobs.limits.message_bytes:
        return False
    with contextlib.suppress(StoreError, OSError):
        upload = with_room(lambda: blobs.begin_upload(len(data)), blobs, me, [Content(b"", len(data))], in_use, now)
        try:
            upload.append(data)
            blobs.finish_upload(upload, now)
            return blobs.use_uploads([upload.content], now)
        finally:
            blobs.end_upload(upload)
    return False


def _read(blobs: Blobs, me: HostId, chunk: ChunkId) -> ChunkRead:
    try:
        return ChunkRead(chunk, blobs.read((me, chunk.content), chunk.index * CHUNK_BYTES, CHUNK_BYTES))
    except OSError as error:
        return ChunkRead(chunk, b"", "busy" if error.errno in _TRANSIENT else FILE_MISSING)


def _reserve(blobs: Blobs, action: ReserveFiles, in_use: InUse, now: WallMs) -> FilesReserved:
    host, contents = action.host, action.contents
    try:
        with_room(lambda: blobs.reserve(host, contents, now), blobs, host, contents, in_use, now)
    except (StoreError, OSError) as error:
        return FilesReserved(action.key, FilesStored(host, {}), getattr(error, "strerror", None) or str(error))
    # This checks empty files, and completes those whose last chunk was stored just before a crash.
    return FilesReserved(action.key, _write(blobs, host, dict.fromkeys(contents, ()), now))


def _store(blobs: Blobs, host: HostId, stores: Iterable[StoreChunk], now: WallMs) -> FilesStored:
    files: dict[Content, list[Chunk]] = {}
    tags = []
    for store in stores:
        files.setdefault(store.chunk.content, []).append(store.chunk)
        tags.append(store.tag)
    return msgspec.structs.replace(_write(blobs, host, files, now), tags=tuple(tags))


def _write(blobs: Blobs, host: HostId, files: Mapping[Content, Sequence[Chunk]], now: WallMs) -> FilesStored:
    corrupt, error = set(), ""
    for content, chunks in files.items():
        try:
            if not blobs.write((host, content), chunks, now):
                corrupt.add(content)
        except OSError as problem:
            error = problem.strerror or type(problem).__name__
    return FilesStored(host, {content: blobs.missing((host, content)) for content in files}, frozenset(corrupt), error)
