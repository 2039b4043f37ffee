"""Find the conflicts of a merge whose resolution has discarded one side."""

import re
from collections import Counter
from collections.abc import Collection, Iterable, Iterator

from fleettrio._util.usertext import escaped
from fleettrio.runs.audit.names import LOCK
from fleettrio.runs.audit.trees import Blobs, Tree

_LINES = r"((?:(?![<=>]{7}).*\n)*)"
_HUNK = re.compile(rf"^<{{7,}} .*\n{_LINES}={{7,}}\n{_LINES}>{{7,}} ", re.MULTILINE)
_WORD = re.compile(r"\w+|[<>=!+*/&|%^-]+")

_Line = tuple[str, ...]
"""A line's words and operators."""


def discarded(blobs: Blobs, unresolved: str, conflicts: Collection[str], result: str) -> Iterator[tuple[str, str]]:
    """Yield the file and the text of each side that `result` lacks. `unresolved` is the merge with its markers."""
    git = blobs.git
    parents = git("rev-parse", f"{unresolved}^@").split()
    start = git("merge-base", "--octopus", *parents)
    base, merge, final, *sides = (Tree(blobs, commit) for commit in (start, unresolved, result, *parents))
    changes = git.changes("diff-tree", unresolved, result)
    blobs.load_versions(changes)
    written = {
        line for one in changes for line in _lines(blobs.text(one.new) or "") - _lines(blobs.text(one.old) or "")
    }
    for path in (one.path for one in git.changes("diff-tree", start, unresolved)):
        if escaped(path) not in conflicts or LOCK.search(path):
            continue
        if blobs.text(merge.blob(path)) is None:
            versions = {side.blob(path) for side in sides} - {base.blob(path), ""}
            if len(versions) > 1 and final.blob(path) in versions:
                yield escaped(path), "(one side's version of the whole file)"
            continue
        text = merge.text(path)
        file = _File(_lines(base.text(path)), _lines(text), _lines(final.text(path)), written)
        hunks = [hunk for hunk in _HUNK.findall(text) if hunk not in _HUNK.findall(base.text(path))]
        losses = [loss for ours, theirs in hunks for loss in file.losses(ours, theirs)]
        if not (hunks or final.has(path)) and base.has(path):  # one side has deleted what the other has changed
            losses = [file.loss(text, "")]
        yield from ((escaped(path), loss) for loss in losses if loss)


class _File:
    """A conflicting file before the merge, with its markers, and afterwards. `written` has all files' new lines."""

    def __init__(self, base: Counter[_Line], merge: Counter[_Line], final: Counter[_Line], written: set[_Line]) -> None:
        self._new = merge - base
        self._replaced = base - merge
        self._gone = merge - final
        self._rewritten = _words(final - merge)
        self._written = written
        self._written_words = _words(written)

    def losses(self, ours: str, theirs: str) -> tuple[str, ...]:
        """A new version of the lines of both sides, such as the sum of two counts, discards neither."""
        both = (self.loss(ours, theirs), self.loss(theirs, ours))
        common = _words(_lines(ours)) & _words(_lines(theirs))
        return () if all(both) and common and common <= self._rewritten else both

    def loss(self, side_text: str, other_text: str) -> str:
        """Return what one side of a hunk has changed, if none of that has survived."""
        side, other = _lines(side_text), _lines(other_text)
        added = (side - other) & self._new
        removed = (other - side) - self._new
        if any(self._gone[line] < count or line in self._written for line, count in added.items()):
            return ""
        if not added:
            is_back = removed and not any(self._gone[line] for line in removed)
            return f"(the removal of these lines)\n{_shown(other_text, removed)}" if is_back else ""
        own_words = _words(added) - _words(other) - _words(self._replaced) - _words(side - added)
        words = own_words or _words(added)
        is_blended = 2 * len(words & self._written_words) > len(words)
        return "" if is_blended or _is_within(added, other_text) else _shown(side_text, added)


def _is_within(lines: Iterable[_Line], text: str) -> bool:
    """Return whether a text has the words of these lines in order."""
    rest = iter(_WORD.findall(text))
    return all(word in rest for line in lines for word in line)


def _lines(text: str) -> Counter[_Line]:
    return Counter(filter(None, (tuple(_WORD.findall(line)) for line in text.split("\n"))))


def _words(lines: Iterable[_Line]) -> set[str]:
    return {word for line in lines for word in line}


def _shown(text: str, lines: Collection[_Line]) -> str:
    return "\n".join(escaped(line.expandtabs(4)) for line in text.split("\n") if tuple(_WORD.findall(line)) in lines)
