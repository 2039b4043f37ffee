"""Keep the ignored files that a task has written, without a copy of the build output for every task.

Apart from caches, a file is left out only if the check or another task has written the same path, and either the
contents are the same, or it is no document and shows two of these signs that it can be made again:

1. The check writes it.
2. It looks like build output or a log.
3. The task changed tracked files, which explains other contents.

Likely secrets get a commit of their own, so that nobody merges one together with a report.
"""

from __future__ import annotations

import contextlib
import fnmatch
import itertools
import json
import re
import stat
from collections.abc import Iterator
from pathlib import Path

from fleettrio._util.files import locked
from fleettrio._util.git import CACHE_MARKS, CACHES
from fleettrio.attachments.likely_secrets import OVERLAP, by_content, by_name
from fleettrio.attachments.omissions import name_list
from fleettrio.runs.git.command import Git
from fleettrio.runs.git.objects import Objects, write_durably
from fleettrio.runs.git.secrets import Secrets
from fleettrio.runs.git.worktree_files import digest, mode_of, permit, stage

__all__ = ("IgnoredFiles",)

_CHECK = 0
"""Stands for the check among the numbers of tasks."""
_SMALL_BYTES = 4 * 2**20
"""Files beyond this total get a commit of their own, so that they cannot keep the others from being fetched."""
_INTERMEDIATE = (
    *(".git", ".cache", ".venv", ".coverage", ".coverage.*", ".hypothesis", ".nyc_output", ".terraform", ".dart_tool"),
    *(".next", ".nuxt", ".svelte-kit", ".angular", ".zig-cache", "CMakeFiles", "*.o", "*.class", "*.tsbuildinfo"),
)
_SKIPPED = re.compile("|".join(map(fnmatch.translate, (*CACHES, *_INTERMEDIATE))))
_BUILT = re.compile(r"(^|/)([._]?build|cmake-build-\w+|dist|target|bin|obj|coverage|htmlcov)/|\.(log|jar|map)$")
_PROGRAM_STARTS = (b"\x7fELF", b"\xcf\xfa\xed\xfe", b"!<arch>\n")
_DOCUMENTS = (".md", ".pdf", ".docx", ".xlsx", ".csv", ".tsv", ".jsonl", ".parquet", ".ipynb", ".patch")


def _written_since(git: Git, since_ns: int) -> dict[str, int]:
    """Return the size of each ignored file or unreadable folder that was written since then, apart from caches."""
    sizes = {}
    pending = git.fields("ls-files", "--others", "--ignored", "--exclude-standard", "--directory")
    while pending:
        name = pending.pop().rstrip("/")
        path = git.cwd / name
        if any(map(_SKIPPED.match, name.split("/"))) or _is_in_cache(git.cwd, name):
            continue
        with contextlib.suppress(FileNotFoundError, PermissionError):
            status = path.lstat()
            if stat.S_ISDIR(status.st_mode) and permit(path):
                pending += (f"{name}/{child.name}" for child in path.iterdir())
            elif stat.S_IFMT(status.st_mode) in (stat.S_IFREG, stat.S_IFDIR) and status.st_ctime_ns > since_ns:
                sizes[name] = status.st_size
    return sizes


def _is_in_cache(top: Path, name: str) -> bool:
    """Look at the parent, because git lists each entry of a cache that has its own `.gitignore`."""
    return "/" in name and any(mode_of((top / name).with_name(mark)) for mark in CACHE_MARKS)


class IgnoredFiles:
    """The ignored files of the run in `folder`. If its record is lost, more is kept."""

    def __init__(self, folder: Path, objects: Objects) -> None:
        self._record = folder / "ignored" / "writers.json"
        self._include = folder / "include"
        self._objects = objects

    def note_check(self, git: Git, since_ns: int) -> None:
        """Record what the check has written in a checkout that no agent uses."""
        if names := _written_since(git, since_ns):
            with self._writers() as writers:
                for name in names:
                    if name not in writers or writers[name][0] != _CHECK:
                        writers[name] = (_CHECK, digest(git.cwd, name))

    def save(
        self, git: Git, since_ns: int, n: int, parent: str, secrets: Secrets, *, has_changes: bool
    ) -> dict[str, str]:
        """Commit the files of task `n` on top of `parent`, and return the commits by label. This replaces the index."""
        git("read-tree", parent)
        if not (sizes := _written_since(git, since_ns)):
            return {}
        with self._writers() as writers:
            names = []
            for name in sorted(sizes, key=lambda name: (sizes[name], name)):
                contents = digest(git.cwd, name)
                writer, known = writers.setdefault(name, (n, contents))
                signs = (writer == _CHECK) + _looks_built(git.cwd, name) + has_changes
                is_repeat = writer != n and (contents == known or (signs >= 2 and not name.endswith(_DOCUMENTS)))
                if not is_repeat and contents != digest(self._include, name):
                    names.append(name)
            private = {name for name in names if mode_of(self._include, name) or _has_secret(git.cwd, name, secrets)}
            names = [name for name in names if name not in private]
            count = sum(total <= _SMALL_BYTES for total in itertools.accumulate(sizes[name] for name in names))
            parts = {"ignored-files": names[:count], "large-ignored-files": names[count:], "secrets": sorted(private)}
            return dict(self._commit(git, parent, label, part) for label, part in parts.items() if part)

    def _commit(self, git: Git, parent: str, label: str, names: list[str]) -> tuple[str, str]:
        git("read-tree", parent)
        message = "Keep the task's ignored files"
        if omitted := stage(git, names).union(name for name in names if not permit(git.cwd / name)):
            label += "-incomplete"
            message += f"\n\ngit cannot read or store: {name_list(omitted)}"
        return label, self._objects.commit(git("write-tree"), [parent], message)

    @contextlib.contextmanager
    def _writers(self) -> Iterator[dict[str, tuple[int, str]]]:
        """Edit the record, which maps each path to the check or else its first task, and to that version's digest."""
        with locked(self._record.parent):
            writers = json.loads(self._record.read_bytes()) if self._record.exists() else {}
            yield writers
            write_durably(self._record, json.dumps(writers).encode())


def _has_secret(top: Path, name: str, secrets: Secrets) -> bool:
    with contextlib.suppress(OSError), (top / name).open("rb") as file:
        data = b""
        while piece := file.read(2**20):
            data = data[-max(OVERLAP, secrets.overlap) :] + piece
            if by_content(data, ()) or secrets.find(data):
                return True
    return bool(by_name(Path(name)))


def _looks_built(top: Path, name: str) -> bool:
    with contextlib.suppress(OSError), (top / name).open("rb") as file:
        return bool(_BUILT.search(name)) or file.read(8).startswith(_PROGRAM_STARTS)
    return False
