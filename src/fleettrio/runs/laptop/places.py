"""Find the lines of an edit in another version of its file, and only in their place. No I/O.

Both are given as diffs from the same old version, so a place is a range of old lines.
"""

import bisect
import itertools
import re
from collections import Counter, defaultdict
from collections.abc import Iterable
from typing import NamedTuple

REACH = 8
"""The number of unchanged lines across which two diffs may disagree about a place."""
_WORD = re.compile(r"\w")


class Hunk(NamedTuple):
    """Adjacent changed lines, with their line ends."""

    start: int
    removed: list[str]
    added: list[str]

    @property
    def end(self) -> int:
        return self.start + len(self.removed)


class Diff(NamedTuple):
    """The difference between two texts."""

    hunks: list[Hunk]
    old: dict[int, str]
    """The old lines within `REACH` of a hunk, by position."""


class Mark(NamedTuple):
    """A line that an edit adds or removes."""

    number: int
    """Tells equal lines apart."""
    line: str
    is_added: bool


class Lookup(NamedTuple):
    """What a version lacks of an edit."""

    lost: set[Mark]
    overwritten: set[Mark]
    """Those of `lost` that the edit only deletes, and that the version has replaced."""
    moved: set[Mark]
    """Those of `lost` that the edit only deletes, and that the version has in another place."""
    instead: set[str]
    """The new lines in the places of `lost`."""


class _Block(NamedTuple):
    """Hunks with no word between them, and their marks."""

    hunk: Hunk
    removed: list[Mark]
    added: list[Mark]
    has_words: bool
    is_reordering: bool


class _Pool:
    """One side of a diff, in which each line can be found once. Searches must advance through the file."""

    def __init__(self, sides: list[list[str]]) -> None:
        self.starts = [0, *itertools.accumulate(map(len, sides))]
        """The position of each hunk's first line."""
        self._positions = defaultdict[str, list[int]](list)
        self._taken = Counter[str]()
        for at, line in enumerate(itertools.chain.from_iterable(sides)):
            self._positions[line].append(at)

    def take(self, line: str, start: int, end: int) -> int | None:
        positions = self._positions[line]
        index = bisect.bisect_left(positions, start, lo=self._taken[line])
        if index == len(positions) or positions[index] >= end:
            return None
        self._taken[line] = index + 1
        return positions[index]


class Edit:
    """A change to one text. Blank lines and punctuation count only where they are all that changes."""

    def __init__(self, diff: Diff) -> None:
        self._old = diff.old
        self._added = {line for hunk in diff.hunks for line in hunk.added}
        removed_lines = {line for hunk in diff.hunks for line in hunk.removed}
        numbers = itertools.count()
        self._blocks = []
        for hunk in self._joined(diff.hunks):
            removed, added = _telling(hunk.removed), _telling(hunk.added)
            if not removed and not added:
                removed, added = hunk.removed, hunk.added
            block = _Block(
                hunk,
                removed=[Mark(next(numbers), line, is_added=False) for line in removed],
                added=[Mark(next(numbers), line, is_added=True) for line in added],
                has_words=_has_words(removed + added),
                is_reordering=removed_lines.issuperset(added),
            )
            self._blocks.append(block)
        self.marks = {mark for block in self._blocks for mark in block.removed + block.added}

    def look_in(self, version: Diff) -> Lookup:
        """Look for each mark, in one pass over the hunks."""
        others = version.hunks
        added, removed = _Pool([one.added for one in others]), _Pool([one.removed for one in others])
        own_lines = {line for one in others for line in one.added} - self._added
        has_own_text = [any(line.strip() and line in own_lines for line in one.added) for one in others]
        found = Lookup(set(), set(), set(), set())
        places: set[int] = set()
        for block in self._blocks:
            place = self._place(block, others)
            count = len(found.lost)
            start = added.starts[place.start]
            for mark in block.added:
                at = added.take(mark.line, start, added.starts[place.stop])
                if at is None:
                    found.lost.add(mark)
                elif block.is_reordering:
                    start = at
            is_moved = block.has_words and not block.added and all(mark.line in own_lines for mark in block.removed)
            for mark in block.removed:
                at = removed.take(mark.line, removed.starts[place.start], removed.starts[place.stop])
                if at is None:
                    found.lost.add(mark)
                elif not block.added and has_own_text[bisect.bisect_right(removed.starts, at) - 1]:
                    found.lost.add(mark)
                    found.overwritten.add(mark)
                elif is_moved:
                    found.lost.add(mark)
                    found.moved.add(mark)
            if len(found.lost) > count:
                places.update(place)
        found.instead.update(line for at in places for line in others[at].added)
        return found

    def _joined(self, hunks: list[Hunk]) -> list[Hunk]:
        """Join the hunks of one passage, which a diff splits at any blank line or bracket that it can match."""
        joined: list[Hunk] = []
        has_words = False
        for hunk in hunks:
            is_worded = _has_words(hunk.removed + hunk.added)
            gap = self._between(joined[-1], hunk) if joined else None
            if gap is not None and not _has_words(gap) and (has_words or is_worded):
                joined[-1].removed.extend(gap + hunk.removed)
                joined[-1].added.extend(gap + hunk.added)
                has_words = True
            else:
                joined.append(Hunk(hunk.start, list(hunk.removed), list(hunk.added)))
                has_words = is_worded
        return joined

    def _place(self, block: _Block, others: list[Hunk]) -> range:
        """Return the positions of the hunks that touch a block, or could have been aligned to touch it."""
        first = bisect.bisect_left(others, block.hunk.start, key=lambda other: other.end)
        stop = bisect.bisect_right(others, block.hunk.end, key=lambda other: other.start)
        while first and _can_meet(block, others[first - 1], self._between(others[first - 1], block.hunk)):
            first -= 1
        while stop < len(others) and _can_meet(block, others[stop], self._between(block.hunk, others[stop])):
            stop += 1
        return range(first, stop)

    def _between(self, upper: Hunk, lower: Hunk) -> list[str] | None:
        """Return the old lines between two hunks, unless those are far apart."""
        gap = range(upper.end, lower.start)
        return [self._old[at] for at in gap] if len(gap) <= REACH else None


def _can_meet(block: _Block, other: Hunk, gap: list[str] | None) -> bool:
    """A diff can place inserted or deleted lines on either side of an old line that they repeat."""

    def is_loose(line: str) -> bool:
        is_filler = block.has_words and not _WORD.search(line)
        if is_filler and not line.strip():
            return True
        movable = (hunk for hunk in (block.hunk, other) if is_filler or not (hunk.removed and hunk.added))
        return any(line in hunk.added or line in hunk.removed for hunk in movable)

    return gap is not None and all(map(is_loose, gap))


def _telling(lines: list[str]) -> list[str]:
    """Return the lines with a word, or else those that are not blank."""
    return [line for line in lines if _WORD.search(line)] or [line for line in lines if line.strip()]


def _has_words(lines: Iterable[str]) -> bool:
    return any(map(_WORD.search, lines))
