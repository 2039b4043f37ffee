"""Find the lines of other work that a commit has lost, or that it has brought back.

Lines are compared without their place and indentation, so one that has moved is still there.
"""

import contextlib
import re
from collections import Counter
from collections.abc import Collection, Iterable, Iterator

from fleettrio.runs.audit.names import LOCK
from fleettrio.runs.audit.trees import Blobs, blobs_of
from fleettrio.runs.git.command import Git
from fleettrio.runs.model.patches import Span, WrongLine

_MAX_BYTES = 16 * 2**20
"""A larger file counts as one line."""
_WORD = re.compile(r"\w+|[<>=!+*/&|%^-]+")
_COMMENT = re.compile(r"#|//|/\*|--|<!--")
_EXISTS = "(the file "
_EXECUTABLE = "(the executable bit)"
_ABSENT = "000000"

Place = tuple[str, str]
"""A path and a line."""


class Delta:
    """The lines that some changes add to each file and remove from it, except in lock files and without a word."""

    def __init__(self) -> None:
        self.added = Counter[Place]()
        self.removed = Counter[Place]()
        self.remaining: set[Place] = set()
        """The removed lines of which their file still has a copy."""

    def net_lines(self) -> Counter[str]:
        """Return by how much the number of each line changes, over all files."""
        net = Counter[str]()
        for (_, line), count in self.added.items():
            net[line] += count
        for (_, line), count in self.removed.items():
            net[line] -= count
        return net

    def net_words(self) -> Counter[str]:
        net = Counter[str]()
        for line, count in self.net_lines().items():
            for word in _WORD.findall(line):
                net[word] += count
        return net

    def discount(self, other: Delta) -> None:
        """Forget the changes that are those of `other`."""
        self.added -= other.added
        self.removed -= other.removed


@contextlib.contextmanager
def whole_blobs(git: Git) -> Iterator[Blobs]:
    with blobs_of(git, _MAX_BYTES) as blobs:
        yield blobs


def delta_of(blobs: Blobs, spans: Iterable[Span], paths: Collection[str] | None = None) -> Delta:
    """Return the changes of all these spans, by default in all files."""
    delta = Delta()
    for span in spans:
        changes = blobs.git.changes("diff-tree", span.start, span.end)
        changes = [one for one in changes if not LOCK.search(one.path) and (paths is None or one.path in paths)]
        blobs.load_versions(changes)
        for one in changes:
            before = _lines(blobs, one.path, one.old_mode, one.old)
            after = _lines(blobs, one.path, one.mode, one.new)
            delta.added.update(after - before)
            delta.removed.update(before - after)
            delta.remaining.update(place for place in before - after if place in after)
    return delta


def paths_of(git: Git, spans: Iterable[Span]) -> set[str]:
    return {one.path for span in spans for one in git.changes("diff-tree", span.start, span.end)}


def is_whole_file(line: WrongLine) -> bool:
    """Return whether a line only stands for the existence of its file."""
    return line.text.startswith(_EXISTS)


def lost_lines(theirs: Delta, own: Delta, result: Delta) -> list[WrongLine]:
    """Return the lines that `theirs` adds and `result` removes. `result` is `own`, as it was applied after `theirs`."""
    own_lines, result_lines = own.net_lines(), result.net_lines()
    suspects = [
        (path, line)
        for path, line in result.removed
        if (path, line) in theirs.added and result_lines[line] < min(own_lines[line], 0)
    ]
    blends = _Blends(theirs, own, result) if suspects else None
    return [WrongLine(path, "-", line) for path, line in suspects if blends and not blends.has(line)]


def returned_lines(theirs: Delta, own: Delta, result: Delta) -> list[WrongLine]:
    """Return the lines and files that `theirs` removes and `result` adds, although they are not new in `own`."""
    own_lines, result_lines, their_lines = own.net_lines(), result.net_lines(), theirs.net_lines()
    moved = {line for _, line in own.removed}
    found = []
    for path, line in result.added:
        was_removed_here = (path, line) in theirs.removed and (path, line) not in theirs.remaining
        was_removed_before_move = line in moved and their_lines[line] < 0
        is_extra = result_lines[line] > max(own_lines[line], 0)
        if is_extra and (was_removed_here or was_removed_before_move):
            found.append(WrongLine(path, "+", line))
    return found


def invented_lines(theirs: Delta, own: Delta, result: Delta) -> list[WrongLine]:
    """Return the lines that `result` adds with a word that neither side has written or replaced."""
    places = (*theirs.added, *own.added, *result.removed)
    known = {word for _, line in places for word in _WORD.findall(line)}
    return [WrongLine(path, "+", line) for path, line in result.added if not known.issuperset(_WORD.findall(line))]


class _Blends:
    """Tells whether a line has become a part of the lines that `result` has written in its place."""

    def __init__(self, theirs: Delta, own: Delta, result: Delta) -> None:
        self._their_words = theirs.net_words()
        self._own_words = own.net_words()
        self._result_words = result.net_words()
        self._written = {line: set(_WORD.findall(line)) for _, line in result.added}
        self._known = {line for delta in (theirs, own) for _, line in (*delta.added, *delta.removed)}

    def has(self, line: str) -> bool:
        if line.startswith(_EXISTS):  # its lines decide, since the file may have been renamed
            return True

        is_commented_out = any(_COMMENT.match(other) and line in other for other in self._written)
        if is_commented_out and not _COMMENT.match(line):
            return False

        words = set(_WORD.findall(line))
        return any(self._is_successor(other, words) for other in self._written)

    def _is_successor(self, line: str, old_words: set[str]) -> bool:
        words = self._written[line]
        lost = set(filter(self._is_lost, old_words))
        if line not in self._known:
            # A new line needs only once a word that both sides add, and may have a third number for their two.
            lost -= {word for word in lost if self._own_words[word] > 0 and self._their_words[word] > 0}
            if any(map(self._is_new_number, words)):
                lost = {word for word in lost if not word.isdigit()}
        if lost or any(map(self._has_returned, words - old_words)):
            return False

        staying = {word for word in old_words if not self._is_replaced(word)}
        return 2 * len(staying & words) >= len(staying)

    def _is_new_number(self, word: str) -> bool:
        return word.isdigit() and not (self._own_words[word] or self._their_words[word])

    def _is_replaced(self, word: str) -> bool:
        """Return whether the task itself removes a word, as when it renames a function."""
        return self._own_words[word] < 0

    def _is_lost(self, word: str) -> bool:
        return self._result_words[word] < self._own_words[word] and not self._is_replaced(word)

    def _has_returned(self, word: str) -> bool:
        return self._their_words[word] < 0 and self._result_words[word] > max(self._own_words[word], 0)


def _lines(blobs: Blobs, path: str, mode: str, blob: str) -> Counter[Place]:
    if mode == _ABSENT:
        return Counter()
    text = (blobs.data(blob) or b"").decode("utf-8-sig", "surrogateescape")
    lines = [line.strip() for line in text.split("\n") if re.search(r"\w", line)]
    whole = f"(the contents {blob[:12]})"
    marks = [f"{_EXISTS}{path})", *([_EXECUTABLE] if mode == "100755" else [])]
    return Counter((path, line) for line in (*marks, *(lines or [whole])))
