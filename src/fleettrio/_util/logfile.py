"""Log files: rotate them, read them across rotations, and collapse repeated warnings."""

from __future__ import annotations

import contextlib
import itertools
import os
import stat
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from structlog.typing import EventDict, Processor, WrappedLogger

MAX_BYTES = 10 * 1024 * 1024
OLDER_FILES = 2
REPEAT_WINDOW_S = 60.0
MAX_TRACKED = 256
_CHUNK_BYTES = 1024 * 1024
_OVERLAP_BYTES = 256
_VARYING = frozenset({"timestamp", "epoch"})
"""The keys in which repeats of one warning differ."""


class RotatingFile:
    """A log file that is renamed to `NAME.1`, and later `NAME.2`, when it reaches `max_bytes`.

    `followers` are descriptors, such as standard error, that must keep pointing at the current file. Write errors are
    ignored: a full disk must not stop the daemon.
    """

    def __init__(self, path: Path, followers: Sequence[int] = (), max_bytes: int = MAX_BYTES) -> None:
        self._path = path.resolve() if path.is_file() else path
        self._followers = followers
        self._max_bytes = max_bytes
        self._file = self._open()

    def write(self, text: str) -> None:
        with contextlib.suppress(OSError):
            found = os.fstat(self._file)
            if stat.S_ISREG(found.st_mode) and (found.st_size >= self._max_bytes or not found.st_nlink):
                self._rotate()
        with contextlib.suppress(OSError):
            os.write(self._file, text.encode(errors="backslashreplace"))

    def flush(self) -> None:
        """Do nothing, because writes are unbuffered."""

    def isatty(self) -> bool:
        return os.isatty(self._file)

    def close(self) -> None:
        os.close(self._file)

    def _open(self) -> int:
        return os.open(self._path, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC, 0o600)

    def _rotate(self) -> None:
        for newer, older in reversed([*itertools.pairwise(_names(self._path))]):
            with contextlib.suppress(FileNotFoundError):
                os.replace(newer, older)
        previous, self._file = self._file, self._open()
        os.close(previous)
        for follower in self._followers:
            os.dup2(self._file, follower)


def _names(path: Path) -> list[str]:
    """Return the names of a log's files, newest first."""
    return [str(path), *(f"{path}.{number}" for number in range(1, OLDER_FILES + 1))]


class LogReader:
    """Reads each line of a `RotatingFile` once, oldest first, while it is being written. The files need not exist.

    Files are identified by inode and kept open, so a rename neither hides nor repeats their lines.
    """

    def __init__(self, path: Path) -> None:
        self._names = _names(Path(os.path.realpath(path)))
        self._files: list[_OpenFile] = []
        """Oldest first."""

    def read(self, *, final: bool = False) -> Iterator[bytes]:
        """Yield the lines written since the last call. Hold back an unfinished last line, unless `final` is set."""
        # Look for new files first: once one exists, its predecessors are complete.
        present = self._open_new_files()
        for file in [*self._files]:
            yield from file.read()
            if final or file is not self._files[-1]:
                yield from file.take_unfinished()
            if file.inode not in present and file is not self._files[-1]:
                self._files.remove(file)
                file.close()

    def close(self) -> None:
        while self._files:
            self._files.pop().close()

    def _open_new_files(self) -> list[tuple[int, int] | None]:
        """Open the files that are newer than all open ones, and return the inode that each name now has."""
        known = {file.inode for file in self._files}
        while True:
            with contextlib.ExitStack() as stack:
                present, new = [*map(_inode, self._names)], list[_OpenFile]()
                for name, inode in zip(self._names, present, strict=True):
                    if inode in known:
                        break
                    with contextlib.suppress(FileNotFoundError):
                        new.append(stack.enter_context(contextlib.closing(_OpenFile(name))))
                if present == [*map(_inode, self._names)]:  # otherwise a rotation interfered
                    stack.pop_all()
                    self._files += reversed(new)
                    return present


def _inode(file: str | int) -> tuple[int, int] | None:
    try:
        found = os.stat(file)
    except FileNotFoundError:
        return None
    return found.st_dev, found.st_ino


class _OpenFile:
    """A position in one file of a log."""

    def __init__(self, name: str) -> None:
        self._file = open(name, "rb", buffering=0)  # noqa: SIM115 - closed by `close`
        self.inode = _inode(self._file.fileno())
        self._overlap = b""
        """The last bytes read. If they have changed, the file was truncated, even if it has since grown again."""
        self._unfinished = b""

    def read(self) -> Iterator[bytes]:
        """Yield the new complete lines."""
        size = len(self._overlap)
        if os.pread(self._file.fileno(), size, self._file.tell() - size) != self._overlap:
            yield from self.take_unfinished()
            self._file.seek(0)
            self._overlap = b""
        while chunk := self._file.read(_CHUNK_BYTES):
            self._overlap = (self._overlap + chunk)[-_OVERLAP_BYTES:]
            *lines, self._unfinished = (self._unfinished + chunk).split(b"\n")
            yield from lines

    def take_unfinished(self) -> list[bytes]:
        line, self._unfinished = self._unfinished, b""
        return [line] if line else []

    def close(self) -> None:
        self._file.close()


def log_tail(*logs: Path, offset: int = 0) -> str:
    """Return the last non-empty lines of the concatenated logs, which may be missing, after byte `offset` of each."""
    text = ""
    for log in logs:
        with contextlib.suppress(OSError), log.open("rb") as file:
            file.seek(max(offset, file.seek(0, os.SEEK_END) - 16_384))
            text += file.read().decode(errors="replace")
    return "\n".join([line for line in text.splitlines() if line.strip()][-20:])


class RepeatCollapser:
    """Wraps a renderer so that a warning or error is logged once per minute, however often it repeats.

    The last of the omitted repeats is logged with their number, as `repeated`, with the first event after that minute.
    """

    def __init__(self, render: Processor, clock: Callable[[], float] = time.monotonic) -> None:
        self._render = render
        self._clock = clock
        self._recent: dict[str, tuple[float, EventDict]] = {}
        """When each warning was last logged, oldest first, and its latest repeat."""

    def __call__(self, logger: WrappedLogger, method: str, event: EventDict) -> str:
        now = self._clock()
        events = self._expire(now)
        if not self._is_repeat(event, now):
            events.append(event)
        if not events:
            from structlog import DropEvent  # not at start-up: commands that only read a log do not need it

            raise DropEvent
        return "\n".join(str(self._render(logger, method, one)) for one in events)

    def _is_repeat(self, event: EventDict, now: float) -> bool:
        """Track a warning or error, and return whether it was logged within the last minute."""
        if event.get("level") not in ("warning", "error"):
            return False
        key = repr([item for item in event.items() if item[0] not in _VARYING])
        if key not in self._recent:
            self._recent[key] = now, {}
            return False
        logged_at, repeat = self._recent[key]
        self._recent[key] = logged_at, {**event, "repeated": repeat.get("repeated", 0) + 1}
        return True

    def _expire(self, now: float) -> list[EventDict]:
        """Forget the warnings whose minute has passed, and return the summaries of their repeats."""
        summaries = []
        while self._recent:
            key, (logged_at, repeat) = next(iter(self._recent.items()))
            if now - logged_at < REPEAT_WINDOW_S and len(self._recent) < MAX_TRACKED:
                break
            del self._recent[key]
            if repeat:
                summaries.append(repeat)
        return summaries
