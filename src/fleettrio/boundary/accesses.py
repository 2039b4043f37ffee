"""Watch which closed files are used while a command runs outside the boundary.

Inside, many programs take a closed file for a missing one, so their output does not name it.
"""

import collections
import contextlib
import ctypes
import os
import struct
from collections.abc import Iterable, Iterator
from typing import Self

from fleettrio.boundary.places import is_below
from fleettrio.boundary.rules import Boundary

_CLOSE_WRITE, _CLOSE_NOWRITE, _IS_FOLDER = 0x8, 0x10, 0x4000_0000
_CHANGE_FOLDER = 0x3C0
"""Making, moving or removing an entry."""
_HEADER = struct.Struct("iIII")
_MAX_FOLDERS = 4_000
"""A user may have as few as 8,192 watches."""
_PIECE = 2**16


class Accesses:
    """Watches the `first` folders, and the closed ones from the top down. It sees other processes' accesses too."""

    def __init__(self, boundary: Boundary, first: Iterable[str], ignored: Iterable[str]) -> None:
        self._boundary = boundary
        self._libc = ctypes.CDLL(None)
        self._events = self._libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)
        self._folders: dict[int, str] = {}
        ignored = [*ignored]
        for folder in (*first, *self._closed_folders(ignored)):
            if not (boundary.may_write(folder) or is_below(folder, ignored)):
                self._watch(folder)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        if self._events >= 0:
            os.close(self._events)

    def take(self) -> dict[str, str]:
        """Return `read` or `write` for each path whose use since the previous call the boundary would have denied."""
        denied: dict[str, str] = {}
        for path, mask in dict.fromkeys(self._read_events()):
            is_change = bool(mask & (_CLOSE_WRITE | _CHANGE_FOLDER))
            if is_change and not self._boundary.may_write(path):
                denied[path] = "write"
            elif not mask & _IS_FOLDER and self._boundary.hides(path):
                denied.setdefault(path, "read")
        return denied

    def _closed_folders(self, ignored: list[str]) -> Iterator[str]:
        pending = collections.deque(filter(os.path.isdir, dict.fromkeys(self._boundary.hide)))
        for _ in range(_MAX_FOLDERS):
            if not pending:
                return
            folder = pending.popleft()
            yield folder
            if self._boundary.hides(folder) and not is_below(folder, ignored):
                with contextlib.suppress(OSError), os.scandir(folder) as entries:
                    pending += sorted(entry.path for entry in entries if entry.is_dir(follow_symlinks=False))

    def _watch(self, folder: str) -> None:
        mask = _CLOSE_WRITE | _CHANGE_FOLDER
        if self._boundary.hides(folder):  # a toolchain's reads would fill the queue
            mask |= _CLOSE_NOWRITE
        number = self._libc.inotify_add_watch(self._events, os.fsencode(folder), mask)
        if number >= 0:
            self._folders[number] = folder

    def _read_events(self) -> Iterator[tuple[str, int]]:
        with contextlib.suppress(OSError):  # the queue is empty
            while data := os.read(self._events, _PIECE):
                at = 0
                while at < len(data):
                    number, mask, _, size = _HEADER.unpack_from(data, at)
                    at += _HEADER.size + size
                    name = os.fsdecode(data[at - size : at].rstrip(b"\0"))
                    if name and number in self._folders:
                        yield os.path.join(self._folders[number], name), mask
