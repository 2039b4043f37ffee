"""Find out what has become of each line of some changes in a later commit. Methods raise `GitError` or `OSError`."""

import functools
import re
from collections.abc import Collection, Iterator, Sequence
from typing import Literal, NamedTuple

from fleettrio.runs.git.command import Change
from fleettrio.runs.laptop.blob_diffs import Diffs
from fleettrio.runs.laptop.later_commits import History, Version, read_patches, read_renames
from fleettrio.runs.laptop.places import Edit, Lookup, Mark

Fate = Literal["kept", "removed", "missing"]
"""`kept` includes edited and moved. What is `missing` was never seen in its place."""
_MODE, _CONTENT = -1, -2
"""The numbers of the marks for a whole file. Their line is a mode, or the id of a blob that has no lines."""


class Work(NamedTuple):
    """Some changes to look for."""

    changes: Sequence[Change]
    final: str
    """A commit that was built on them, if any."""
    has_arrived: bool
    """Whether ancestry shows that."""


class Trace(NamedTuple):
    """What has become of one mark."""

    path: str
    mark: Mark
    fate: Fate
    was_seen: bool
    """Whether a version since the base has had it in its place."""
    is_in_base: bool
    """If so, it only undoes a change since the base."""
    is_in_final: bool
    """Always true for a mark that is still in its place."""

    @property
    def is_whole_file(self) -> bool:
        return self.mark.number < 0


class _File:
    """One change, and the versions of its file. Their diffs from the old version must be loaded."""

    def __init__(self, diffs: Diffs, change: Change, name: str, *, base: Version, now: Version) -> None:
        self._diffs = diffs
        self.path = change.path
        self.name = name
        """Its path after any renames."""
        self.old = Version(change.old_mode, change.old)
        self.new = Version(change.mode, change.new)
        self.base = base
        self.now = now

    @functools.cached_property
    def _edit(self) -> Edit | None:
        diff = self._diffs.get(self.old.blob, self.new.blob)
        return Edit(diff) if diff else None

    @functools.cached_property
    def marks(self) -> set[Mark]:
        marks = set(self._edit.marks) if self._edit else {Mark(_CONTENT, self.new.blob, is_added=True)}
        is_plain_new_file = bool(marks) and not self.old.exists and self.new.mode == "100644"
        if self.old.mode != self.new.mode and not is_plain_new_file:
            marks.add(Mark(_MODE, self.new.mode, is_added=True))
        return marks

    @functools.cached_property
    def at_head(self) -> Lookup:
        return self.look_in(self.now)

    def look_in(self, version: Version) -> Lookup:
        if version.blob == self.new.blob:
            found = Lookup(set(), set(), set(), set())
        elif self._edit and (diff := self._diffs.get(self.old.blob, version.blob)):
            found = self._edit.look_in(diff)
        else:
            found = Lookup({mark for mark in self.marks if mark.number != _MODE}, set(), set(), set())
        if version.mode != self.new.mode:
            found.lost.update(mark for mark in self.marks if mark.number == _MODE)
        return found

    def likely_versions(self, history: History) -> list[Version]:
        """Return the versions that may have had the lost marks."""
        versions = [patch.version for patch in history.patches]
        if self.new in versions:
            return [self.new]
        # A return to the base would seem to have each change that undoes other work.
        likely = [version for version in history.likely_versions(self.marks) if version != self.base]
        if self.old.mode != self.new.mode:
            likely += [version for version in versions if version.mode == self.new.mode][-1:]
        return likely + [version for version in versions if version.blob == self.new.blob][:1]

    def traces(self, history: History, final: Version, *, has_arrived: bool) -> Iterator[Trace]:
        lost = self.at_head.lost
        seen = self.marks - lost
        for version in self.likely_versions(history) if lost else ():
            then = self.look_in(version)
            seen |= self.marks - then.lost
            seen |= {mark for mark in then.overwritten | then.moved if mark.line in history.deleted}
        superseded = lost & self.look_in(final).lost if lost else set()
        arrived = seen | (self.marks - superseded) if has_arrived else seen
        kept = (self.marks - lost) | self._survivors(lost & arrived, history)
        new_since_base = self.marks if self.base == self.old else self.look_in(self.base).lost
        for mark in self.marks:
            fate: Fate = "kept" if mark in kept else "removed" if mark in arrived else "missing"
            yield Trace(self.path, mark, fate, mark in seen, mark not in new_since_base, mark not in superseded)

    def _survivors(self, marks: set[Mark], history: History) -> set[Mark]:
        """Return those marks, all of which have left their place, that were only edited or moved."""
        if not marks:
            return set()
        present = self._added_in(self.now)
        older = {mark.line for mark in self.marks if not mark.is_added} | self._added_in(self.base)
        edits = history.follow({mark.line for mark in marks}, self.at_head.instead, older)

        def survives(mark: Mark) -> bool:
            if mark.number == _MODE:
                return False
            if mark.number == _CONTENT:
                return self.new.exists and self.now.exists and self.now.blob not in (self.old.blob, self.base.blob)
            if mark.is_added:
                return edits.get(mark.line, mark.line in present)
            is_followed_by_others = mark in self.at_head.overwritten and not history.has_added(mark.line)
            return is_followed_by_others or mark in self.at_head.moved

        return set(filter(survives, marks))

    def _added_in(self, version: Version) -> set[str]:
        diff = self._diffs.get(self.old.blob, version.blob)
        return {line for hunk in diff.hunks for line in hunk.added} if diff else set()


