"""Recognise the secrets of a run's included files and of its agents' environment in text, files and git objects."""

from __future__ import annotations

import contextlib
import functools
import io
import os
from collections.abc import Collection, Iterable
from pathlib import Path
from typing import TYPE_CHECKING

from fleettrio._util.environment import inheritable, without_secrets
from fleettrio._util.files import locked
from fleettrio.config.settings import load_config
from fleettrio.errors import ConfigError
from fleettrio.git.likely_secrets import LONG, occurrences
from fleettrio.git.scratch_repository import SUBMODULE
from fleettrio.runs.git.command import Git, lines
from fleettrio.runs.git.objects import Objects
from fleettrio.runs.git.secret_values import values_of_files, values_of_variable
from fleettrio.runs.git.worktree_files import files_below

if TYPE_CHECKING:
    from _typeshed import ReadableBuffer

BASE = "refs/kept/base"
PRIVATE = "secrets"
"""Starts the label of kept work that has a secret, and therefore stays on the host."""
_MARK = b"[secret]"
_WORD = 8
_STRIDE = LONG - _WORD
"""One of the last words of a long value starts at a multiple of this in any data."""
_FEW = 16
"""Up to this many values, a search for each is faster than one for their words."""
_BATCH = 1_000

_of_profiles: set[tuple[str, str]] = set()
"""The variables that any profile has had, since an agent outlives an edit of the configuration."""


def load_secrets(objects: Objects) -> Secrets:
    """Return the secrets of the files that are now included, and of the variables that agents and checks inherit.

    Those are the profiles' and the daemon's, which a runner inherits too.
    """
    with contextlib.suppress(ConfigError):
        _of_profiles.update([variable for profile in load_config().profiles for variable in profile.env.items()])
    variables = frozenset(_of_profiles).union(inheritable(without_secrets(os.environ)).items())
    with locked(objects.include):
        files = (objects.include / name for name in files_below(objects.include))
        versions = tuple((file, (status := file.stat()).st_ino, status.st_ctime_ns) for file in files)
        return _load(objects.path, versions, variables)


@functools.lru_cache(maxsize=4)
def _load(path: Path, versions: tuple[tuple[Path, int, int], ...], variables: frozenset[tuple[str, str]]) -> Secrets:
    values = values_of_files(file for file, *_ in versions)
    return Secrets(values.union(*(values_of_variable(*variable) for variable in variables)), Objects(path).git)


class Secrets:
    """Those of `values` that the base of the repository of `git` does not have. The base is read at the first match."""

    def __init__(self, values: Collection[bytes], git: Git) -> None:
        self._git = git
        self.overlap = max(map(len, values), default=0)
        """How much of the previous piece a search in pieces must repeat."""
        self._by_word: dict[int, list[bytes]] = {}
        self._unindexed = {value for value in values if len(value) < LONG or len(values) <= _FEW}
        for value in set(values) - self._unindexed:
            for end in range(len(value), len(value) - _STRIDE, -1):  # similar values usually differ at the end
                self._by_word.setdefault(memoryview(value[end - _WORD : end]).cast("Q")[0], []).append(value)

    def find(self, data: bytes, start: str = "") -> set[bytes]:
        """Return the secrets in `data`, apart from those that the tree `start` has already."""
        return self._unpublished(self.candidates(data), start)

    def mask(self, text: str) -> str:
        data = text.encode(errors="replace")
        found = self.find(data)
        for value in sorted(found, key=len, reverse=True):
            data = occurrences(value).sub(_MARK, data)
        return data.decode(errors="replace") if found else text

    def blobs_with(self, blobs: list[str], start: str) -> set[str]:
        """Return those of `blobs` in which `find` would find a secret."""
        found = set()
        if secrets := self._unpublished(self._in_blobs(blobs), start):
            for at in range(0, len(blobs), _BATCH):
                search = ("grep", "-alF", "-f", "-", *blobs[at : at + _BATCH], "--")
                found.update(self._git(*search, data=lines(map(os.fsdecode, secrets)), codes=(0, 1)).split())
        return found

    def candidates(self, data: bytes) -> set[bytes]:
        """Return the values in `data`, in a time that hardly depends on how many values there are."""
        words: set[int] = set()
        for offset in range(0, _WORD if self._by_word else 0, _STRIDE):
            view = memoryview(data)[offset:]
            words |= self._by_word.keys() & view[: len(view) - len(view) % _WORD].cast("Q")
        values = self._unindexed.union(value for word in words for value in self._by_word[word])
        return {value for value in values if value in data and occurrences(value).search(data)}

    def _unpublished(self, values: set[bytes], start: str) -> set[bytes]:
        if values and (values := values - self._in_base) and start:
            changes = self._git.changes("diff-tree", BASE, start, "--")
            values -= self._in_files((one.mode, one.new, one.path) for one in changes if one.status != "D")
        return values

    @functools.cached_property
    def _in_base(self) -> set[bytes]:
        entries = (entry.replace("\t", " ", 1).split(" ", 3) for entry in self._git.fields("ls-tree", "-r", BASE))
        return self._in_files((mode, blob, name) for mode, _, blob, name in entries)

    def _in_files(self, entries: Iterable[tuple[str, str, str]]) -> set[bytes]:
        blobs = {name: blob for mode, blob, name in entries if mode != SUBMODULE}
        return self.candidates(os.fsencode(lines(blobs))) | self._in_blobs(blobs.values())

    def _in_blobs(self, blobs: Collection[str]) -> set[bytes]:
        search = _Search(self)
        if blobs and self.overlap:
            self._git.copy("cat-file", "--batch=", "--buffer", data=lines(set(blobs)), into=search)
        return search.found


class _Search(io.BytesIO):
    """Searches what is written to it, and stores none of it."""

    def __init__(self, secrets: Secrets) -> None:
        self._secrets = secrets
        self._tail = b""
        self.found: set[bytes] = set()

    def write(self, piece: ReadableBuffer, /) -> int:
        data = self._tail + piece
        self.found |= self._secrets.candidates(data)
        size = len(data) - len(self._tail)
        self._tail = data[-self._secrets.overlap :]
        return size
