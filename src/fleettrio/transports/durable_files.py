"""File operations that let a program's state and output outlast a killed daemon or a full disk."""

import functools
import os
import sys
from collections.abc import Callable
from pathlib import Path

RECORD_BYTES = 4_096
_KEEP_SIZE = 1


def save_record(path: Path, record: bytes) -> None:
    """Overwrite a file with a JSON record of at most `RECORD_BYTES`. Raises `OSError`.

    A single write of fixed length needs no new space. It is atomic except on power loss, which the program that the
    record describes does not survive either.
    """
    file = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_NOFOLLOW | os.O_CLOEXEC, 0o600)
    try:
        os.write(file, record.ljust(RECORD_BYTES))
    finally:
        os.close(file)


def reserve_space(file: int, size: int) -> bool:
    """Allocate `size` bytes beyond the end of an open file, so that appending them works on a full disk.

    Return whether that succeeded. Only Linux is supported.
    """
    return sys.platform == "linux" and _fallocate()(file, _KEEP_SIZE, os.fstat(file).st_size, size) == 0


@functools.cache
def _fallocate() -> Callable[[int, int, int, int], int]:
    import ctypes  # `os.posix_fallocate` would extend the file

    libc = ctypes.CDLL(None)
    function = getattr(libc, "fallocate64", None) or libc.fallocate
    function.argtypes = (ctypes.c_int, ctypes.c_int, ctypes.c_int64, ctypes.c_int64)
    return function
