"""Decide whether a task's commit passes, and what its reviewer must know about that verdict."""

import time

from fleettrio._util.usertext import escaped
from fleettrio.runs.audit.new_tests import without_change
from fleettrio.runs.audit.patch import excerpt
from fleettrio.runs.audit.weakening import Audit, examine
from fleettrio.runs.git.objects import Objects
from fleettrio.runs.host.views import bounded
from fleettrio.runs.model.records import Findings, Run, Task
from fleettrio.runs.runner.workspace import Watch, Workspace

_MIN_TRIAL_S = 60.0
_TRIAL_FACTOR = 3
"""New tests may hang without the change, so their trial gets only this multiple of the check's time."""


def examine_in(run: Run, objects: Objects, origin: str, commit: str) -> Audit:
    return examine(objects, origin, commit, (run.options.check, run.options.setup), run.folder)


def audit(run: Run, objects: Objects, task: Task) -> tuple[Findings, Audit]:
    """Find what the current attempt's commit changes of the tests and the check, without running them."""
    found = examine_in(run, objects, task.footing.origin, task.attempt.commit)
    findings = Findings(
        commit=task.attempt.commit,
        tests=bounded(sorted(found.tests)),
        check=bounded(sorted(found.check)),
        lines=found.lines,
        doubted=bounded(sorted(map(escaped, found.doubted))),
        digest=found.digest,
    )
    return findings, found


def check_attempt(run: Run, objects: Objects, checker: Workspace, task: Task, watch: Watch) -> tuple[Findings, str]:
    """Check the current attempt's commit, and again with the tests that it found. Also return the check's output."""
    origin = task.footing.origin
    # The series has its own trials of a settlement's edits.
    findings, found = (Findings(commit=task.attempt.commit), Audit()) if task.settles else audit(run, objects, task)

    started = time.monotonic()
    verdict = checker.verify(findings.commit, watch, warm=run.extra.warm)
    if not (verdict.is_pass or verdict.was_stopped):
        verdict = checker.verify(findings.commit, watch)
        findings.is_flaky = verdict.is_pass
    findings.outcome = verdict.outcome
    if not verdict.is_pass:
        return findings, verdict.output

    is_own = bool(task.settles or task.repairs)
    if not is_own and (trial := without_change(objects, origin, findings.commit)):
        limit_s = max(_MIN_TRIAL_S, _TRIAL_FACTOR * (time.monotonic() - started))
        findings.misses_change = checker.verify(trial, watch, warm=run.extra.warm, limit_s=limit_s).is_pass

    if run.base_modified is not None:
        findings.stale = bounded(sorted(set(verdict.modified).difference(run.base_modified)))

    if found.trials:
        first, second = found.trials
        passes = checker.verify(first, watch, warm=run.extra.warm).is_pass or checker.verify(second, watch).is_pass
        findings.original_check = "passed" if passes else "failed"

    if findings.original_check == "failed" and not found.counted:  # lines that were only added are the cause
        findings.tests = findings.doubted
        findings.lines += excerpt(objects.git, origin, findings.commit, {path: set() for path in found.doubted})

    # Nobody has asked a repair to change the tests.
    if task.repairs and (found.counted or findings.original_check == "failed"):
        findings.outcome = "weakened-tests"
        return findings, findings.lines
    return findings, verdict.output
