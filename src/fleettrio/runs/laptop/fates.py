"""Find out what has become of each line of a change in a later commit. Methods raise `GitError` or `OSError`."""

import functools
import re
from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Sequence
from typing import Literal, NamedTuple

from fleettrio.runs.audit.trees import Blobs
from fleettrio.runs.git.command import Change, lines
from fleettrio.runs.laptop.places import Edit, Mark

Fate = Literal["kept", "removed", "missing", "undone", "not-undone"]
"""`kept` includes edited and moved. The last two are for a line that only undoes other work since the base."""
_Version = tuple[str, str]
"""A file's mode and blob."""
_ABSENT = "000000"
_WHOLE_FILE = Mark(0, "", is_added=True)


class _Patch(NamedTuple):
    blob: str
    """The new version."""
    hunks: list[tuple[set[str], set[str]]]
    """The removed and the added lines of each."""


class Head:
    """The commit `head`, as a place for changes to `paths` that were made after `base`."""

    def __init__(self, blobs: Blobs, head: str, base: str, paths: Collection[str]) -> None:
        self._blobs = blobs
        self._git = blobs.git
        self._head = head
        self._base = base
        self._paths = paths
        self._is_ancestor = functools.cache(functools.partial(self._git.contains, head))
        self._differences = functools.cache(self._find_differences)

    def fates(self, changes: Sequence[Change], commit: str, final: str) -> Counter[Fate]:
        """Count the fates of those lines of `commit` that `final`, which was built on it, still has."""
        files = {one: [self._version(each, one.path) for each in (self._base, final, self._head)] for one in changes}
        if all(last == now for _, last, now in files.values()) and any(base != now for base, _, now in files.values()):
            return Counter[Fate](["kept"])
        self._blobs.load(blob for one in files for blob in (one.old, one.new, *(blob for _, blob in files[one])))
        counts = Counter[Fate]()
        for change, (base, last, now) in files.items():
            moved = self._files.get(self._renames.get(change.path, "")) if now[0] == _ABSENT != last[0] else None
            counts.update(self._fates_in(change, commit, (base, last, moved or now), is_renamed=bool(moved)))
        return counts

    def _fates_in(
        self, change: Change, commit: str, versions: tuple[_Version, _Version, _Version], *, is_renamed: bool
    ) -> Iterator[Fate]:
        base, last, now = versions
        old, new = map(self._blobs.text, (change.old, change.new))
        edit = Edit(old, new) if old is not None and new is not None else None

        @functools.cache
        def lost_in(version: _Version) -> dict[Mark, frozenset[str]]:
            if edit and edit.marks:
                return {} if version[1] == change.new else edit.lost_in(self._blobs.text(version[1]) or "")
            has_it = version[0] == change.mode and (version[1] == change.new or (old is not None and old == new))
            return {} if has_it else {_WHOLE_FILE: frozenset()}

        marks = ((edit and edit.marks) or {_WHOLE_FILE}) - lost_in(last).keys()
        lost = {mark: instead for mark, instead in lost_in(now).items() if mark in marks}
        patches = self._history[change.path] if lost else []
        found = {} if is_renamed else self._follow(patches, lost, [change.old, base[1]])
        if lost and (any(patch.blob in (change.new, last[1]) for patch in patches) or self._is_ancestor(commit)):
            # HEAD has had them in their place, so those that no commit has taken away have moved.
            present = set((self._blobs.text(now[1]) or "").split("\n"))
            is_edited = now[0] != _ABSENT and now[1] not in (change.old, base[1])
            for mark in lost:
                is_kept = is_edited and mark.is_added and (mark == _WHOLE_FILE or mark.line in present)
                found.setdefault(mark.line, "kept" if is_kept else "removed")
        for mark in marks:
            if mark not in lost_in(base):
                yield "not-undone" if mark in lost else "undone"
            else:
                yield found.get(mark.line, "missing" if mark in lost else "kept")

    def _follow(self, patches: list[_Patch], lost: dict[Mark, frozenset[str]], olds: list[str]) -> dict[str, Fate]:
        """Find the commits that have taken the lost lines away. An edit has put lines there that still exist."""
        older = {line for blob in olds if lost for line in (self._blobs.text(blob) or "").split("\n")}
        living = {line for instead in set(lost.values()) for line in instead} - older
        wanted = {mark.line for mark in lost}
        found: dict[str, Fate] = {}
        for patch in patches:
            moved = {line for _, added in patch.hunks for line in added}
            for removed, added in patch.hunks:
                written = set(map(_words, added & living))
                is_rewrite = bool(written - set(map(_words, removed)))
                edited = {line for line in removed if is_rewrite or _words(line) in written}
                living |= edited - older
                for line in () if wanted.isdisjoint(removed - moved) else removed - moved:
                    found.setdefault(line, "kept" if line in edited else "removed")
        return found

    @functools.cached_property
    def _history(self) -> dict[str, list[_Patch]]:
        """The changes to each path since the base, newest first."""
        options = ("-p", "-c", "-U0", "--full-index", "--full-history", "--topo-order", "--no-renames", "--format=")
        paths = (path for path in self._paths if "\n" not in path)
        log = self._git("log", "--stdin", *options, data=lines((self._head, f"^{self._base}", "--", *paths)))
        history = defaultdict[str, list[_Patch]](list)
        for patch in f"\n{log}".replace("\r\n", "\n").split("\ndiff --")[1:]:
            header, *hunks = patch.split("\n@@")
            if found := re.match(r"(?:git a/(.*) b/\1|combined (.*))\n(?s:.*?)index \S+\.\.(\w+)", header):
                history[found[1] or found[2]].append(_Patch(found[3], [*map(_sides, hunks)]))
        return history

    def _version(self, commit: str, path: str) -> _Version:
        return self._differences(commit).get(path) or self._files.get(path, (_ABSENT, "0" * len(self._head)))

    @functools.cached_property
    def _files(self) -> dict[str, _Version]:
        entries = (re.split("[ \t]", entry, maxsplit=3) for entry in self._git.fields("ls-tree", "-r", self._head))
        return {path: (mode, blob) for mode, _, blob, path in entries}

    def _find_differences(self, commit: str) -> dict[str, _Version]:
        return {one.path: (one.old_mode, one.old) for one in self._git.changes("diff-tree", commit, self._head)}

    @functools.cached_property
    def _renames(self) -> dict[str, str]:
        """The last name of each file that a commit since the base has renamed."""
        options = ("-M", "--diff-filter=R", "--name-status", "--topo-order", "--format=")
        fields = self._git.fields("log", *options, self._head, f"^{self._base}", "--")
        names: dict[str, str] = {}
        for old, new in zip(fields[1::3], fields[2::3], strict=True):
            names.setdefault(old, names.get(new, new))
        return names


def _sides(hunk: str) -> tuple[set[str], set[str]]:
    """Return the removed and the added lines. A merge has a column for each parent, and adds only what none had."""
    header, *rows = hunk.split("\n")
    width = header.index(" ") + 1
    removed = {row[width:] for row in rows if "-" in row[:width]}
    return removed, {row[width:] for row in rows if row[:width] == "+" * width}


def _words(line: str) -> str:
    return " ".join(re.findall(r"\w+", line))
