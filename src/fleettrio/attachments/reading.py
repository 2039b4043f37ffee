"""Check files and upload them to the daemon, one piece at a time."""

import contextlib
import os
import stat
from collections.abc import Iterator, Sequence
from typing import IO

from fleettrio._util.transfers import Call, FileError, Progress, no_progress
from fleettrio.errors import FAILED, USAGE
from fleettrio.schema.files import PIECE_BYTES, Attachment, Upload
from fleettrio.wire.files import MAX_FILES


class Source:
    """An open regular file to attach. The caller closes `file`. The last part of `path` is the attachment's name."""

    def __init__(self, file: IO[bytes], path: str) -> None:
        self.path = path
        self._descriptor = file.fileno()
        self._opened = os.fstat(self._descriptor)
        check_regular(self._opened, path)
        self.size = self._opened.st_size

    @property
    def name(self) -> str:
        return os.fsencode(os.path.basename(self.path)).decode(errors="replace")

    def read(self, offset: int) -> bytes:
        """Read one piece. Raise `FileError` if the file has changed since it was opened."""
        try:
            data = os.pread(self._descriptor, PIECE_BYTES, offset)
            now = os.fstat(self._descriptor)
        except OSError as problem:
            raise read_error(self.path, problem) from None
        is_same = (now.st_size, now.st_mtime_ns) == (self.size, self._opened.st_mtime_ns)
        if not is_same or len(data) != min(PIECE_BYTES, self.size - offset):
            hint = "wait until it is complete, or attach a copy"
            raise _error(self.path, "it changed while it was being read", "file-changed", hint, FAILED)
        return data


@contextlib.contextmanager
def open_files(paths: Sequence[str | os.PathLike[str]]) -> Iterator[list[Source]]:
    """Open and check all files, following symlinks. Raise `FileError` for the first that cannot be attached."""
    check_count(len(paths))
    with contextlib.ExitStack() as stack:
        sources = []
        for path in map(os.fsdecode, paths):
            try:
                check_regular(os.stat(path), path)  # before opening, which has side effects on FIFOs and devices
                file = stack.enter_context(open(path, "rb", buffering=0, opener=_open_without_blocking))
            except (OSError, ValueError) as problem:
                raise read_error(path, problem) from None
            sources.append(Source(file, path))
        yield sources


def check_count(count: int) -> None:
    """Raise `FileError` if one message cannot have `count` files."""
    if count > MAX_FILES:
        text = f"cannot attach {count} files: a message has at most {MAX_FILES}; nothing was sent"
        hint = (
            "pack them with tar, and attach the archive; git work counts as two files, or three if it omits something"
        )
        raise FileError(text, reason="too-many-files", hint=hint)


def upload(call: Call, sources: Sequence[Source], progress: Progress = no_progress) -> list[Attachment]:
    """Upload files and return the `files` of a `send` or `reply`. The daemon checks their total size first."""
    check_count(len(sources))
    total, done = sum(source.size for source in sources), 0
    attachments = []
    for source in sources:
        for offset in range(0, source.size or 1, PIECE_BYTES):
            data = source.read(offset)
            uploaded = call("upload", Upload(size=source.size, offset=offset, data=data, total=total))
            done += len(data)
            progress(done, total)
        attachments.append(Attachment(uploaded.handle, source.name))
    return attachments


def read_error(path: str, problem: OSError | ValueError) -> FileError:
    """Return the error for a file that cannot be opened or read. A `ValueError` means an impossible path."""
    if isinstance(problem, FileNotFoundError | NotADirectoryError | ValueError):
        return _error(path, "there is no such file", "file-not-found", "check the path")
    return _error(path, problem.strerror or str(problem), "file-unreadable", "check the path and its permissions")


def _open_without_blocking(path: str, flags: int) -> int:
    return os.open(path, flags | os.O_NONBLOCK | os.O_NOCTTY)


def check_regular(found: os.stat_result, path: str) -> None:
    """Raise `FileError` unless `found` describes a regular file."""
    if stat.S_ISDIR(found.st_mode):
        raise _error(path, "it is a directory", "file-is-directory", "pack it with tar, and attach the archive")
    if not stat.S_ISREG(found.st_mode):
        hint = "write its contents to a file, and attach that"
        raise _error(path, "it is a pipe, socket or device", "file-not-regular", hint)


def _error(path: str, why: str, reason: str, hint: str, exit_code: int = USAGE) -> FileError:
    return FileError(f"cannot attach {path!r}: {why}; nothing was sent", reason=reason, hint=hint, exit_code=exit_code)
