"""Allow one daemon per store, using a file lock that the kernel releases however the process exits."""

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path

from fleettrio._util.locks import lock_holder, lock_path, take_lock
from fleettrio.config.store_support import require_store_support
from fleettrio.daemon.store.errors import store_error
from fleettrio.errors import StoreError


def open_store_file(path: Path) -> int:
    """Open or create the store or a file next to it, and return its descriptor. May raise `StoreError`."""
    try:
        return os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW, 0o600)
    except OSError as error:
        raise store_error(error, f"opening {path}") from error


@contextlib.contextmanager
def hold_lock(path: Path) -> Iterator[None]:
    """Hold the lock for the store at `path`. Raise `StoreError` immediately if another process holds it."""
    require_store_support(path)
    try:
        lock = take_lock(path)
    except BlockingIOError:
        raise StoreError(
            f"another fleettrio daemon (pid {lock_holder(path) or 'unknown'}) holds {path}",
            reason="locked",
            hint="use the running daemon, stop it with `fleettrio down`, or set a different FLEETTRIO_HOME",
        ) from None
    except OSError as error:
        raise store_error(error, f"opening {lock_path(path)}") from error
    with lock:
        yield
