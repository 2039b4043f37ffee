"""File locks that record their holder's pid. The kernel releases them however the process exits."""

import contextlib
import fcntl
import os
import time
from pathlib import Path

_POLL_S = 0.05


def lock_path(path: Path) -> Path:
    return path.with_name(f"{path.name}.lock")


def take_lock(path: Path, *, wait_s: float = 0.0) -> contextlib.AbstractContextManager[object]:
    """Take the lock for `path`, and return a context manager that releases it.

    Raise `BlockingIOError` if another process still holds it after `wait_s`, and `OSError` if it cannot be opened.
    """
    deadline = time.monotonic() + wait_s
    with contextlib.ExitStack() as held:
        handle = os.open(lock_path(path), os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600)
        # Never unlink the file: a process that has already opened it would lock an inode that no one else can see.
        held.callback(os.close, handle)
        while not try_lock(handle):
            if time.monotonic() >= deadline:
                raise BlockingIOError(f"another process holds {lock_path(path)}")
            time.sleep(_POLL_S)
        with contextlib.suppress(OSError):  # a full disk must not prevent start-up
            os.ftruncate(handle, 0)
            os.write(handle, f"{os.getpid()}\n".encode())
        return held.pop_all()


def try_lock(handle: int) -> bool:
    """Try to lock an open file or folder. Closing the descriptor releases the lock."""
    try:
        fcntl.flock(handle, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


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
