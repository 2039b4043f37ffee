"""Find the edits of tests, and of the check, without which the tip of a series fails.

The tip's program must pass the tests as the user and each earlier commit left them. Two trials usually show that for
all commits. Only if one of them fails is each commit tried by itself, from the last to the first. An edit that is
accepted, or found to be needed, is *kept* in all further trials. So it hides no other edit, even in the same file.
"""

import hashlib
from collections import defaultdict
from collections.abc import Iterable
from typing import NamedTuple

from fleettrio.runs.audit.file_history import FileHistory, Hunk, entry_of, lines_of, mark_of
from fleettrio.runs.audit.patch import as_patch
from fleettrio.runs.audit.trees import Blobs, derive
from fleettrio.runs.audit.weakening import Audit
from fleettrio.runs.git.command import Change, terminated
from fleettrio.runs.model.records import Edit, Hold, Task
from fleettrio.runs.runner.checking import examine_in
from fleettrio.runs.runner.combined_checks import Checks
from fleettrio.runs.runner.series import Link, Replayer


class _Suspect(NamedTuple):
    """A commit that changes existing tests or the check."""

    link: Link
    task: Task
    audit: Audit


class EditSearch:
    """The edits in these links, which are all the commits of a series."""

    def __init__(self, replayer: Replayer, blobs: Blobs, links: list[Link]) -> None:
        self._run = replayer.run
        self._graph = replayer.graph
        self._objects = replayer.repository.objects
        self._blobs = blobs
        self._links = links
        self._tip = links[-1].commit
        self._places = {link.node.n: at for at, link in enumerate(links)}

        found = (self._suspect(link, replayer.store.task(link.node.n)) for link in links)
        self._suspects = {each.task.n: each for each in found if each}
        self._histories: dict[str, FileHistory] = {}
        self._created: dict[str, Change] = {}
        """The first version of each file that the series has added as an ordinary file."""
        self._trace({path for each in self._suspects.values() for path in each.audit.doubted})

        self.accepted: set[int] = set()
        """The tasks whose accepted edits the series has."""
        for n in self._suspects:
            for owner in self._graph[n].owners:
                edits = (each for each in replayer.store.task(owner).accepted_edits if each.path in self._histories)
                if sum(self._histories[edit.path].keep(n, edit.marks) for edit in edits):
                    self.accepted.add(owner)

    def needed(self, checks: Checks | None) -> list[Hold]:
        """Return the edits that the user must decide about. Without `checks`, that is each edit that counts."""
        holds = [hold for each in self._suspects.values() if (hold := self._known_hold(each))]
        suspects = [each for each in self._suspects.values() if self._open_hunks(each)]
        if not checks:
            return holds + [self._hold(each, is_tried=False) for each in suspects if each.audit.counted]

        if all(map(self._has_own_trial, suspects)) or self._passes_at_once(suspects, checks):
            return holds

        # Each hold changes the trials of the earlier commits.
        failing = (each for each in reversed(suspects) if not self._passes_as_found(each, checks))
        return holds + [self._hold(each) for each in failing]

    # --- what each commit has changed

    def _suspect(self, link: Link, task: Task) -> _Suspect | None:
        is_own_work = bool(task.commit) and self._changes(link.parent, link.commit) == self._changes(
            task.origin, task.commit
        )
        if is_own_work and task.findings.commit == task.commit and not task.findings.doubted:
            return None
        audit = examine_in(self._run, self._objects, link.parent, link.commit)
        return _Suspect(link, task, audit) if audit.doubted else None

    def _changes(self, origin: str, commit: str) -> list[Change]:
        return self._objects.git.changes("diff-tree", origin, commit)

    def _trace(self, paths: set[str]) -> None:
        """Follow these files through the series."""
        links = self._links if paths else []
        changes = [
            (link, one) for link in links for one in self._changes(link.parent, link.commit) if one.path in paths
        ]
        self._blobs.load_versions(one for _, one in changes)
        for link, one in changes:
            n = link.node.n
            if one.path not in self._histories:
                self._histories[one.path] = FileHistory(lines_of(self._blobs, one.old_mode, one.old))
                if one.status == "A" and not self._is_doubted(n, one.path):
                    self._created[one.path] = one

            def can_amend(hunk: Hunk, n: int = n, path: str = one.path) -> bool:
                """A follow-up may correct its step's edits. The tests that the step has added are tests like any."""
                if hunk.n not in self._graph.family(n) or not self._is_doubted(hunk.n, path):
                    return False
                return bool(hunk.removed) or path in self._suspects[hunk.n].audit.counted

            version = lines_of(self._blobs, one.mode, one.new)
            self._histories[one.path].add(n, version, can_amend if link.node.continues else None)

    def _is_doubted(self, n: int, path: str) -> bool:
        return n in self._suspects and path in self._suspects[n].audit.doubted

    def _open_hunks(self, suspect: _Suspect, paths: Iterable[str] | None = None) -> dict[str, list[Hunk]]:
        """Return the hunks of a commit that are not kept, by default in all its doubted files."""
        found = {}
        for path in suspect.audit.doubted if paths is None else paths:
            hunks = (hunk for hunk in self._histories[path].hunks if hunk.n == suspect.task.n)
            if open_hunks := [hunk for hunk in hunks if not hunk.is_kept and hunk.signed()]:
                found[path] = open_hunks
        return found

    # --- what is known without a trial of the tip

    def _known_hold(self, suspect: _Suspect) -> Hold | None:
        if not self._open_hunks(suspect):
            return None
        if self._has_unrestorable_edit(suspect):
            return self._hold(suspect, is_tried=False)

        # A task's own trial says nothing about what is left after an acceptance or a follow-up.
        node = suspect.link.node
        is_alone = len(self._graph.family(node.n)) == 1 and self.accepted.isdisjoint(node.owners)
        findings = suspect.task.findings
        has_failed = findings.original_check == "failed" and findings.digest == suspect.audit.digest
        return self._hold(suspect) if has_failed and is_alone else None

    def _has_unrestorable_edit(self, suspect: _Suspect) -> bool:
        hunks = self._open_hunks(suspect, suspect.audit.unrestorable)
        if not any(hunk.is_amended for path in hunks for hunk in self._histories[path].hunks):
            return bool(hunks)
        remaining = examine_in(self._run, self._objects, suspect.link.parent, self._tip).counted
        return not hunks.keys().isdisjoint(remaining)

    def _has_own_trial(self, suspect: _Suspect) -> bool:
        """Return whether the tip is what a task has already passed its own trial with."""
        task = suspect.task
        if task.findings.original_check != "passed" or task.findings.digest != suspect.audit.digest:
            return False
        return suspect.link.commit == self._tip and not self._changes(task.commit, self._tip)

    def _hold(self, suspect: _Suspect, *, is_tried: bool = True) -> Hold:
        """Describe the open edits of a commit, and keep them from now on."""
        edits = []
        shown: list[tuple[str, Hunk]] = []
        for path, hunks in self._open_hunks(suspect).items():
            edits.append(Edit(path, sorted({mark_of(line) for hunk in hunks for line in hunk.signed()})))
            shown += ((path, hunk) for hunk in hunks)
        for _, hunk in shown:
            hunk.is_kept = True

        shown.sort(key=lambda each: not each[1].removed)  # a long new test must not push a removal out of sight
        patch = as_patch((path, [line.decode(errors="replace") for line in hunk.signed()]) for path, hunk in shown)
        key = hashlib.sha256(ascii([(edit.path, edit.marks) for edit in edits]).encode()).hexdigest()
        return Hold(suspect.task.n, key, patch, edits, is_tried)

    # --- the trials

    def _passes_at_once(self, suspects: list[_Suspect], checks: Checks) -> bool:
        """Try the tip with all edits that count undone, and then with each file of tests as it was first written."""
        counted = self._hunks_by_path(self._open_hunks(each, each.audit.counted) for each in suspects)
        restored = self._with_entries(self._tip, [self._entry(path, hunks) for path, hunks in counted.items()])
        if not checks.passes(restored):
            return False

        pinned = self._pinned(0)
        doubted = self._hunks_by_path(map(self._open_hunks, suspects))
        entries = [f"{one.mode} {one.new}\t{path}" for path, one in self._created.items() if path not in pinned]
        entries += (self._entry(path, doubted[path]) for path in pinned)
        return self._passes_with(self._with_entries(self._run.head, entries), checks)

    def _passes_as_found(self, suspect: _Suspect, checks: Checks) -> bool:
        """Both trials have each line that a task has found, unless a kept edit has changed it. Either one suffices."""
        return any(self._passes_with(tests(suspect), checks) for tests in (self._as_found, self._without_later_tests))

    def _without_later_tests(self, suspect: _Suspect) -> str:
        """Like `_as_found`, but without what later commits have added, which may need the task's imports or helpers."""
        first = self._places[suspect.task.n]
        entries = []
        for path in self._pinned(first):
            history = self._histories[path]
            later = [hunk for hunk in history.hunks if self._places[hunk.n] >= first]
            later.sort(key=lambda hunk: self._places[hunk.n])  # an acceptance may have split a hunk
            entries.append(entry_of(self._objects.git, path, history.before(later), "0" * len(self._tip)))
        return self._with_entries(suspect.link.parent, entries)

    def _as_found(self, suspect: _Suspect) -> str:
        """Return a commit with the tests that a task has found, and with the kept edits that came later."""
        hunks = self._open_hunks(suspect)
        pinned = self._pinned(self._places[suspect.task.n])
        return self._with_entries(suspect.link.parent, [self._entry(path, hunks.get(path, [])) for path in pinned])

    def _passes_with(self, found: str, checks: Checks) -> bool:
        """Return whether the tip's program passes the tests of the commit `found`."""
        trials = examine_in(self._run, self._objects, found, self._tip).trials
        if not trials:
            return True
        with_added, as_found = trials
        return checks.passes(as_found) or checks.confirmed(with_added).is_pass

    def _pinned(self, first: int) -> list[str]:
        """Return the files that cannot be taken from the commit before link `first`, since that would undo too much."""
        moved = self._moved_to_kept()
        pinned = []
        for path, history in self._histories.items():
            later = (hunk for hunk in history.hunks if self._places[hunk.n] >= first)
            has_kept = any(hunk.is_kept or hunk in moved for hunk in later)
            if has_kept or any(hunk.is_amended for hunk in history.hunks):
                pinned.append(path)
        return pinned

    def _moved_to_kept(self) -> set[Hunk]:
        """Return the hunks that have moved a line to where a kept edit has then changed it."""
        hunks = [hunk for history in self._histories.values() for hunk in history.hunks]
        changed = {
            (line.adder.n, line.text.strip())
            for hunk in hunks
            for line in (hunk.removed if hunk.is_kept else ())
            if line.adder and line.is_telling
        }
        return {hunk for hunk in hunks if any((hunk.n, line.text.strip()) in changed for line in hunk.removed)}

    @staticmethod
    def _hunks_by_path(groups: Iterable[dict[str, list[Hunk]]]) -> dict[str, list[Hunk]]:
        found = defaultdict[str, list[Hunk]](list)
        for group in groups:
            for path, hunks in group.items():
                found[path] += hunks
        return found

    def _entry(self, path: str, hunks: list[Hunk]) -> str:
        """Return the index entry of the tip's version of a file with these hunks undone."""
        moved = self._moved_to_kept()
        lines = self._histories[path].without(hunk for hunk in hunks if hunk not in moved)
        return entry_of(self._objects.git, path, lines, "0" * len(self._tip))

    def _with_entries(self, commit: str, entries: list[str]) -> str:
        return derive(self._objects, commit, terminated(entries), "Restore the tests") if entries else commit
