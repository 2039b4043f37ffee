"""Follow the lines of one file through a series, so that any of its changes can be undone alone.

A three-way merge cannot do that: it refuses to undo a change that is next to another.
"""

import dataclasses
import difflib
import hashlib
import os
import re
from collections.abc import Callable, Collection, Iterable, Iterator

from fleettrio.runs.audit.trees import Blobs
from fleettrio.runs.git.command import Git

_MODE = b"(mode) "
_WHOLE = b"(contents) "
"""Start the first line of each version of a file, and the only other line of one that is not a text."""
_ABSENT = "000000"


def lines_of(blobs: Blobs, mode: str, blob: str) -> list[bytes]:
    """Return a version of a file. One that does not exist has no lines."""
    if mode == _ABSENT:
        return []
    data = blobs.data(blob)
    return [_MODE + mode.encode(), *([_WHOLE + blob.encode()] if data is None else data.split(b"\n"))]


def entry_of(git: Git, path: str, version: list[bytes], null_id: str) -> str:
    """Store a version, and return its entry for `git update-index --index-info`."""
    mode, *lines = version or [b""]
    if not mode.startswith(_MODE):
        return f"{_ABSENT} {null_id}\t{path}"

    if lines and lines[0].startswith(_WHOLE):
        blob = lines[0].removeprefix(_WHOLE).decode()
    else:
        blob = git("hash-object", "-w", "--stdin", data=os.fsdecode(b"\n".join(lines)))
    return f"{mode.removeprefix(_MODE).decode()} {blob}\t{path}"


@dataclasses.dataclass(eq=False)
class Line:
    """A line that the file has had at any time."""

    text: bytes
    adder: Hunk | None = None
    remover: Hunk | None = None

    @property
    def is_telling(self) -> bool:
        return bool(re.search(rb"\w", self.text))


@dataclasses.dataclass(eq=False)
class Hunk:
    """Adjacent lines that the commit of task `n` has changed."""

    n: int
    removed: list[Line]
    added: list[Line]
    is_kept: bool = False
    """Whether it is never undone, because the user has accepted it or will decide about it."""
    is_amended: bool = False
    """Whether it includes what a follow-up has made of it."""

    def __post_init__(self) -> None:
        self.claim_lines()

    def claim_lines(self) -> None:
        for line in self.removed:
            line.remover = self
        for line in self.added:
            line.adder = self

    def signed(self) -> list[bytes]:
        """Return its lines as a patch has them, without the blank ones."""
        sides = ((b"-", self.removed), (b"+", self.added))
        return [sign + line.text for sign, lines in sides for line in lines if line.text.strip()]


def mark_of(signed: bytes) -> str:
    """Return the digest of a line of `Hunk.signed`."""
    return hashlib.sha256(signed.rstrip()).hexdigest()[:12]


