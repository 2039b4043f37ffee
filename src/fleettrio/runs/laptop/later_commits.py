"""Read what the commits since a run's base have done to some files. Functions raise `GitError` or `OSError`."""

import re
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable
from typing import NamedTuple

from fleettrio.runs.git.command import Git, GitError, lines
from fleettrio.runs.laptop.blob_diffs import Diffs
from fleettrio.runs.laptop.places import Mark

_LIKELY_VERSIONS = 4


class Version(NamedTuple):
    """A file in one commit."""

    mode: str
    blob: str

    @property
    def exists(self) -> bool:
        return self.mode != "000000"


class Patch(NamedTuple):
    """One commit's change to a file."""

    version: Version
    hunks: list[tuple[set[str], set[str]]]
    """The removed and the added lines of each."""


class History:
    """The patches of one file, newest first."""

    def __init__(self, patches: list[Patch]) -> None:
        self.patches = patches
        self._makers = defaultdict[tuple[str, bool], set[int]](set)
        self.deleted: set[str] = set()
        """The lines that a commit has removed, and neither replaced nor moved."""
        for at, patch in enumerate(patches):
            moved = {line for _, added in patch.hunks for line in added}
            for removed, added in patch.hunks:
                for line in removed | added:
                    self._makers[line, line in added].add(at)
                if not any(map(str.strip, added)):
                    self.deleted |= removed - moved

    def has_added(self, line: str) -> bool:
        return bool(self._makers.get((line, True)))

    def likely_versions(self, marks: Iterable[Mark]) -> list[Version]:
        """Return the results of the few commits that made most of these changes, in whichever place."""
        changes = {(mark.line, mark.is_added) for mark in marks}
        scores = Counter(at for change in changes for at in self._makers.get(change, ()))
        best = sorted(scores, key=lambda at: (-scores[at], at))[:_LIKELY_VERSIONS]
        return [self.patches[at].version for at in best]

    def follow(self, wanted: set[str], living: set[str], older: set[str]) -> dict[str, bool]:
        """Map the lines that commits have taken away to whether that was an edit.

        An edit has put lines there that are still `living`, and are not just the `older` ones again.
        """
        living = living - older
        found: dict[str, bool] = {}
        for patch in self.patches:
            moved = {line for _, added in patch.hunks for line in added}
            for removed, added in patch.hunks:
                written = set(map(_words, added & living))
                is_rewrite = bool(written) and bool(written - set(map(_words, removed)))
                edited = {line for line in removed if is_rewrite or _words(line) in written} if written else set()
                living |= edited - older
                for line in (removed & wanted) - moved:
                    found.setdefault(line, line in edited)
        return found


def read_patches(diffs: Diffs, head: str, base: str, paths: Collection[str]) -> dict[str, list[Patch]]:
    """Return the patches of each path, newest first, with three processes."""
    paths = [path for path in paths if "\n" not in path]
    options = ("--stdin", "--raw", "-c", "--no-abbrev", "--full-history", "--topo-order", "--no-renames", "--format=")
    log = diffs.git("log", "-z", *options, data=lines((head, f"^{base}", "--", *paths))) if paths else ""
    entries = []
    for entry, path in re.findall(r":+([^\0]*)\0([^\0]*)\0", log):
        *fields, _ = entry.split()
        modes, blobs = fields[: len(fields) // 2], fields[len(fields) // 2 :]
        entries.append((path, blobs[:-1], Version(modes[-1], blobs[-1])))
    diffs.load((parent, version.blob) for _, parents, version in entries for parent in parents)
    patches = defaultdict[str, list[Patch]](list)
    for path, parents, version in entries:
        sides = [diff.hunks if (diff := diffs.get(parent, version.blob)) else [] for parent in parents]
        # A merge adds only what no parent had.
        new = set.intersection(*({line for hunk in hunks for line in hunk.added} for hunks in sides))
        hunks = [(set(hunk.removed), new.intersection(hunk.added)) for side in sides for hunk in side]
        patches[path].append(Patch(version, hunks))
    return patches


def read_renames(git: Git, head: str, base: str) -> dict[str, str]:
    """Return the last name of each file that a commit has renamed."""
    options = ("--diff-filter=R", "--name-status", "--topo-order", "--format=", head, f"^{base}", "--")
    try:
        fields = git.fields("log", "-M", *options)
    except GitError:  # a partial clone may lack the blobs, which an exact rename does not need
        fields = git.fields("log", "-M100%", *options)
    names: dict[str, str] = {}
    for old, new in zip(fields[1::3], fields[2::3], strict=True):
        names.setdefault(old, names.get(new, new))
    return names


def _words(line: str) -> str:
    return " ".join(re.findall(r"\w+", line))
