"""Which files git tracks. An answer is reused for as long as the worktree's index and HEAD stay the same."""

import contextlib
import functools
import os
from collections.abc import Hashable

from fleettrio.daemon.git.head import read_head

_CHECKSUM_BYTES = 20


def answers_for(tree: str) -> dict[str, bool]:
    """Return the known answers for the current index, to which the caller may add. Blocks on disk I/O.

    Add an answer only if this returns the same object before and after git gave it. If the index's version cannot be
    told, each call returns a new object.
    """
    if (head := read_head(tree)) is None:
        return {}
    with contextlib.suppress(OSError), contextlib.ExitStack() as opened:
        path = f"{head.git_dir}/index"
        if os.path.isfile(path):
            fd = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_NOFOLLOW | os.O_CLOEXEC)
            opened.callback(os.close, fd)
            info = os.fstat(fd)
            checksum = os.pread(fd, _CHECKSUM_BYTES, info.st_size - _CHECKSUM_BYTES)
            if any(checksum):  # it is zero with `index.skipHash`
                return _answers((head, checksum, info.st_ino, info.st_ctime_ns))
    return {}


@functools.lru_cache(maxsize=64)
def _answers(_version: Hashable) -> dict[str, bool]:
    return {}
