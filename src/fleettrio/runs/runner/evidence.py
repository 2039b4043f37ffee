"""Run a verifier's tests: to see them fail, and to see whether its repair has made them pass."""

from __future__ import annotations

from collections.abc import Callable

from fleettrio._util.usertext import escaped
from fleettrio.runs.audit.new_tests import NewTests
from fleettrio.runs.audit.trees import with_files
from fleettrio.runs.git.objects import Objects
from fleettrio.runs.git.repository import Repository
from fleettrio.runs.model.records import Task
from fleettrio.runs.model.verification import gaps_of, names_failure
from fleettrio.runs.runner.workspace import Verdict

__all__ = ("reproduce", "withdrawn_by")

_MAX_PATCH = 4_000
_MAX_OUTPUT = 8_000
Check = Callable[[str], Verdict]


def reproduce(repository: Repository, verification: Task, check: Check) -> None:
    """Mark the gaps whose tests fail twice, and keep only their tests and their output."""
    tip = verification.verified_commit
    tests = NewTests(repository.objects, tip, verification.tests_commit)
    named = {claim.test for claim in verification.claims if claim.gap}
    shown: set[str] = set()
    outputs = []
    paths = tests.paths
    while failing := {test for test in named - shown if tests.files_of([test]) & paths}:
        commit = tests.commit_of(paths)
        for _ in range(2):
            verdict = check(commit) if failing else Verdict("")
            failing = {
                test for test in failing if verdict.outcome == "check-failed" and names_failure(verdict.output, test)
            }
        if not failing:
            break
        shown |= failing
        outputs.append(verdict.output)
        paths = paths - tests.files_of(failing)  # a check that stops at the first failure hides the others
    for claim in verification.claims:
        claim.is_shown = claim.test in shown
        claim.patch = repository.diff(tip, tests.commit_of(tests.files_of([claim.test])), _MAX_PATCH)
    verification.tests_commit = tests.commit_of(tests.only(shown, named))
    verification.output = "\n".join(output[-_MAX_OUTPUT // len(outputs) :] for output in outputs)


def withdrawn_by(objects: Objects, repair: Task, commit: str, check: Check) -> list[str]:
    """Return the verifier's tests that a repair has removed or changed, instead of making them pass."""
    tests = NewTests(objects, repair.verified_commit, repair.tests_commit)
    restored = with_files(objects, commit, repair.tests_commit, [*map(escaped, tests.paths)])
    if restored == commit or (verdict := check(restored)).is_pass:
        return []
    names = [claim.test for claim in gaps_of(repair, repair.repairs)]
    return [test for test in names if names_failure(verdict.output, test) or not tests.is_intact(test, commit)] or names
