"""Identify the installed code. The version cannot, because every commit between two releases has the same one."""

from __future__ import annotations

import functools
import os
import zlib

__all__ = ("build_id",)

_SOURCES = (".py", ".toml", ".json", ".js")
_SKIPPED = frozenset({"__pycache__", "bench", "bridge", "dashboard", "demo", "testing"})
"""The top-level folders that the daemon never loads, apart from `bridge/amq`."""


@functools.cache
def build_id() -> str:
    """Return a checksum of the source files that the daemon may load, as they were at the first call.

    A checkout and every installation made from it have the same id, with or without the compiled extension.
    """
    package = os.path.dirname(os.path.dirname(__file__))
    own = _checksum(package, set(os.listdir(package)) - _SKIPPED, 0)
    return f"{_checksum(f'{package}/bridge', {'amq'}, own):08x}"


def _checksum(folder: str, names: set[str], checksum: int) -> int:
    for name in sorted(names):
        path = f"{folder}/{name}"
        try:
            if name.endswith(_SOURCES):
                with open(path, "rb", buffering=0) as file:
                    checksum = zlib.crc32(file.read(), checksum)
            elif name.isidentifier():
                checksum = _checksum(path, set(os.listdir(path)) - {"__pycache__"}, checksum)
        except OSError:
            continue  # not a folder, or removed by an upgrade that is under way
    return checksum
