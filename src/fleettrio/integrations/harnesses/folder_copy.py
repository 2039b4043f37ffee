"""The lasting copy of a client's folder, in which the agents of all runs on this host work.

Agents can put anything there at any time, including symlinks. So an entry is only ever replaced as a whole, by renames
from and to a folder that they cannot write.
"""

import contextlib
import hashlib
import os
import stat
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
lazy import shutil

import msgspec

from fleettrio._util.files import locked, make_folder, remove_tree, write_atomic
from fleettrio.config.paths import resolve_paths

_NOT_COPIED = (".git",)


class ClientFolder(msgspec.Struct, frozen=True, kw_only=True):
    """A client's folder, in place of which a run's agents get a copy."""

    locate: Callable[[Mapping[str, str]], Path]
    """Return the user's."""
    copy_name: str
    """Its path in the folder that the host keeps for this client."""


class FolderCopy:
    """The methods that write need the lock, and raise `OSError`."""

    def __init__(self, own: ClientFolder, env: Mapping[str, str]) -> None:
        self.env = env
        self.source = own.locate(env)
        resolved = Path(os.path.realpath(self.source))
        # Each of a user's folders has its own copy, since it may be that of another account.
        name = f"{self.source.name.lstrip('.')}-{hashlib.sha256(bytes(resolved)).hexdigest()[:8]}"
        self.private = Path(os.path.realpath(resolve_paths(env).state_dir), "clients", name)
        """Holds the copy, and is itself closed to agents."""
        self.folder = self.private / own.copy_name
        self._staging = self.private / "staging"

    @contextlib.contextmanager
    def locked(self) -> Iterator[None]:
        with locked(self.private):
            make_folder(self.folder)
            yield

    def write(self, target: Path, data: bytes) -> None:
        """Make `target` a private file with these contents."""
        with self.replacing(target) as new:
            write_atomic(new, data, new.with_name("partial"), replace=True)

    def remove(self, target: Path) -> None:
        if os.path.lexists(target):
            with self.replacing(target):
                pass

    def mirror(self, source: Path, target: Path) -> None:
        """Make `target` equal to the user's file or folder, which may be missing. The user's symlinks are followed."""
        wanted = dict(_entries(source, follows=True))
        present = dict(_entries(target, follows=False))
        if _summary(wanted) == _summary(present):
            return
        with self.replacing(target) as new:
            for name, status in wanted.items():
                if stat.S_ISDIR(status.st_mode):
                    (new / name).mkdir(0o700)
                else:
                    shutil.copy2(source / name, new / name)

    @contextlib.contextmanager
    def replacing(self, target: Path) -> Iterator[Path]:
        """Yield the path at which to build the replacement, if there is to be one."""
        if self._staging.exists():  # after a crash
            remove_tree(self._staging)
        self._staging.mkdir(0o700)
        new = self._staging / "new"
        try:
            yield new
            is_real_folder = target.is_dir() and not target.is_symlink()
            if is_real_folder or not new.is_file():  # otherwise one rename does it, and no reader misses the file
                with contextlib.suppress(FileNotFoundError):
                    target.rename(self._staging / "old")
            if new.exists():
                new.rename(target)
        finally:
            remove_tree(self._staging)


def _entries(
    path: Path, *, follows: bool, name: str = ".", above: tuple[os.stat_result, ...] = ()
) -> Iterator[tuple[str, os.stat_result]]:
    """Yield a tree, each folder before its contents. If it `follows` symlinks, omit all that cannot be copied."""
    try:
        status = path.stat(follow_symlinks=follows)
        is_folder = stat.S_ISDIR(status.st_mode)
        names = os.listdir(path) if is_folder else []
    except OSError:
        return

    is_loop = any(os.path.samestat(status, folder) for folder in above)
    is_readable_file = stat.S_ISREG(status.st_mode) and os.access(path, os.R_OK)
    if follows and (is_loop or not (is_folder or is_readable_file)):
        return

    yield name, status
    for child in names:
        if child not in _NOT_COPIED:
            yield from _entries(path / child, follows=follows, name=f"{name}/{child}", above=(*above, status))


def _summary(entries: Mapping[str, os.stat_result]) -> dict[str, tuple[int, ...]]:
    return {
        name: () if stat.S_ISDIR(status.st_mode) else (status.st_mode, status.st_size, status.st_mtime_ns)
        for name, status in entries.items()
    }