class FileHistory:
    """All lines that a file has had, in their order, starting with the version `first`."""

    def __init__(self, first: list[bytes]) -> None:
        self._lines = [Line(text) for text in first]
        self._last = [*self._lines]
        self.hunks: list[Hunk] = []

    def add(self, n: int, version: list[bytes], can_amend: Callable[[Hunk], bool] | None = None) -> None:
        """Record the version of task `n`. A follow-up's change to a hunk that it `can_amend` becomes a part of that."""
        last = self._last
        inserted: dict[Line | None, list[Line]] = {}
        hunks = []
        for start, end, texts in _differences([line.text for line in last], version):
            hunks.append(Hunk(n, last[start:end], [Line(text) for text in texts]))
            inserted[last[end] if end < len(last) else None] = hunks[-1].added

        self._lines = [each for line in self._lines for each in (*inserted.get(line, ()), line)]
        self._lines += inserted.get(None, ())
        self._last = [line for line in self._lines if not line.remover]

        amendable = [*filter(can_amend, self.hunks)] if can_amend else []
        for hunk in hunks:
            if earlier := next((each for each in amendable if _corrects(hunk, each)), None):
                _amend(earlier, hunk)
            else:
                self.hunks.append(hunk)

    def keep(self, n: int, marks: Collection[str]) -> bool:
        """Keep these changed lines of task `n`, if it has all of them. Return whether it has."""
        own = [hunk for hunk in self.hunks if hunk.n == n]
        wanted = set(marks)
        if not wanted <= {mark_of(line) for hunk in own for line in hunk.signed()}:
            return False

        for hunk in own:
            removed = [line for line in hunk.removed if mark_of(b"-" + line.text) in wanted]
            added = [line for line in hunk.added if mark_of(b"+" + line.text) in wanted]
            if wanted.issuperset(map(mark_of, hunk.signed())):
                hunk.is_kept = True
            elif removed or added:
                self.hunks.append(Hunk(n, removed, added, is_kept=True))
                hunk.removed = [line for line in hunk.removed if line.remover is hunk]
                hunk.added = [line for line in hunk.added if line.adder is hunk]
        return True

    def without(self, hunks: Iterable[Hunk]) -> list[bytes]:
        """Return the last version with these hunks undone, and with any later ones that have replaced their lines."""
        undone: set[Hunk] = set()
        for hunk in hunks:
            is_removed_addition = not hunk.removed and any(line.remover for line in hunk.added)
            replaced = _with_replacements(hunk)
            # What has replaced a kept hunk's lines stays. A test that was added, and then removed, must return.
            if not (is_removed_addition or any(each.is_kept for each in replaced)):
                undone |= replaced
        return self._version(undone)

    def before(self, later: Iterable[Hunk]) -> list[bytes]:
        """Return the version before these hunks, which are in order, with the kept ones that fit into it."""
        hunks = [*later]
        undone = set(hunks)
        for at, hunk in enumerate(hunks):
            if hunk.is_kept and self._fits(hunk, undone, set(hunks[at:])):
                undone.remove(hunk)
        return self._version(undone)

    def _fits(self, hunk: Hunk, undone: set[Hunk], future: set[Hunk]) -> bool:
        """Return whether a hunk changes a remaining line, or adds lines that need no undone hunk before it."""
        if removed := [line for line in hunk.removed if line.text.strip()]:
            return any(line.adder not in undone for line in removed)
        if not hunk.added:
            return False

        above = self._lines[: self._lines.index(hunk.added[0])]
        seen = (line for line in reversed(above) if line.adder not in future and line.remover in (None, *future))
        neighbour = next((line for line in seen if line.text.strip()), None)
        if neighbour and neighbour.adder in undone:
            return False

        missing = _words(line.text for each in undone - future for line in each.added) - _words(self._version(undone))
        return missing.isdisjoint(_words(line.text for line in hunk.added))

    def _version(self, undone: set[Hunk]) -> list[bytes]:
        present = (line for line in self._lines if line.adder not in undone)
        return [line.text for line in present if not line.remover or line.remover in undone]


def _differences(old: list[bytes], new: list[bytes]) -> Iterator[tuple[int, int, list[bytes]]]:
    """Yield the range of each run of old lines that differ, with the lines that replace them."""
    first = _equal_count(old, new)
    same = _equal_count(old[first:][::-1], new[first:][::-1])
    old, new = old[first : len(old) - same], new[first : len(new) - same]
    for tag, start, end, new_start, new_end in difflib.SequenceMatcher(None, old, new).get_opcodes():
        if tag != "equal":
            yield first + start, first + end, new[new_start:new_end]


def _words(lines: Iterable[bytes]) -> set[bytes]:
    return set(re.findall(rb"\w+", b" ".join(lines)))


def _equal_count(old: list[bytes], new: list[bytes]) -> int:
    differing = (at for at, (one, other) in enumerate(zip(old, new, strict=False)) if one != other)
    return next(differing, min(len(old), len(new)))


def _with_replacements(hunk: Hunk) -> set[Hunk]:
    found = [hunk]
    for each in found:
        found += {line.remover for line in each.added if line.remover}.difference(found)
    return set(found)


def _corrects(hunk: Hunk, earlier: Hunk) -> bool:
    """Return whether a hunk removes a line that an earlier one has added, or restores one that it has removed."""
    gone = {line.text for line in earlier.removed if line.is_telling}
    return any(line.adder is earlier for line in hunk.removed) or any(line.text in gone for line in hunk.added)


def _amend(earlier: Hunk, hunk: Hunk) -> None:
    """Make one hunk of two. A line that was added and then removed, or removed and then restored, is in neither."""
    vanished = [line for line in hunk.removed if line.adder is earlier]
    removed = earlier.removed + [line for line in hunk.removed if line not in vanished]
    added = [line for line in earlier.added if line not in vanished]
    for line in hunk.added:
        if original := next((each for each in removed if each.text == line.text), None):
            removed.remove(original)
            vanished.append(original)
            line.adder = original.adder
            if original.adder:
                original.adder.added[original.adder.added.index(original)] = line
        else:
            added.append(line)

    Hunk(earlier.n, vanished, [], is_kept=True)  # so they never return
    earlier.removed = removed
    earlier.added = added
    earlier.is_amended = True
    earlier.claim_lines()
