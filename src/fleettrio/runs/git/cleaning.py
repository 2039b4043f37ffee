"""Make a folder hold exactly the files of a commit, and rewrite only those that may differ."""

import functools
import hashlib
import os
import struct
import time
from collections.abc import Iterator
from pathlib import Path

from fleettrio.git.scratch_repository import SUBMODULE
from fleettrio.runs.git.command import Git, GitError
from fleettrio.runs.git.objects import Objects, hash_name
from fleettrio.runs.git.worktree_files import delete

_NEVER_KEPT = (".gitignore", "__pycache__", "*.pyc")
"""An untracked `.gitignore` would protect a task's files. Python uses stale bytecode if the size and second match."""
_SECOND_NS = 10**9
_MARGIN_NS = 2 * _SECOND_NS
_FOLDER = "040000"
_INDEX_START = b"DIRC\0\0\0\2"
_TIMES = struct.Struct(">4I")
"""The start of an entry of the index: the seconds and nanoseconds of the file's ctime and mtime."""


class Layout:
    """The paths of a commit."""

    def __init__(self, git: Git, commit: str) -> None:
        self.commit = commit
        self.files: set[str] = set()
        self.folders: set[str] = set()
        self.submodules: dict[str, str] = {}
        self.attributes: dict[str, str] = {}
        """The versions of the `.gitattributes`, which decide how the other files are written."""
        for entry in git.fields("ls-tree", "-r", "-t", commit):
            version, _, name = entry.partition("\t")
            mode = version[:6]
            if mode == SUBMODULE:
                self.submodules[name] = version.split()[2]
            else:
                (self.folders if mode == _FOLDER else self.files).add(name)
            if name.endswith(".gitattributes"):
                self.attributes[name] = version


@functools.lru_cache(2)
def layout_of(objects: Objects, commit: str) -> Layout:
    """Return a layout that is shared. Most tasks start from the same commit, and one other is checked in between."""
    return Layout(objects.git, commit)


def check_out(git: Git, layout: Layout, since_ns: int, *, warm: bool) -> None:
    """Restore the worktree of `git`, whose index is from `since_ns`. With `warm`, keep ignored files."""
    _sweep(git.cwd, layout, since_ns, warm=warm)
    git("read-tree", "--reset", "-u", layout.commit)
    while warm and ".gitignore" in git("clean", "-ffd", *(f"--exclude=!{pattern}" for pattern in _NEVER_KEPT)):
        pass


def renew(git: Git, layout: Layout, since_ns: int) -> None:
    """Give the files that were not written since then new times, as in a fresh clone.

    A cache outside the checkout, such as uv's, would otherwise skip a build whose output has been cleaned away. The new
    times lie just before this second, since git reads a file again for as long as it is not older than the index.

    git would read every file to refresh the index. So an entry that had its file's exact times gets the new ones here.
    """
    new_ns = time.time_ns() // _SECOND_NS * _SECOND_NS - 1
    top = git.cwd
    index = Path(git.env["GIT_INDEX_FILE"])
    id_bytes = len(layout.commit) // 2
    data = bytearray(index.read_bytes()[:-id_bytes])
    needs_refresh = False
    for at, name in _entries(data, id_bytes):
        if name in layout.files and (status := os.lstat(path := f"{top}/{name}")).st_mtime_ns < since_ns:
            os.utime(path, ns=(new_ns, new_ns), follow_symlinks=False)
            if _TIMES.unpack_from(data, at) == _times(status):
                _TIMES.pack_into(data, at, *_times(os.lstat(path)))
            else:
                needs_refresh = True
    index.write_bytes(data + hashlib.new(hash_name(layout.commit), data).digest())
    if needs_refresh:
        git("update-index", "-q", "--ignore-submodules", "--refresh")


def _entries(index: bytearray, id_bytes: int) -> Iterator[tuple[int, str]]:
    """Yield the offset and the path of each entry, as `gitformat-index` describes them for version 2."""
    if not index.startswith(_INDEX_START):
        raise GitError("the index has another version than 2")
    at = 12
    for _ in range(int.from_bytes(index[8:at])):
        end = index.index(0, name_at := at + 42 + id_bytes)
        yield at, os.fsdecode(bytes(index[name_at:end]))
        at += (end - at) // 8 * 8 + 8


def _times(status: os.stat_result) -> tuple[int, ...]:
    return divmod(status.st_ctime_ns, _SECOND_NS) + divmod(status.st_mtime_ns, _SECOND_NS)


def _sweep(top: Path, layout: Layout, since_ns: int, *, warm: bool) -> None:
    """Delete what the commit lacks, and the touched files that git would take for unchanged.

    git restores a file that was touched in any way, even only in its mode, unless it had written it in the same second.
    Then it also changed the file's folder, so the files of other folders need no look. Only the commit's folders are
    entered, so the depth of others does not matter. They all get the mode of `top`.
    """
    mode = top.stat().st_mode
    pending = [""]
    while pending:
        prefix = pending.pop()
        folder = f"{top}/{prefix}"
        status = os.stat(folder)
        if status.st_mode != mode:
            os.chmod(folder, mode)
        is_recent = status.st_ctime_ns >= since_ns - _MARGIN_NS
        for entry in list(os.scandir(folder)):
            name = prefix + entry.name
            is_folder = entry.is_dir(follow_symlinks=False)
            if name in layout.files:
                if is_folder or (is_recent and entry.stat(follow_symlinks=False).st_ctime_ns >= since_ns):
                    delete(top / name)
            elif is_folder and name in layout.folders:
                pending.append(f"{name}/")
            elif not warm or entry.name in (".git", ".gitattributes") or name in layout.submodules:
                delete(top / name)
