"""Write a git pack, and stop as soon as it is known to exceed its limit. Every function blocks."""

import heapq
import os
from collections.abc import Mapping, Sequence
from typing import IO, NamedTuple
lazy from concurrent.futures import ThreadPoolExecutor

from fleettrio._util.sizes import format_size
from fleettrio._util.transfers import FileError
from fleettrio._util.usertext import escaped
from fleettrio.git.scratch_repository import ScratchRepository

_COMPRESSION = 4
"""The factor by which untracked files may exceed the limit before compression."""
_MAX_NAMES = 3
_CHUNK = 64 * 1024


class Limit(NamedTuple):
    """The size of the largest pack, and what to do about a larger one."""

    size: int
    hint: str

    def error(self, problem: str, sizes: Mapping[str, int]) -> FileError:
        largest = heapq.nlargest(_MAX_NAMES, sizes, key=sizes.__getitem__)
        names = ", ".join(f"{escaped(name)} ({format_size(sizes[name])})" for name in largest)
        text = f"{problem} the limit of {format_size(self.size)}"
        if names:
            text += f"; largest files: {names}"
        hint = f"{self.hint}, or raise `[files] message_bytes` on both hosts"
        return FileError(text, reason="files-oversize", hint=hint)


NO_LIMIT = Limit(2**60, "")


def check_untracked(sizes: Mapping[str, int], limit: Limit) -> None:
    """Raise `FileError` if files of these sizes are too large to be worth reading."""
    if sum(sizes.values()) > _COMPRESSION * limit.size:
        raise limit.error(f"the untracked files exceed {_COMPRESSION} times", sizes)


def pack_objects(
    repo: ScratchRepository, revisions: Sequence[str], options: Sequence[str], file: IO[bytes], limit: Limit
) -> None:
    """Append the objects of `revisions`, as `git rev-list` takes them, to `file`. Raises `FileError`."""
    data = "".join(f"{revision}\n" for revision in revisions)
    # Below this threshold, git compresses a whole file before it writes any of it.
    threshold = min(limit.size, 512 * 1024 * 1024)
    env = {"GIT_CONFIG_COUNT": "1", "GIT_CONFIG_KEY_0": "core.bigFileThreshold", "GIT_CONFIG_VALUE_0": str(threshold)}
    reading, writing = os.pipe()

    def pack() -> None:
        with open(writing, "wb") as output:
            command = ("pack-objects", "-q", "--revs", "--stdout", "--delta-base-offset", *options)
            repo.git(*command, data=data, env=env, output=output)

    with ThreadPoolExecutor(1) as pool, open(reading, "rb") as source:  # closing the pipe ends git
        packing = pool.submit(pack)
        while file.tell() <= limit.size and (chunk := source.read(_CHUNK)):
            file.write(chunk)
    if file.tell() > limit.size:
        raise limit.error("the commits exceed", _file_sizes(repo, data))
    packing.result()


def _file_sizes(repo: ScratchRepository, revisions: str) -> dict[str, int]:
    objects = repo.git("rev-list", "--objects", "--missing=allow-any", "--stdin", data=revisions)
    listed = repo.git("cat-file", "--batch-check=%(objecttype) %(objectsize) %(rest)", data=objects)
    blobs = (line.split(" ", 2) for line in listed.split("\n") if line.startswith("blob "))
    return {path: size for size, path in sorted((int(size), path) for _, size, path in blobs)}
