"""Read the files of commits, and derive commits, without a checkout and in bounded memory."""

import contextlib
import io
import posixpath
import tempfile
from collections.abc import Collection, Iterable, Iterator
from pathlib import Path
from typing import IO

from fleettrio._util.usertext import escaped
from fleettrio.runs.git.command import Change, Git, lines, terminated
from fleettrio.runs.git.objects import Objects

_BLOB_LIMIT = 512 * 1024
_LINE_LIMIT = 15_000
_DEPTH_LIMIT = 100


class Blobs:
    """Texts by object id, which wait in the file `spool`."""

    def __init__(self, git: Git, spool: IO[bytes], limit: int = _BLOB_LIMIT) -> None:
        self._limit = limit
        self.git = git
        self._spool = spool
        self._places: dict[str, tuple[int, int] | None] = {}

    def load(self, ids: Iterable[str]) -> None:
        """Fetch any number of blobs with two processes."""
        wanted = dict.fromkeys(one for one in ids if one not in self._places and one.strip("0"))
        if not wanted:
            return
        self._places |= wanted
        at = self._spool.seek(0, io.SEEK_END)
        small = []
        for header in self.git("cat-file", "--batch-check", data=lines(wanted)).split("\n"):
            name, kind, *size = header.split()
            if kind == "blob" and int(size[0]) <= self._limit:
                small.append(name)
                self._places[name] = (at + len(header) + 1, int(size[0]))
                at += len(header) + int(size[0]) + 2
        self.git.copy("cat-file", "--batch", data=lines(small), into=self._spool)

    def load_versions(self, changes: Iterable[Change]) -> None:
        self.load(blob for one in changes for blob in (one.old, one.new))

    def data(self, name: str) -> bytes | None:
        """Return nothing for the null id, and None for a submodule or for a huge or binary file."""
        if not name.strip("0"):
            return b""
        self.load([name])
        place = self._places[name]
        if place is None:
            return None

        self._spool.seek(place[0])
        data = self._spool.read(place[1])
        return None if b"\0" in data else data

    def text(self, name: str) -> str | None:
        """Like `data`, but also return None for a file that is too long to compare."""
        data = self.data(name)
        if data is None or data.count(b"\n") > _LINE_LIMIT:
            return None
        return data.decode("utf-8-sig", "surrogateescape").replace("\r\n", "\n")


@contextlib.contextmanager
def blobs_of(git: Git, limit: int = _BLOB_LIMIT) -> Iterator[Blobs]:
    with tempfile.TemporaryFile() as spool:
        yield Blobs(git, spool, limit)


class Tree:
    """The files of a commit. Only the folders that are asked for are listed."""

    def __init__(self, blobs: Blobs, commit: str) -> None:
        self._blobs = blobs
        self._commit = commit
        self._folders: dict[str, dict[str, str]] = {}
        self._changed: dict[str, str] = {}
        self.asked: set[str] = set()
        """The paths that were looked up, whether or not they exist."""

    def apply(self, changes: Iterable[Change]) -> None:
        self._changed = {one.path: one.new for one in changes}

    def has(self, path: str) -> bool:
        return bool(self.blob(path).strip("0"))

    def text(self, path: str) -> str:
        return self._blobs.text(self.blob(path)) or ""

    def blob(self, path: str) -> str:
        self.asked.add(path)
        folder, name = posixpath.split(path)
        if folder.count("/") > _DEPTH_LIMIT:
            return ""
        return self._changed.get(path) or self._listing(folder).get(name, "")

    def _listing(self, folder: str) -> dict[str, str]:
        """Map the names in a folder to ids. The name of a folder ends with a slash."""
        if folder not in self._folders:
            parent, _, name = folder.rpartition("/")
            tree = self._listing(parent).get(f"{name}/") if folder else self._commit
            rows = (row.split(maxsplit=2) for row in self._blobs.git.fields("ls-tree", tree)) if tree else ()
            entries = ((kind, *rest.split("\t", 1)) for _, kind, rest in rows)
            self._folders[folder] = {f"{name}/" if kind == "tree" else name: found for kind, found, name in entries}
        return self._folders[folder]


def derive(objects: Objects, commit: str, entries: str | IO[bytes], message: str) -> str:
    """Return a child of `commit` with other entries, given as for `git update-index -z --index-info`."""
    with tempfile.TemporaryDirectory() as scratch:
        git = objects.git.using(GIT_INDEX_FILE=Path(scratch, "index"))
        git("read-tree", commit)
        git("update-index", "-z", "--index-info", data=entries)
        tree = git("-c", "core.fsyncMethod=batch", "write-tree")  # one flush, and not one for each folder
    return objects.commit(tree, [commit], message)


def with_files(objects: Objects, commit: str, source: str, paths: Collection[str]) -> str:
    """Return `commit` with these files, whose names are escaped, as they are in `source`."""
    wanted = set(paths)
    changes = objects.git.changes("diff-tree", source, commit) if wanted else []
    entries = terminated(f"{one.old_mode} {one.old}\t{one.path}" for one in changes if escaped(one.path) in wanted)
    return derive(objects, commit, entries, "Take files from another commit") if entries else commit
