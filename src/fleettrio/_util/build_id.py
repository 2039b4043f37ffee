"""Identify the installed code. The version cannot, because every commit between two releases has the same one."""

import os
import zlib

_SOURCES = (".py", ".toml", ".json", ".js")
_SKIPPED = frozenset({"__pycache__", "bench", "bridge", "dashboard", "demo", "testing"})
"""The top-level folders that the daemon never loads, apart from `bridge/amq`."""
_cached: list[str] = []
"""`functools` is too slow to import for `status`."""


def build_id() -> str:
    """Return a checksum of the source files that the daemon may load, as they were at the first call.

    A checkout and every installation made from it have the same id, with or without the compiled extension.
    """
    if not _cached:
        package = os.path.dirname(os.path.dirname(__file__))
        own = _checksum(package, set(os.listdir(package)) - _SKIPPED, 0)
        _cached.append(f"{_checksum(f'{package}/bridge', {'amq'}, own):08x}")
    return _cached[0]


def _checksum(folder: str, names: set[str], checksum: int) -> int:
    for name in sorted(names):
        path = f"{folder}/{name}"
        try:
            if name.endswith(_SOURCES):
                checksum = _file_checksum(path, checksum)
            elif name.isidentifier():
                checksum = _checksum(path, set(os.listdir(path)) - {"__pycache__"}, checksum)
        except OSError:
            continue  # not a folder, or removed by an upgrade that is under way
    return checksum


def _file_checksum(path: str, checksum: int) -> int:
    descriptor = os.open(path, os.O_RDONLY)  # a file object takes a third longer, and `status` reads every file
    try:
        while data := os.read(descriptor, 65_536):
            checksum = zlib.crc32(data, checksum)
    finally:
        os.close(descriptor)
    return checksum
