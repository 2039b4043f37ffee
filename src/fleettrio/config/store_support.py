"""What the store needs from a machine: a recent SQLite and a local disk."""

import os
import sqlite3
from pathlib import Path

from fleettrio.config.paths import filesystem_of
from fleettrio.errors import StoreError

OLDEST_SQLITE = (3, 34)
"""The version of RHEL 9, whose Python uses the system's library."""
_ONCE_ACCEPTED_SQLITE = (3, 33)
_ONCE_ACCEPTED = frozenset({"afpfs", "lustre", "gpfs", "beegfs", "fuse.ceph-fuse"})
"""Earlier releases created stores with these, and those stores must still open."""
_NETWORK = _ONCE_ACCEPTED | {
    "nfs",
    "nfs4",
    "cifs",
    "smb3",
    "smbfs",
    "9p",
    "afs",
    "ceph",
    "fuse.sshfs",
    "fuse.glusterfs",
}
"""Filesystems whose locks and shared memory SQLite's WAL cannot rely on."""


def filesystem_problem(path: str, kind: str, *, exists: bool) -> str:
    """Return why a store cannot be at `path`, on a filesystem of this type. It is empty if it can."""
    if kind in _NETWORK and not (exists and kind in _ONCE_ACCEPTED):
        return f"{path} is on a network filesystem ({kind}), where SQLite can lose or corrupt data"
    return ""


def require_store_support(path: Path, *, as_new: bool = False) -> None:
    """Raise `StoreError` unless this Python can keep a store at `path`, which need not exist."""
    exists = os.path.exists(path) and not as_new
    if sqlite3.sqlite_version_info < (_ONCE_ACCEPTED_SQLITE if exists else OLDEST_SQLITE):
        raise StoreError(
            "fleettrio needs SQLite {}.{} or newer, but its Python has {}".format(
                *OLDEST_SQLITE, sqlite3.sqlite_version
            ),
            hint="reinstall it with a Python that has its own SQLite, as `uv tool install --managed-python` does",
        )
    if problem := filesystem_problem(str(path), filesystem_of(path), exists=exists):
        raise StoreError(problem, hint="export FLEETTRIO_HOME in your login shell, with a directory on a local disk")
