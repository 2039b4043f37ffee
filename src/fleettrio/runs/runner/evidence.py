"""Run a verifier's tests: to see them fail, and to see whether a repair or a follow-up has made them pass."""

import posixpath
from collections.abc import Callable, Collection

from fleettrio._util.answers import shorten
from fleettrio._util.usertext import escaped
from fleettrio.runs.audit.new_tests import NewTests
from fleettrio.runs.audit.reports import failure_of_test, mentions, named_test
from fleettrio.runs.audit.trees import with_files
from fleettrio.runs.git.objects import Objects
from fleettrio.runs.git.repository import Repository
from fleettrio.runs.model.records import Task
from fleettrio.runs.model.verification import gaps_of
from fleettrio.runs.runner.workspace import Verdict, Watch, Workspace

_MAX_PATCH = 4_000
_MAX_OUTPUT = 8_000
_SEARCHED_BYTES = 2**20
"""Not every test runner repeats its failures at the end of its output."""


def reproduce(repository: Repository, verification: Task, checker: Workspace, watch: Watch) -> None:
    """Mark the gaps whose tests fail twice, and keep only their tests and their output."""
    watch = watch._replace(max_output=_SEARCHED_BYTES)

    def failure(commit: str) -> str:
        verdict = checker.verify(commit, watch)
        return verdict.output if verdict.outcome == "check-failed" else ""

    tests = _tests_of(repository.objects, verification)
    for claim in verification.claims:
        claim.test = named_test(claim.gap)
    named = {claim.test for claim in verification.claims}
    shown: dict[str, str] = {}
    paths = tests.paths
    while untried := sorted(test for test in named - shown.keys() if tests.files_of([test]) & paths):
        output = failure(commit := tests.commit_of(paths))
        failing = [test for test in untried if failure_of_test(output, test)]
        repeated = failure(commit) if failing else ""
        shown |= {test: text for test in failing if (text := failure_of_test(repeated, test))}
        # A check may stop at the first failure, or at a file that it cannot load, and so hide the others.
        hiding = tests.files_of(failing) or {path for path in paths if mentions(output, posixpath.basename(path))}
        paths = paths - hiding if hiding else set()
    kept = tests.only(shown, named)
    for claim in verification.claims:
        files = tests.files_of([claim.test])
        claim.is_shown = claim.test in shown
        claim.is_beside = bool(files & kept)
        claim.patch = repository.diff(verification.verified_commit, tests.commit_of(files), _MAX_PATCH)
    verification.tests_commit = tests.commit_of(kept)
    verification.output = "\n".join(shorten(output, _MAX_OUTPUT // len(shown)) for output in shown.values())


def withdrawn_by(objects: Objects, repair: Task, origin: str, passes_as_in: Callable[[str], bool]) -> list[str] | None:
    """Return the verifier's tests that a repair has removed or changed, or None if it has only hidden one.

    `passes_as_in` tells whether its work passes with the tests and the check of another commit.
    """
    commit = repair.attempt.commit
    tests = _tests_of(objects, repair)
    found = _with(objects, origin, repair.tests_commit, tests.paths)
    if passes_as_in(found):
        return []
    withdrawn = [claim.test for claim in repair.claims if claim.is_beside and not tests.is_intact(claim.test, commit)]
    return withdrawn if withdrawn and passes_as_in(_with(objects, found, commit, tests.files_of(withdrawn))) else None


def with_failing_tests(objects: Objects, verification: Task, n: int, commit: str) -> str:
    """Add the tests of a task's gaps to a commit, except in files of which that has another version."""
    tests = _tests_of(objects, verification)
    return tests.commit_of(tests.only(*_names(verification, n)), commit)


def closes_gap(objects: Objects, verification: Task, n: int, commit: str, check: Callable[[str], Verdict]) -> bool:
    """Return whether a commit passes the tests of a task's gaps. Those of other tasks in the same files may fail."""
    own, others = _names(verification, n)
    paths = _tests_of(objects, verification).only(own, others)
    verdict = check(_with(objects, commit, verification.tests_commit, paths))
    failing = {test for test in (*own, *others) if failure_of_test(verdict.output, test)}
    return verdict.is_pass or bool(failing and failing.isdisjoint(own))


def _tests_of(objects: Objects, verification: Task) -> NewTests:
    return NewTests(objects, verification.verified_commit, verification.tests_commit)


def _names(verification: Task, n: int) -> tuple[list[str], list[str]]:
    """Return the failing tests of one task, and all the verifier's tests."""
    return [claim.test for claim in gaps_of(verification, [n])], [claim.test for claim in verification.claims]


def _with(objects: Objects, commit: str, source: str, paths: Collection[str]) -> str:
    return with_files(objects, commit, source, [*map(escaped, paths)])
