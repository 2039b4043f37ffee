"""Open paths that an untrusted party chose, without following symlinks. Failures raise `OSError`.

Each component is opened relative to its parent, so nothing outside the root can be reached, even if files are moved
concurrently.
"""

import contextlib
import os
import stat
from collections.abc import Iterable

_FLAGS = os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC
_SEARCH_ONLY = getattr(os, "O_PATH", 0)
"""Lets a folder be opened without permission to list it."""


class NotRegularFile(OSError):
    """A name belongs to another type of file. `found` describes it."""

    def __init__(self, found: os.stat_result) -> None:
        super().__init__(None, "not a regular file")
        self.found = found


def open_folders(root: str, names: Iterable[str], opened: contextlib.ExitStack) -> list[int]:
    """Open `root` and then each of `names` inside the previous one. Return the descriptors, which `opened` closes."""
    descriptors: list[int] = []
    for name in (root, *names):
        parent = descriptors[-1] if descriptors else None
        descriptors.append(os.open(name, _FLAGS | os.O_DIRECTORY | _SEARCH_ONLY, dir_fd=parent))
        opened.callback(os.close, descriptors[-1])
    return descriptors


def open_regular(name: str, dir_fd: int | None, opened: contextlib.ExitStack) -> int:
    """Open a regular file for reading. Nothing else is opened: a pipe could block, and a device have side effects."""
    _check(os.stat(name, dir_fd=dir_fd, follow_symlinks=False))
    descriptor = os.open(name, _FLAGS | os.O_NONBLOCK | os.O_NOCTTY, dir_fd=dir_fd)
    opened.callback(os.close, descriptor)
    _check(os.fstat(descriptor))
    return descriptor


def _check(found: os.stat_result) -> None:
    if not stat.S_ISREG(found.st_mode):
        raise NotRegularFile(found)
