"""Keep the daemon's log small: rotate its file, and collapse repeated warnings."""

from __future__ import annotations

import contextlib
import itertools
import os
import stat
import time
from collections.abc import Callable, Sequence
from pathlib import Path

from structlog import DropEvent
from structlog.typing import EventDict, Processor, WrappedLogger

__all__ = ("RepeatCollapser", "RotatingFile")

MAX_BYTES = 10 * 1024 * 1024
OLDER_FILES = 2
REPEAT_WINDOW_S = 60.0
MAX_TRACKED = 256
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
        names = [str(self._path), *(f"{self._path}.{number}" for number in range(1, OLDER_FILES + 1))]
        for newer, older in reversed([*itertools.pairwise(names)]):
            with contextlib.suppress(FileNotFoundError):
                os.replace(newer, older)
        previous, self._file = self._file, self._open()
        os.close(previous)
        for follower in self._followers:
            os.dup2(self._file, follower)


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
