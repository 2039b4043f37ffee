"""Run a verifier's tests: to see them fail, and to see whether a repair or a follow-up has made them pass."""

import posixpath
import re
from collections.abc import Callable, Collection

from fleettrio._util.answers import shorten
from fleettrio._util.usertext import escaped
from fleettrio.runs.audit.names import is_test_case
from fleettrio.runs.audit.new_tests import NewTests
from fleettrio.runs.audit.reports import failure_of_test, mentions, named_test
from fleettrio.runs.audit.trees import with_files
from fleettrio.runs.git.objects import Objects
from fleettrio.runs.git.repository import Repository
from fleettrio.runs.model.records import Run, Task
from fleettrio.runs.model.verification import MAX_CLAIM_PATCH, claimed_tests
from fleettrio.runs.runner.checking import examine_in
from fleettrio.runs.runner.workspace import Verdict, Watch, Workspace

_MAX_OUTPUT = 8_000
_SEARCHED_BYTES = 2**20
"""Not every test runner repeats its failures at the end of its output."""
_ANNOUNCEMENT = re.compile(r"=== (?:RUN|PAUSE|CONT).*")
"""Go prints this before a test has a result."""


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
        claim.patch = repository.diff(verification.verified_commit, tests.commit_of(files), MAX_CLAIM_PATCH)
    verification.tests_commit = tests.commit_of(kept)
    verification.output = "\n".join(shorten(output, _MAX_OUTPUT // len(shown)) for output in shown.values())


def tests_of_gaps(objects: Objects, verification: Task, numbers: Collection[int]) -> str:
    """Return the verified commit with the tests of these tasks' gaps."""
    tests = _tests_of(objects, verification)
    return tests.commit_of(tests.only(*claimed_tests(verification, numbers)))


def with_failing_tests(objects: Objects, verification: Task, n: int, commit: str) -> str:
    """Add the tests of a task's gaps to a commit, except in files of which that has another version."""
    if not verification.repairs:  # it is an earlier run's, whose files may be outdated
        return commit
    tests = _tests_of(objects, verification)
    return tests.commit_of(tests.only(*claimed_tests(verification, [n])), commit)


def closes_gap(
    run: Run, repository: Repository, verification: Task, n: int, commit: str, check: Callable[[str], Verdict]
) -> bool:
    """Return whether a commit passes the tests of a task's gaps, as the verifier wrote them."""
    if not verification.tests_commit:  # they were too large to bring from an earlier run
        return False
    if verification.repairs and repository.tree_of(commit) == repository.tree_of(verification.verified_commit):
        return False

    objects = repository.objects
    own, everyone = claimed_tests(verification, [n])
    trial = _with(objects, commit, verification.tests_commit, _tests_of(objects, verification).only(own, everyone))
    verdict = check(trial)
    if not (verdict.is_pass or _fails_only_others(verdict.output, own, everyone)):
        return False

    # A change to a helper of the tests, or to the check, can make a test pass too.
    audit = examine_in(run, objects, verification.tests_commit, trial)
    helpers = [path for path in audit.doubted if not is_test_case(path)]
    if not (audit.trials and helpers):
        return True

    # Other tests may fail in some of these: those of a dropped task, or new ones that need the new helpers.
    with_added, without_added = audit.trials
    for restored in (with_added, _with(objects, trial, with_added, helpers), without_added):
        verdict = check(restored)
        if verdict.is_pass or _shows_pass(verdict.output, own):
            return True
        if any(failure_of_test(verdict.output, test) for test in own):
            return False
    return False


def _fails_only_others(output: str, own: list[str], everyone: list[str]) -> bool:
    """Other tasks' tests in the same file may fail. A check may stop there, so the task's own must be seen to run."""
    return _shows_pass(output, own) and any(failure_of_test(output, test) for test in everyone)


def _shows_pass(output: str, tests: list[str]) -> bool:
    """Return whether a failed check's output names each of these tests, and only as one that passed."""
    results = _ANNOUNCEMENT.sub("", output)
    return all(mentions(results, test) and not failure_of_test(results, test) for test in tests)


def _tests_of(objects: Objects, verification: Task) -> NewTests:
    return NewTests(objects, verification.verified_commit, verification.tests_commit)


def _with(objects: Objects, commit: str, source: str, paths: Collection[str]) -> str:
    return with_files(objects, commit, source, [*map(escaped, paths)])
