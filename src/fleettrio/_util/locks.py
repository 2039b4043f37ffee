"""File locks that record their holder's pid. The kernel releases them however the process exits."""

from __future__ import annotations

import fcntl
from pathlib import Path

__all__ = ("lock_holder", "lock_path")


def lock_path(path: Path) -> Path:
    return path.with_name(f"{path.name}.lock")


def lock_holder(path: Path) -> int | None:
    """Return the pid of the process that holds the lock for `path`: None if it is free, 0 if unknown."""
    try:
        with lock_path(path).open("rb") as lock:
            try:
                fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
            except BlockingIOError:
                pid = lock.read(32).strip()
                return int(pid) if pid.isdigit() else 0
    except OSError:
        pass
    return None
