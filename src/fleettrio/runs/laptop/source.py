"""Identify the caller's clone and task file, in a way that survives moving the clone."""

import contextlib
import hashlib
import os
import secrets
from pathlib import Path

from fleettrio._util.files import locked, write_atomic
from fleettrio.git.scratch_repository import ScratchRepository

_FILE = "fleettrio-clone"
"""Has the worktree's id, a space, and the path at which this file was last seen."""


def source_of(repo: ScratchRepository, file: Path | None) -> str:
    """Return `RunRequest.source` for a task file, whose path has no symlinks."""
    return f"{_clone_id(repo.git_dir)}/{file_id(repo, file) if file else ''}"


def file_id(repo: ScratchRepository, file: Path) -> str:
    """Return what identifies a task file in every worktree of the clone."""
    tree = repo.tree.resolve()
    return _digest(file.relative_to(tree) if file.is_relative_to(tree) else file)


def file_of(source: str) -> str:
    """Return the `file_id` in a source, or "" for a stream."""
    return source.partition("/")[2]


def _clone_id(git_dir: Path) -> str:
    path = git_dir / _FILE
    try:
        with locked(git_dir):
            clone, earlier = _read(path)
            if earlier != path:
                if not clone or (_read(earlier)[0] == clone and not earlier.samefile(path)):  # it is new, or a copy
                    clone = secrets.token_hex(8)
                draft = path.with_suffix(f".{secrets.token_hex(4)}")
                write_atomic(path, os.fsencode(f"{clone} {path}"), draft, replace=True)
    except OSError:  # the clone is read-only
        return _digest(git_dir)
    return clone


def _read(path: Path) -> tuple[str, Path]:
    with contextlib.suppress(OSError, ValueError):
        clone, earlier = path.read_bytes().split(b" ", 1)
        return bytes.fromhex(clone.decode()).hex(), Path(os.fsdecode(earlier))
    return "", Path()


def _digest(path: Path) -> str:
    return hashlib.sha256(os.fsencode(path)).hexdigest()[:16]
