"""Recognise the secrets that a run's agents can read in text, files and git objects."""

from __future__ import annotations

import functools
import io
import os
from collections.abc import Collection, Iterable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING

from fleettrio._util.files import locked
from fleettrio.git.likely_secrets import LONG, occurrences
from fleettrio.git.scratch_repository import SUBMODULE
from fleettrio.runs.git.command import Git, lines
from fleettrio.runs.git.encoded_secrets import encodings_of, unwrapped, wrapped_length, wrapped_occurrences
from fleettrio.runs.git.host_secrets import host_secrets
from fleettrio.runs.git.objects import Objects
from fleettrio.runs.git.secret_values import values_of_files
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
_FEW = 48
"""Up to this many values, a search for each is faster than one for their words."""


def load_secrets(objects: Objects) -> Secrets:
    """Return the secrets of the files that are now included, and those of the host."""
    of_host = host_secrets()
    with locked(objects.include):
        statuses = ((name, (objects.include / name).stat()) for name in files_below(objects.include))
        versions = tuple((name, status.st_ino, status.st_ctime_ns) for name, status in statuses)
        return _load(objects.path, versions, of_host)


@functools.lru_cache(maxsize=4)
def _load(path: Path, versions: tuple[tuple[str, int, int], ...], of_host: frozenset[tuple[bytes, str]]) -> Secrets:
    objects = Objects(path)
    included = values_of_files(objects.include, (name for name, *_ in versions))
    return Secrets(dict(sorted(of_host)) | included, objects.git)


class Secrets:
    """Those values of `origins` that the base of the repository of `git` does not have, as they are and in base64.

    The base is read at the first match.
    """

    def __init__(self, origins: Mapping[bytes, str], git: Git) -> None:
        self._git = git
        self._origins = origins
        self._plain = {form: value for value in origins for form in encodings_of(value)}
        self._plain |= {value: value for value in origins}
        values = self._plain.keys()
        self.overlap = max(map(wrapped_length, values), default=0)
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
            pattern = occurrences(value) if value in self._origins else wrapped_occurrences(value)
            data = pattern.sub(_MARK, data)
        return data.decode(errors="replace") if found else text

    def origins_of(self, found: Iterable[bytes]) -> set[str]:
        """Name the variables and sources of secrets that were found, without their values."""
        return {self._origins.get(form) or f"{self._origins[self._plain[form]]}, as base64" for form in found}

    def find_in_blobs(self, blobs: Collection[str], start: str) -> dict[str, set[bytes]]:
        """Return what `find` would find in each of `blobs`, except where that is nothing."""
        secrets = self._unpublished(self._in_blobs(blobs), start)
        if not secrets:
            return {}
        search = _SearchOfEach(self)
        self._git.copy("cat-file", "--batch=%(objectname) %(objectsize)", data=lines(set(blobs)), into=search)
        return {blob: found & secrets for blob, found in search.found.items() if found & secrets}

    def candidates(self, data: bytes) -> set[bytes]:
        """Return the values in `data`, in a time that hardly depends on how many values there are."""
        found = self._literally_in(data)
        if joined := self._plain and unwrapped(data):
            found |= self._literally_in(joined) - self._origins.keys()
        return found

    def _literally_in(self, data: bytes) -> set[bytes]:
        words: set[int] = set()
        for offset in range(0, _WORD if self._by_word else 0, _STRIDE):
            view = memoryview(data)[offset:]
            words |= self._by_word.keys() & view[: len(view) - len(view) % _WORD].cast("Q")
        values = self._unindexed.union(value for word in words for value in self._by_word[word])
        return {value for value in values if value in data and occurrences(value).search(data)}

    def _unpublished(self, values: set[bytes], start: str) -> set[bytes]:
        if values and (values := self._without(values, self._in_base)) and start:
            changes = self._git.changes("diff-tree", BASE, start, "--")
            in_start = self._in_files((one.mode, one.new, one.path) for one in changes if one.status != "D")
            values = self._without(values, in_start)
        return values

    def _without(self, values: set[bytes], published: set[bytes]) -> set[bytes]:
        """A value that is public is so in any encoding."""
        return {value for value in values if published.isdisjoint((value, self._plain[value]))}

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


class _SearchOfEach(io.BytesIO):
    """Searches each blob by itself. A line with its id and size precedes it, and a line feed follows."""

    def __init__(self, secrets: Secrets) -> None:
        self._secrets = secrets
        self._header = b""
        self._left = 0
        self._search = _Search(secrets)
        self.found: dict[str, set[bytes]] = {}

    def write(self, piece: ReadableBuffer, /) -> int:
        data = io.BytesIO(piece)
        while part := data.read(self._left) if self._left else data.readline():
            if self._left:
                self._left -= self._search.write(part)
            else:
                self._read_header(part)
        return data.tell()

    def _read_header(self, part: bytes) -> None:
        self._header += part
        if part.endswith(b"\n"):
            blob, size = self._header.split()
            self._header = b""
            self._left = int(size) + 1
            self._search = _Search(self._secrets)
            self.found[blob.decode()] = self._search.found
