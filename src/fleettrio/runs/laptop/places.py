"""Find the lines of an edit in another version of its file, and only in their place. No I/O."""

import difflib
import re
from typing import NamedTuple


class Mark(NamedTuple):
    """A line that an edit adds, or that it removes without putting another there."""

    at: int
    """Its place in the old version."""
    line: str
    is_added: bool


class _Hunk(NamedTuple):
    start: int
    end: int
    added: frozenset[str]


class Edit:
    """The change from the text `old` to the text `new`. Lines without a word are ignored."""

    def __init__(self, old: str, new: str) -> None:
        self._old = _lines(old)
        known = set(self._old)
        self._hunks: dict[Mark, _Hunk] = {}
        for hunk in self._compare(new):
            added = (Mark(hunk.start, line, is_added=True) for line in hunk.added - known or hunk.added)
            removed = (Mark(at, self._old[at], is_added=False) for at in range(hunk.start, hunk.end))
            self._hunks |= dict.fromkeys(added if hunk.added else removed, hunk)
        self.marks = set(self._hunks)

    def lost_in(self, text: str) -> dict[Mark, frozenset[str]]:
        """Map each mark that a version lacks to the new lines in its place."""
        others = self._compare(text)
        removed = {at for other in others for at in range(other.start, other.end)}
        places = {
            hunk: frozenset(line for other in others if self._meet(hunk, other) for line in other.added)
            for hunk in set(self._hunks.values())
        }
        return {
            mark: places[hunk]
            for mark, hunk in self._hunks.items()
            if not (mark.line in places[hunk] if mark.is_added else mark.at in removed)
        }

    def _compare(self, text: str) -> list[_Hunk]:
        new = _lines(text)
        opcodes = difflib.SequenceMatcher(None, self._old, new).get_opcodes()
        return [_Hunk(start, end, frozenset(new[i:j])) for tag, start, end, i, j in opcodes if tag != "equal"]

    def _meet(self, one: _Hunk, other: _Hunk) -> bool:
        """A diff can place new lines on either side of an old line that they repeat."""
        between = range(min(one.end, other.end), max(one.start, other.start))
        return all(self._old[at] in one.added or self._old[at] in other.added for at in between)


def _lines(text: str) -> list[str]:
    return re.findall(r"(?m)^[^\w\n]*\w.*", text)
