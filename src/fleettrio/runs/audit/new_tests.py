"""Separate the tests that a commit adds from its other changes."""

import functools
from collections.abc import Collection

from fleettrio._util.usertext import escaped
from fleettrio.runs.audit.names import BUILD, LOCK, MANIFEST, is_source, is_test
from fleettrio.runs.audit.reports import mentions
from fleettrio.runs.audit.trees import blobs_of, derive, with_files
from fleettrio.runs.audit.weakening import Audit
from fleettrio.runs.git.command import terminated
from fleettrio.runs.git.objects import Objects


def without_change(objects: Objects, origin: str, commit: str) -> str:
    """Return `commit` with the program as it is in `origin`, or "" unless it changes sources and adds a file of tests.

    What builds and installs the tests stays.
    """
    changes = objects.git.changes("diff-tree", origin, commit)
    others = [one.path for one in changes if not is_test(one.path)]
    program = [path for path in others if not (MANIFEST.search(path) or BUILD.search(path))]
    adds_tests = any(one.status == "A" and is_test(one.path) and is_source(one.path) for one in changes)
    if not (adds_tests and any(map(is_source, program))):
        return ""
    return with_files(objects, commit, origin, [*map(escaped, program)])


def split_off_tests(objects: Objects, origin: str, commit: str, audit: Audit) -> tuple[str, list[str]]:
    """Return `origin` with only the tests that `commit` adds, and the files of the program that it changes."""
    changes = objects.git.changes("diff-tree", origin, commit)
    weakened = {*audit.tests, *audit.check}
    tests = [one.path for one in changes if is_test(one.path) and escaped(one.path) not in weakened]
    others = (one for one in changes if not (is_test(one.path) or LOCK.search(one.path)))
    edited = [escaped(one.path) for one in others if one.status != "A" or is_source(one.path)]
    return NewTests(objects, origin, commit).commit_of(tests), edited


class NewTests:
    """The files that `commit` changes, and the tests that each has gained."""

    def __init__(self, objects: Objects, origin: str, commit: str) -> None:
        self._objects = objects
        self._origin = origin
        self._changes = {one.path: one for one in objects.git.changes("diff-tree", origin, commit)}
        self.paths = set(self._changes)

    def files_of(self, tests: Collection[str]) -> set[str]:
        """Return the files whose names or added lines have one of these tests."""
        return {path for path, added in self._added.items() if any(mentions(added, test) for test in tests)}

    @functools.cached_property
    def _added(self) -> dict[str, str]:
        """The lines that each file has gained, with its name if it is new."""
        added = {}
        with blobs_of(self._objects.git) as blobs:
            for path, change in self._changes.items():
                before, after = ((blobs.text(blob) or "").split("\n") for blob in (change.old, change.new))
                new_name = path if change.status == "A" else ""
                added[path] = "\n".join({new_name, *after}.difference(before))
        return added

    def only(self, wanted: Collection[str], others: Collection[str]) -> set[str]:
        """Return the files of the `wanted` tests, and those that have none of the `others`, such as their data."""
        return self.files_of(wanted) | (self.paths - self.files_of(others))

    def commit_of(self, paths: Collection[str], onto: str = "") -> str:
        """Add these files to a commit, by default `origin`, except those in which it differs from `origin`."""
        differing = {one.path for one in self._objects.git.changes("diff-tree", self._origin, onto)} if onto else set()
        changes = (one for path, one in self._changes.items() if path in paths and path not in differing)
        entries = terminated(f"{one.mode} {one.new}\t{one.path}" for one in changes)
        parent = onto or self._origin
        return derive(self._objects, parent, entries, "Add the verifier's failing tests") if entries else parent
