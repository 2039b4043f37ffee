"""Run a verifier's tests: to see them fail, and to see whether its repair has made them pass."""

from __future__ import annotations

from fleettrio._util.answers import shorten
from fleettrio._util.usertext import escaped
from fleettrio.runs.audit.new_tests import NewTests
from fleettrio.runs.audit.trees import with_files
from fleettrio.runs.git.objects import Objects
from fleettrio.runs.git.repository import Repository
from fleettrio.runs.model.records import Task
from fleettrio.runs.model.verification import failure_of_test, gaps_of
from fleettrio.runs.runner.workspace import Verdict, Watch, Workspace

__all__ = ("reproduce", "withdrawn_by")

_MAX_PATCH = 4_000
_MAX_OUTPUT = 8_000
_SEARCHED_BYTES = 2**20
"""Not every test runner repeats its failures at the end of its output."""


def reproduce(repository: Repository, verification: Task, checker: Workspace, watch: Watch) -> None:
    """Mark the gaps whose tests fail twice, and keep only their tests and their output."""
    watch = watch._replace(max_output=_SEARCHED_BYTES)
    tip = verification.verified_commit
    tests = NewTests(repository.objects, tip, verification.tests_commit)
    named = {claim.test for claim in verification.claims if claim.gap}
    shown: dict[str, str] = {}
    paths = tests.paths
    while failing := {test for test in named - shown.keys() if tests.files_of([test]) & paths}:
        commit = tests.commit_of(paths)
        for _ in range(2):
            verdict = checker.verify(commit, watch) if failing else Verdict("")
            failing = {
                test for test in failing if verdict.outcome == "check-failed" and failure_of_test(verdict.output, test)
            }
        if not failing:
            break
        shown |= {test: failure_of_test(verdict.output, test) for test in sorted(failing)}
        paths = paths - tests.files_of(failing)  # a check that stops at the first failure hides the others
    for claim in verification.claims:
        claim.is_shown = claim.test in shown
        claim.patch = repository.diff(tip, tests.commit_of(tests.files_of([claim.test])), _MAX_PATCH)
    verification.tests_commit = tests.commit_of(tests.only(shown, named))
    verification.output = "\n".join(shorten(output, _MAX_OUTPUT // len(shown)) for output in shown.values())


def withdrawn_by(objects: Objects, repair: Task, commit: str, checker: Workspace, watch: Watch) -> list[str]:
    """Return the verifier's tests that a repair has removed or changed, instead of making them pass."""
    tests = NewTests(objects, repair.verified_commit, repair.tests_commit)
    restored = with_files(objects, commit, repair.tests_commit, [*map(escaped, tests.paths)])
    if restored == commit or (verdict := checker.verify(restored, watch._replace(max_output=_SEARCHED_BYTES))).is_pass:
        return []
    names = [claim.test for claim in gaps_of(repair, repair.repairs)]
    return [
        test for test in names if failure_of_test(verdict.output, test) or not tests.is_intact(test, commit)
    ] or names
