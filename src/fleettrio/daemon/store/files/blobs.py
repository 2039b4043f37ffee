"""Keep attached files by content, within the limits of `[files]`.

    files/sent/SHA256-SIZE                   from a local client
    files/received/HOST/SHA256-SIZE[.part]   from another host

Invariants:
1. Each host has its own folder. Otherwise it could obtain or probe another host's file by naming its hash.
2. A file gets its final name only after it has matched its hash.
3. A file counts with its whole size from the moment that it is reserved, so a transfer cannot exceed the quota.
4. A file that is in use is never deleted. Its modification time is when it was last seen to be in use.
5. Chunks may precede their message. Such *unlisted* files are few, and they and unused uploads last one day.
6. An empty file from another host is not stored. It has no chunk that could be requested again after a write error.

Every method blocks. Only `read` may run while another does.
"""

import contextlib
import hashlib
import math
import os
import re
import secrets
import shutil
from collections import Counter
from collections.abc import Callable, Collection, Sequence
from pathlib import Path

import msgspec

from fleettrio._util.files import list_names, make_folder, sync_folder
from fleettrio._util.sizes import format_size
from fleettrio.config.settings import FilesSection
from fleettrio.daemon.store.files.partial import Upload, matches_hash, read_missing, write_chunks
from fleettrio.errors import StoreError
from fleettrio.ids import HostId, WallMs
from fleettrio.wire.files import FILES_QUOTA, PUSH_BYTES, Chunk, Content

BlobId = tuple[HostId, Content]
"""The host that a file came from, and its content."""

DAY_MS = 86_400_000
UNLISTED_BYTES = 2 * PUSH_BYTES
"""The limit on the unlisted files of one host."""
UNLISTED_MS = 600_000
"""How long an unlisted file is kept even if space is short."""
SPARE_BYTES = 64 * 1024 * 1024
"""Disk space that files leave to the database."""
_BLOCK_BYTES = 4_096
_NAME = re.compile(r"([0-9a-f]{64})-([0-9]{1,11})(\.part)?")


class _Blob(msgspec.Struct):
    used_at: int
    missing: int
    is_listed: bool
    is_complete: bool = False


def _footprint(content: Content) -> int:
    return max(content.size, _BLOCK_BYTES)


