"""Compare any number of pairs of blobs with git's own diff, byte for byte and with two processes."""

import contextlib
import io
import os
import tempfile
from collections.abc import Iterable, Iterator
from typing import IO

from fleettrio.runs.git.command import Git, GitError, lines
from fleettrio.runs.laptop.places import REACH, Diff, Hunk

Pair = tuple[str, str]
"""The ids of an old and a new blob. The null id is an empty file."""
_HEADER = b"diff --git a/"


class Diffs:
    """Diffs by pair, which wait in the file `spool`. `git` must be for a temporary repository, which gets two trees."""

    def __init__(self, git: Git, spool: IO[bytes]) -> None:
        self.git = git
        self._spool = spool
        self._places: dict[Pair, range | None] = {}

    def load(self, pairs: Iterable[Pair]) -> None:
        wanted = sorted({pair for pair in pairs if pair[0] != pair[1] and pair not in self._places})
        self._places |= dict.fromkeys(wanted)
        try:
            self._compare(wanted)
        except GitError:  # a submodule is no blob, and a partial clone may lack one
            ids = {blob for pair in wanted for blob in pair if blob.strip("0")}
            rows = self.git("cat-file", "--batch-check=%(objecttype) %(objectname)", data=lines(ids)).split("\n")
            unreadable = ids - {row.removeprefix("blob ") for row in rows}
            self._compare([pair for pair in wanted if unreadable.isdisjoint(pair)])

    def get(self, old: str, new: str) -> Diff | None:
        """Return a loaded diff, or None if a version is binary, huge or not in the clone."""
        if old == new:
            return Diff([], {})
        place = self._places[old, new]
        if place is None:
            return None
        self._spool.seek(place.start)
        header, *sections = os.fsdecode(self._spool.read(len(place))).split("\n@@ -")
        return None if "\nBinary files " in header else _parse(sections)

    def _compare(self, pairs: list[Pair]) -> None:
        """Compare a tree of the old blobs with one of the new. A file's name is the position of its pair."""
        if not pairs:
            return
        listings = (
            lines(f"100644 blob {pair[side]}\t{at}" for at, pair in enumerate(pairs) if pair[side].strip("0"))
            for side in (0, 1)
        )
        trees = self.git("-c", "core.fsync=none", "mktree", "--batch", data=lines(listings)).split()
        start = self._spool.seek(0, io.SEEK_END)
        # Without an index, the project's attributes cannot declare these files binary.
        git = self.git.using(GIT_INDEX_FILE=self.git.cwd / "no-index")
        git.copy("diff-tree", "-p", f"-U{REACH}", *trees, into=self._spool)
        end = self._spool.seek(start)
        for row in self._spool:
            if row.startswith(_HEADER):
                pair = pairs[int(row.removeprefix(_HEADER).split()[0])]
                start = end
            end += len(row)
            self._places[pair] = range(start, end)


@contextlib.contextmanager
def diffs_of(git: Git) -> Iterator[Diffs]:
    with tempfile.TemporaryFile() as spool:
        yield Diffs(git, spool)


def _parse(sections: list[str]) -> Diff:
    diff = Diff([], {})
    for section in sections:
        header, *rows = section.removesuffix("\n").split("\n")
        at = max(int(header.split()[0].partition(",")[0]) - 1, 0)
        for row, following in zip(rows, [*rows[1:], ""], strict=True):
            sign = row[:1]
            if sign == "\\":  # git's note that the last line has no end
                continue
            line = row[1:] if following.startswith("\\") else f"{row[1:]}\n"
            is_changed = sign in ("+", "-")
            if is_changed and not (diff.hunks and diff.hunks[-1].end == at):
                diff.hunks.append(Hunk(at, [], []))
            if sign == "+":
                diff.hunks[-1].added.append(line)
                continue
            if sign == "-":
                diff.hunks[-1].removed.append(line)
            diff.old[at] = line
            at += 1
    return diff
