"""What the store needs from a machine: a recent SQLite and a local disk."""

from __future__ import annotations

import sqlite3
from pathlib import Path

from fleettrio.config.paths import filesystem_of
from fleettrio.errors import StoreError

__all__ = ("OLDEST_SQLITE", "filesystem_problem", "require_store_support")

OLDEST_SQLITE = (3, 34)
"""The version of RHEL 9, whose Python uses the system's library."""
_NETWORK = frozenset(
    {"nfs", "nfs4", "cifs", "smb3", "smbfs", "afpfs", "9p", "afs", "ceph", "lustre", "gpfs", "beegfs"}
    | {"fuse.sshfs", "fuse.glusterfs", "fuse.ceph-fuse"}
)
"""Filesystems whose locks and shared memory SQLite's WAL cannot rely on."""


def filesystem_problem(path: str, kind: str) -> str:
    """Return why a store cannot be at `path`, on a filesystem of this type. It is empty if it can."""
    if kind in _NETWORK:
        return f"{path} is on a network filesystem ({kind}), where SQLite can lose or corrupt data"
    return ""


def require_store_support(path: Path) -> None:
    """Raise `StoreError` unless this Python can keep a store at `path`, which need not exist."""
    if sqlite3.sqlite_version_info < OLDEST_SQLITE:
        raise StoreError(
            "fleettrio needs SQLite {}.{} or newer, but its Python has {}".format(
                *OLDEST_SQLITE, sqlite3.sqlite_version
            ),
            hint="reinstall it with a Python that has its own SQLite, as `uv tool install --managed-python` does",
        )
    if problem := filesystem_problem(str(path), filesystem_of(path)):
        raise StoreError(problem, hint="export FLEETTRIO_HOME in your login shell, with a directory on a local disk")