class Blobs:
    """The files folder of the host `me`. `reserve` and `begin_upload` raise `StoreError` if there is no room."""

    def __init__(self, root: Path, me: HostId, limits: FilesSection, retention_days: int) -> None:
        self.limits = limits
        self.usage: Counter[HostId] = Counter()
        """The bytes that count towards each host's quota."""
        self._root = root
        self._me = me
        self._retention_ms = retention_days * DAY_MS
        self._blobs: dict[BlobId, _Blob] = {}
        self._partial: dict[BlobId, _Blob] = {}
        self._unlisted: dict[BlobId, _Blob] = {}
        self._uploads: set[Upload] = set()
        self._erased: Collection[BlobId] = ()

    def load(self) -> None:
        """Index the files of earlier processes, and delete their unfinished uploads."""
        shutil.rmtree(self._root / "uploads", ignore_errors=True)
        for host in dict.fromkeys((self._me, *map(HostId, list_names(self._root / "received")))):
            with contextlib.suppress(NotADirectoryError):
                for match in filter(None, map(_NAME.fullmatch, list_names(self._folder(host)))):
                    content, path = Content(bytes.fromhex(match[1]), int(match[2])), self._folder(host) / match[0]
                    if (host, content) not in self._blobs:
                        missing = read_missing(path, content) if match[3] else 0
                        used_at = path.stat().st_mtime_ns // 1_000_000
                        self._add((host, content), _Blob(used_at, missing, not match[3], not match[3]))

    def has(self, blob_id: BlobId) -> bool:
        """Return whether a file is complete, and has not been deleted externally."""
        blob = self._blobs.get(blob_id)
        if blob and blob.is_complete and not self._path(blob_id).exists():
            self._delete(blob_id)
            return False
        return blob is not None and blob.is_complete

    def read(self, blob_id: BlobId, offset: int, limit: int) -> bytes:
        """Read from a complete file. Raise `OSError`, which is `FileNotFoundError` if it is missing or cut off."""
        if not blob_id[1].size:
            return b""
        size = max(0, min(limit, blob_id[1].size - offset))
        with self._path(blob_id).open("rb") as file:
            file.seek(offset if size else 0)
            if len(data := file.read(size)) < size:
                raise FileNotFoundError
        return data

    # --- from local clients

    def begin_upload(self, size: int) -> Upload:
        self._check_room(self._me, max(size, _BLOCK_BYTES), size)
        make_folder(self._root / "uploads")
        self._uploads.add(upload := Upload(self._root / "uploads" / secrets.token_hex(16), size))
        return upload

    def finish_upload(self, upload: Upload, now: WallMs) -> None:
        """Keep a complete upload. It replaces an earlier copy, which may be damaged."""
        blob_id = self._me, upload.content
        make_folder(self._folder(self._me))
        os.replace(upload.path, self._path(blob_id))
        sync_folder(self._folder(self._me))
        if blob_id not in self._blobs:
            self._add(blob_id, _Blob(now, 0, is_listed=False, is_complete=True))
        self._blobs[blob_id].used_at = now

    def end_upload(self, upload: Upload) -> None:
        """Release what is left of an upload, whether or not it has finished."""
        self._uploads.discard(upload)
        with contextlib.suppress(OSError):
            upload.path.unlink()

    def use_uploads(self, contents: Sequence[Content], now: WallMs) -> bool:
        """Keep uploaded files for a message. Return False if one has been deleted."""
        blob_ids = [(self._me, content) for content in contents]
        if not all(map(self.has, blob_ids)):
            return False
        for blob_id in blob_ids:
            self._touch(blob_id, now)
        return True

    # --- from other hosts

    def reserve(self, host: HostId, contents: Sequence[Content], now: WallMs) -> None:
        """Count the files of a message towards the quota, so that their chunks are accepted."""
        contents = [content for content in contents if content.size]
        needed = [content for content in contents if not self.has((host, content))]
        if (size := sum(content.size for content in contents)) > self.limits.message_bytes:
            limit = format_size(self.limits.message_bytes)
            raise StoreError(f"the files have {format_size(size)}, but `[files] message_bytes` is {limit}")
        if new := [content for content in needed if (host, content) not in self._blobs]:
            self._check_room(host, sum(map(_footprint, new)), sum(content.size for content in new))
        for content in new:
            self._add((host, content), _Blob(now, (1 << content.chunk_count) - 1, is_listed=True))
        for content in contents:
            self._touch((host, content), now)

    def write(self, blob_id: BlobId, chunks: Sequence[Chunk], now: WallMs) -> bool:
        """Store chunks of one file if it has room, and complete it if none is missing. Raise `OSError`.

        Return False if the file did not match its hash and was deleted.
        """
        host, content = blob_id
        if not content.size:
            return content.digest == hashlib.sha256().digest()
        blob = self._blobs.get(blob_id) or self._add_unlisted(blob_id, now)
        if blob is None or blob.is_complete:
            return True
        part, chunks = self._path(blob_id, ".part"), [chunk for chunk in chunks if blob.missing >> chunk.index & 1]
        if chunks:
            make_folder(part.parent)
            try:
                write_chunks(part, content, chunks)
            finally:
                blob.missing = read_missing(part, content)
        if blob.missing:
            return True
        if not matches_hash(part, content):
            self._delete(blob_id)
            return False
        os.replace(part, self._path(blob_id))
        blob.is_complete = True
        del self._partial[blob_id]
        os.truncate(self._path(blob_id), content.size)
        sync_folder(self._folder(host))
        return True

    def missing(self, blob_id: BlobId) -> int:
        """Return a bit for each chunk to fetch. The result is 0 only for a complete file."""
        blob = self._blobs.get(blob_id)
        if blob is None:
            return (1 << blob_id[1].chunk_count) - 1
        return 0 if blob.is_complete else blob.missing or 1  # another chunk makes `write` try to complete it again

    def discard(self, host: HostId, contents: Sequence[Content], in_use: Callable[[], Collection[BlobId]]) -> None:
        """Delete those of the files that are incomplete, unless a later message lists them."""
        for blob_id in [(host, content) for content in contents]:
            if blob_id in self._partial and blob_id not in in_use():
                self._delete(blob_id)

    def _add_unlisted(self, blob_id: BlobId, now: WallMs) -> _Blob | None:
        """Admit a file that precedes its message, in place of the oldest such files if necessary."""
        host, content = blob_id
        if content.size > min(PUSH_BYTES, self.limits.message_bytes) or blob_id in self._erased:
            return None
        others = [other for other in self._unlisted if other[0] == host]
        excess = sum(_footprint(other[1]) for other in (*others, blob_id)) - UNLISTED_BYTES
        for other in others:
            if excess > 0:
                excess -= _footprint(other[1])
                self._delete(other)
        if self._shortage(host, _footprint(content), content.size):
            return None
        return self._add(blob_id, _Blob(now, (1 << content.chunk_count) - 1, is_listed=False))

    # --- space

    def prune(self, in_use: Collection[BlobId], now: WallMs) -> int:
        """Delete the files that are past their retention time, and return their number."""
        for blob_id in [blob_id for blob_id in in_use if blob_id in self._blobs]:
            self._touch(blob_id, now)
        old = [
            blob_id
            for blob_id, blob in self._blobs.items()
            if now - blob.used_at > (self._retention_ms if blob.is_listed and blob.is_complete else DAY_MS)
        ]
        for blob_id in old:
            self._delete(blob_id)
        return len(old)

    def free(self, in_use: Collection[BlobId], now: WallMs, *, take: bool) -> tuple[int, int]:
        """Return the number and size of the files that no open message needs. With `take`, delete them."""
        idle = self._idle(in_use, now, -math.inf)
        for blob_id in idle if take else ():
            self._delete(blob_id)
        return len(idle), sum(_footprint(content) for _, content in idle)

    def erase(self, blob_ids: Collection[BlobId], all_erased: Collection[BlobId]) -> None:
        """Delete files, and from now on drop the unlisted chunks of `all_erased`. Raise `OSError`."""
        self._erased = all_erased
        for blob_id in [blob_id for blob_id in blob_ids if blob_id in self._blobs]:
            for suffix in ("", ".part"):
                self._path(blob_id, suffix).unlink(missing_ok=True)
            self._delete(blob_id)

    def make_room(self, host: HostId, contents: Collection[Content], in_use: Collection[BlobId], now: WallMs) -> None:
        """Delete files that have been unused for a day, oldest first, until `host` has room for `contents`.

        If that cannot make enough room, nothing is deleted.
        """
        size = sum(_footprint(content) for content in contents if (host, content) not in self._blobs)
        idle = self._idle(in_use, now, DAY_MS)
        own = sum(_footprint(content) for source, content in idle if source == host)
        needed = size - sum(_footprint(content) for _, content in idle)
        if self.usage[host] - own + size > self._quota(host) or self._store_shortage(needed, needed):
            return
        for blob_id in idle:
            if blob_id[0] == host or self.usage[host] + size <= self._quota(host):
                if not self._shortage(host, size, size):
                    break
                self._delete(blob_id)

    def _idle(self, in_use: Collection[BlobId], now: WallMs, unused_ms: float) -> list[BlobId]:
        """Return the files that have been unused for this long, oldest first, unless their message may yet come."""
        return [
            blob_id
            for blob_id, blob in sorted(self._blobs.items(), key=lambda item: item[1].used_at)
            if now - blob.used_at > (unused_ms if blob.is_listed else UNLISTED_MS) and blob_id not in in_use
        ]

    def _quota(self, host: HostId) -> int:
        return self.limits.store_bytes if host == self._me else self.limits.store_bytes // 2

    def _check_room(self, host: HostId, footprint: int, size: int) -> None:
        if shortage := self._shortage(host, footprint, size):
            raise StoreError(f"no room for {format_size(size)} of files: {shortage}", reason=FILES_QUOTA)

    def _shortage(self, host: HostId, footprint: int, size: int) -> str:
        """Return what prevents `host` from adding a file, or an empty string."""
        if host != self._me and self.usage[host] + footprint > self._quota(host):
            share = f"one host may use half of `[files] store_bytes` ({format_size(self.limits.store_bytes)})"
            return f"{host} uses {format_size(self.usage[host])}, and {share}"
        return self._store_shortage(footprint, size)

    def _store_shortage(self, footprint: int, size: int) -> str:
        used, limit = self.usage.total() + sum(upload.size for upload in self._uploads), self.limits.store_bytes
        if used + footprint > limit:
            return f"{format_size(used)} are in use, and `[files] store_bytes` is {format_size(limit)}"
        promised = sum(content.size_of(blob.missing) for (_, content), blob in self._partial.items())
        promised += sum(upload.size - upload.written for upload in self._uploads)
        free = shutil.disk_usage(self._root if self._root.exists() else self._root.parent).free
        return f"the disk has only {format_size(free)} free" if promised + size + SPARE_BYTES > free else ""

    # --- the index

    def _add(self, blob_id: BlobId, blob: _Blob) -> _Blob:
        self._blobs[blob_id] = blob
        self.usage[blob_id[0]] += _footprint(blob_id[1])
        if not blob.is_complete:
            self._partial[blob_id] = blob
        if not blob.is_listed:
            self._unlisted[blob_id] = blob
        return blob

    def _touch(self, blob_id: BlobId, now: WallMs) -> None:
        blob = self._blobs[blob_id]
        blob.used_at, blob.is_listed = now, True
        self._unlisted.pop(blob_id, None)
        with contextlib.suppress(OSError):
            os.utime(self._path(blob_id, "" if blob.is_complete else ".part"), (now / 1000, now / 1000))

    def _delete(self, blob_id: BlobId) -> None:
        for index in (self._blobs, self._partial, self._unlisted):
            index.pop(blob_id, None)
        self.usage[blob_id[0]] -= _footprint(blob_id[1])
        for suffix in ("", ".part"):
            with contextlib.suppress(OSError):
                self._path(blob_id, suffix).unlink()

    def _folder(self, host: HostId) -> Path:
        return self._root / "sent" if host == self._me else self._root / "received" / host

    def path(self, blob_id: BlobId) -> Path:
        return self._path(blob_id)

    def _path(self, blob_id: BlobId, suffix: str = "") -> Path:
        host, content = blob_id
        return self._folder(host) / f"{content.digest.hex()}-{content.size}{suffix}"
