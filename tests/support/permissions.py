"""Make file permissions apply to a test, even if root runs it."""

import contextlib
import ctypes
import os

_VERSION_3 = 0x20080522


@contextlib.contextmanager
def denied(path, mode=0o000):
    """Give `path` this mode, and make the calling thread an ordinary user, who cannot override it."""
    before = path.stat().st_mode
    path.chmod(mode)
    try:
        with _without_capabilities() if os.geteuid() == 0 else contextlib.nullcontext():
            yield
    finally:
        path.chmod(before)


@contextlib.contextmanager
def _without_capabilities():
    libc = ctypes.CDLL(None)
    header = (ctypes.c_uint32 * 2)(_VERSION_3, 0)
    sets = (ctypes.c_uint32 * 6)()  # effective, permitted and inheritable, for the low and the high bits
    assert libc.capget(header, sets) == 0
    reduced = (ctypes.c_uint32 * 6)(0, *sets[1:])
    assert libc.capset(header, reduced) == 0
    try:
        yield
    finally:
        assert libc.capset(header, sets) == 0
