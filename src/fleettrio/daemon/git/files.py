"""Safe reading of worktree files whose paths come from another host.

No symlink is followed, so nothing outside the worktree can be reached. Only regular files of at most 4 MiB are read.
"""

import contextlib
import hashlib
import os

import msgspec

from fleettrio._util.nofollow import NotRegularFile, open_folders, open_regular
from fleettrio.ids import WallMs

MAX_BYTES = 4 * 1024 * 1024


class FingerprintError(Exception):
    """A path cannot be fingerprinted. The message explains why to the user who gave the path."""


class FileContent(msgspec.Struct, frozen=True):
    """A file's content, hash and modification time."""

    content: bytes
    sha256: bytes
    modified_at: WallMs

    def blob_id(self, like: str) -> str:
        """Return the git blob id of the content, using the same hash algorithm as the object id `like`."""
        blob = b"blob %d\0" % len(self.content) + self.content
        is_sha1 = len(like) == 40
        return (hashlib.sha1(blob, usedforsecurity=False) if is_sha1 else hashlib.sha256(blob)).hexdigest()


def read_file(tree: str, path: str) -> FileContent | None:
    """Read `path` from the worktree `tree`, or return None if it does not exist. Blocks on disk I/O.

    `path` must satisfy `wire.tree_paths.is_tree_path`. Raises `FingerprintError` unless it names a regular file of at
    most `MAX_BYTES` inside the worktree.
    """
    try:
        with contextlib.ExitStack() as opened:
            *folders, name = path.split("/")
            content, info = _read_regular(name, open_folders(tree, folders, opened)[-1], path)
    except FileNotFoundError:
        return None
    except OSError as error:  # a symlink in the path, a file in place of a directory, or no permission
        raise FingerprintError(f"cannot read {path} as a file inside the worktree: {error.strerror}") from None
    return FileContent(content, hashlib.sha256(content).digest(), WallMs(info.st_mtime_ns // 1_000_000))


def read_regular_file(path: str) -> bytes:
    """Read a file whose directory is trusted. Raises `OSError`, or `FingerprintError` as `read_file` does."""
    return _read_regular(path, None, path)[0]


def _read_regular(name: str, dir_fd: int | None, path: str) -> tuple[bytes, os.stat_result]:
    with contextlib.ExitStack() as opened:
        try:
            fd = open_regular(name, dir_fd, opened)
        except NotRegularFile:
            raise FingerprintError(f"{path} is not a regular file") from None
        info = os.fstat(fd)
        _check_size(info.st_size, path)
        return _read(fd, path), info


def _check_size(size: int, path: str) -> None:
    if size > MAX_BYTES:
        raise FingerprintError(f"{path} is larger than {MAX_BYTES // 1024 // 1024} MiB")


def _read(fd: int, path: str) -> bytes:
    parts, size = [], 0
    while part := os.read(fd, 64 * 1024):
        parts.append(part)
        size += len(part)
        _check_size(size, path)
    return b"".join(parts)
