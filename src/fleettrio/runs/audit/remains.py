"""Find out whether a later commit still has any of a task's changes."""

import re
from collections import Counter
from collections.abc import Collection, Iterable

from fleettrio.runs.audit.trees import Blobs
from fleettrio.runs.git.command import Change

_MAX_COMPARED = 100
_IMPORT = re.compile(r"\s*(?:import|from \S+ import|use|using|#include|package)\b")


def prefetch(blobs: Blobs, spans: list[tuple[str, str]], result: str) -> None:
    """Load at once what `remains` needs for each pair of an origin and a commit."""
    blobs.git.prefetch_changes([*spans, *((commit, result) for _, commit in spans)])
    blobs.load_versions(one for span in spans for one in blobs.git.changes("diff-tree", *span))


def remains(blobs: Blobs, origin: str, commit: str, result: str, ignored: Collection[str] = ()) -> bool:
    """Return whether `result` has any change from `origin` to `commit`, even edited, extended or moved.

    The files in `ignored` count only if there is no other.
    """
    own = blobs.git.changes("diff-tree", origin, commit)
    own = [one for one in own if one.path not in ignored] or own
    later = {one.path: one for one in blobs.git.changes("diff-tree", commit, result)}
    if not own or any(one.path not in later for one in own):
        return True
    blobs.load(blob for one in own for blob in (one.old, one.new, later[one.path].new))
    added = {one.path: _lines(blobs, one.new) - _lines(blobs, one.old) for one in own}
    # Other work in the same files can have the commonplace lines too.
    telling = {one.path: _telling(added[one.path], _lines(blobs, one.old)) for one in own}
    evidence = telling if any(telling.values()) else {path: [*lines] for path, lines in added.items()}
    if any(_is_in_place(blobs, one, later[one.path], evidence[one.path]) for one in own):
        return True
    return _has_moved(blobs, own, later.values(), {_words(line) for lines in evidence.values() for line in lines})


def _is_in_place(blobs: Blobs, change: Change, later: Change, added: list[str]) -> bool:
    if later.new == change.old:
        return False
    before, after, now = (_lines(blobs, blob) for blob in (change.old, change.new, later.new))
    if later.status == "D":
        return bool(before - after) and not added
    if before == after:  # the file is binary or empty, or only its mode or order has changed
        return True
    gained = "".join(map(_words, now - before)).replace("  ", " ")
    is_removal_kept = bool((before - after) & (before - now))
    return is_removal_kept or any(_words(line) in gained for line in added) or _is_edited(added, now - before)


def _is_edited(added: list[str], gained: Iterable[str]) -> bool:
    """Return whether a new line has three quarters of the words of an added one."""
    own = [words for line in added[:_MAX_COMPARED] if len(words := set(_words(line).split())) > 3]
    others = (set(_words(line).split()) for line in gained)
    return any(4 * len(words & other) >= 3 * len(words) for other in others for words in own)


def _has_moved(blobs: Blobs, own: list[Change], later: Collection[Change], added: set[str]) -> bool:
    contents = {one.new for one in own if one.status != "D" and blobs.text(one.new) != ""}
    if contents & {one.new for one in later if one.status == "A"}:
        return True
    blobs.load_versions(later)
    restored = {line for one in own for line in _lines(blobs, one.old)}
    gained = {line for one in later for line in _lines(blobs, one.new) - _lines(blobs, one.old)} - restored
    return 2 * len(added & set(map(_words, gained))) > len(added)


def _telling(added: Iterable[str], before: Iterable[str]) -> list[str]:
    known = {line.strip() for line in before}
    return [line for line in added if re.search(r"\w", line) and line.strip() not in known and not _IMPORT.match(line)]


def _lines(blobs: Blobs, blob: str) -> Counter[str]:
    return Counter((blobs.text(blob) or "").splitlines())


def _words(line: str) -> str:
    """Return what a formatter leaves of a line, between spaces."""
    words = re.findall(r"\w+", line) or line.split()
    return f" {' '.join(words)} "
