"""Save and restore runs, in pieces, because a repository need not fit in memory. Checkouts are left out.

Invariants:
1. A runner only adds objects, and before anything names them. The database is read first and the objects last, so
   every commit that a backup names is in it.
2. The database is saved last, so a run that is removed meanwhile is not restored.
3. A run that the home still has is at least as new as the backup's, and is kept.
"""

import contextlib
import errno
import io
import os
import re
import stat
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import BinaryIO

import msgspec

from fleettrio._util.files import exists, is_folder, make_folder, sync_files, sync_folder
from fleettrio.deploy.backup.saving import unreadable
from fleettrio.errors import FleetTrioError
from fleettrio.runs.git.worktree_files import delete
from fleettrio.runs.host.store import DATABASE, RunStore, is_denied, run_folders
from fleettrio.runs.host.upkeep import describe, excuse_attempts, unsaved_work
from fleettrio.runs.model.records import RunError

PIECE_BYTES = 2**20
_NAME = re.compile(rb"[0-9A-Za-z]+/(run\.db|(repo\.git|include)(/(?!\.\.(/|\Z))[^/\0]+)*)")


class _Piece(msgspec.Struct, omit_defaults=True):
    """A folder, the next part of a file, or a hard link. Names are relative to the folder of all runs."""

    name: bytes
    mode: int
    data: bytes = b""
    link_to: bytes = b""


def save_runs(runs_dir: Path, warnings: list[str]) -> Iterator[bytes]:
    """Yield the pieces of every run, and add a warning for each that is damaged. May raise `FleetTrioError`."""
    saved: dict[tuple[int, str], bytes] = {}
    try:
        for folder in run_folders(runs_dir):
            if is_denied(folder):
                raise PermissionError(errno.EACCES, os.strerror(errno.EACCES), str(folder))
            if unsaved := unsaved_work(folder):
                warnings.append(f"left out a part of a run: {unsaved}")
            try:
                yield from map(msgspec.msgpack.encode, _save(RunStore(folder), saved))
            except RunError as error:
                warnings.append(f"left out a run: {error}")
    except OSError as error:
        raise unreadable(error.filename or runs_dir, error) from None


def _save(store: RunStore, saved: dict[tuple[int, str], bytes]) -> Iterator[_Piece]:
    """Yield one run. `saved` has the objects that runs of one project share, so that each is saved once."""
    folder = store.folder
    with store.transaction(writes=False) as database:
        store.run()
        if database.execute("PRAGMA integrity_check(1)").fetchone() != ("ok",):
            raise RunError("store", f"{folder / DATABASE} is damaged")
        image = database.serialize()
    for path in _walk(folder / "include", folder / "repo.git"):
        name = os.fsencode(path.relative_to(folder.parent))
        with contextlib.suppress(FileNotFoundError):  # a temporary file
            found = path.lstat()
            original = saved.get((found.st_ino, path.name), b"") if found.st_nlink > 1 else b""
            if original or stat.S_ISDIR(found.st_mode):
                yield _Piece(name, found.st_mode, link_to=original)
            elif stat.S_ISREG(found.st_mode):
                with path.open("rb") as file:
                    yield from _split(name, found.st_mode, file)
                if found.st_nlink > 1:
                    saved[found.st_ino, path.name] = name
    if exists(folder):
        yield from _split(os.fsencode(f"{folder.name}/{DATABASE}"), 0o600, io.BytesIO(image))


def _walk(*paths: Path) -> Iterator[Path]:
    for path in paths:
        yield path
        if not path.is_symlink() and is_folder(path):
            with contextlib.suppress(FileNotFoundError):
                yield from _walk(*sorted(path.iterdir(), key=lambda child: child.name == "objects"))


def _split(name: bytes, mode: int, file: BinaryIO) -> Iterator[_Piece]:
    yield _Piece(name, mode, file.read(PIECE_BYTES))
    while data := file.read(PIECE_BYTES):
        yield _Piece(name, mode, data)


def restore_runs(runs_dir: Path, pieces: Iterable[bytes]) -> list[str]:
    """Add the runs that the home lacks, once all pieces have been read. Return a line of output for each run.

    The caller holds the store's lock. May raise `FleetTrioError` or `OSError`.
    """
    draft = runs_dir / ".restoring"
    lines = []
    delete(draft)
    try:
        for piece in pieces:
            _write(draft, piece)
        for folder in run_folders(draft):
            target = runs_dir / folder.name
            if target.exists():
                lines.append(f"kept {target} instead of the backup's copy")
                continue
            excuse_attempts(RunStore(folder))
            lines.append(f"restored without checkouts: {describe(RunStore(folder).run())}")
            sync_files(_walk(folder))
            folder.rename(target)
            sync_folder(runs_dir)
    finally:
        delete(draft)
    return lines


def _write(draft: Path, data: bytes) -> None:
    hint = "name a file that `fleettrio backup` wrote; if a newer release wrote this one, upgrade first"
    try:
        piece = msgspec.msgpack.decode(data, type=_Piece)
    except ValueError as error:
        raise FleetTrioError(f"cannot read the runs in the backup: {error}", hint=hint) from None
    if not (_NAME.fullmatch(piece.name) and _NAME.fullmatch(piece.link_to or piece.name)):
        raise FleetTrioError(f"the backup names a file that is no part of a run: {piece.name[:200]!a}", hint=hint)
    path = draft / os.fsdecode(piece.name)
    make_folder(path.parent)
    if stat.S_ISDIR(piece.mode):
        path.mkdir(0o700)
    elif piece.link_to:
        path.hardlink_to(draft / os.fsdecode(piece.link_to))
    else:
        with path.open("ab") as file:
            file.write(piece.data)
        path.chmod(piece.mode & 0o755 | 0o600)