class Head:
    """The commit `head`, which has the commits `gained` that `base` lacks."""

    def __init__(self, diffs: Diffs, head: str, base: str, gained: Collection[str]) -> None:
        self._diffs = diffs
        self.git = diffs.git
        self._head = head
        self._base = base
        self.gained = gained
        self._differences = functools.cache(self._find_differences)

    def traces(self, works: Sequence[Work]) -> list[list[Trace]]:
        """Trace the marks of each work. The number of processes depends on neither the works nor the commits."""
        files = [[self._file(change, work) for change in work.changes] for work in works]
        every = [(file, work) for work, own in zip(works, files, strict=True) for file in own]
        self._diffs.load((file.old.blob, one.blob) for file, _ in every for one in (file.new, file.base, file.now))
        differing = {file: work for file, work in every if file.at_head.lost}
        histories = self._histories({(file.path, file.name) for file in differing})
        finals = {file: self._version(work.final, file.path) for file, work in differing.items() if work.final}
        self._diffs.load(
            (file.old.blob, version.blob)
            for file in differing
            for version in (finals.get(file, file.new), *file.likely_versions(histories[file.path, file.name]))
        )

        def traces_of(file: _File, work: Work) -> Iterator[Trace]:
            history = histories.get((file.path, file.name), History([]))
            return file.traces(history, finals.get(file, file.new), has_arrived=work.has_arrived)

        return [
            [trace for file in own for trace in traces_of(file, work)] for work, own in zip(works, files, strict=True)
        ]

    def name_of(self, path: str) -> str:
        """Return the path that a file has now."""
        return path if path in self._files else self._renames.get(path, path)

    def _file(self, change: Change, work: Work) -> _File:
        name = self.name_of(change.path)
        if change.status == "D" and name != change.path:
            # git also takes it for a rename if the run has deleted this file and added a similar one.
            added = (self.name_of(one.path) for one in work.changes if one.status == "A")
            if name in added or (work.final and self._version(work.final, name).exists):
                name = change.path
        base = self._version(self._base, change.path)
        return _File(self._diffs, change, name, base=base, now=self._version(self._head, name))

    def _histories(self, files: set[tuple[str, str]]) -> dict[tuple[str, str], History]:
        """Return the history of each file, by its first and its last path."""
        patches = read_patches(self._diffs, self._head, self._base, {path for file in files for path in file})
        histories = {}
        for path, name in files:
            own = patches[path]
            if name != path:
                own = patches[name] + [patch for patch in own if patch.version.exists]
            histories[path, name] = History(own)
        return histories

    def _version(self, commit: str, path: str) -> Version:
        differing = self._differences(commit).get(path) if commit != self._head else None
        return differing or self._files.get(path, Version("000000", "0" * len(self._base)))

    @functools.cached_property
    def _files(self) -> dict[str, Version]:
        entries = (re.split("[ \t]", entry, maxsplit=3) for entry in self.git.fields("ls-tree", "-r", self._head))
        return {path: Version(mode, blob) for mode, _, blob, path in entries}

    def _find_differences(self, commit: str) -> dict[str, Version]:
        return {one.path: Version(one.old_mode, one.old) for one in self.git.changes("diff-tree", commit, self._head)}

    @functools.cached_property
    def _renames(self) -> dict[str, str]:
        return read_renames(self.git, self._head, self._base)

    def prefetch(self, spans: list[tuple[str, str]], finals: Collection[str]) -> None:
        """Read the changes between these commits, and the versions in the base and `finals`, with one process."""
        self.git.prefetch_changes([*spans, *((commit, self._head) for commit in (self._base, *finals))])
