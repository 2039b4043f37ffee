"""Decide whether a task's commit passes, and what its reviewer must know about that verdict."""

from __future__ import annotations

from fleettrio.runs.audit.weakening import examine
from fleettrio.runs.git.comparison import changed_files
from fleettrio.runs.git.objects import Objects
from fleettrio.runs.host.views import bounded
from fleettrio.runs.model.records import Findings, Run
from fleettrio.runs.runner.workspace import Verdict, Watch, Workspace

__all__ = ("audit", "judge")


def audit(objects: Objects, run: Run, origin: str, commit: str) -> Findings:
    """Find what a commit changes of the tests and the check, without running them."""
    found = examine(objects, origin, commit, (run.options.check, run.options.setup), run.folder)
    return Findings(
        commit=commit,
        tests=bounded(found.tests),
        check=bounded(found.check),
        lines=found.lines,
        original=found.original,
    )


def judge(
    objects: Objects, run: Run, checker: Workspace, origin: str, commit: str, watch: Watch
) -> tuple[Findings, str]:
    """Check a commit, and again with the tests of `origin`. Return the findings and the output of the check."""
    findings = audit(objects, run, origin, commit)

    def confirmed(commit: str) -> Verdict:
        verdict = checker.verify(commit, watch, warm=run.extra.warm)
        if verdict.is_pass or verdict.was_stopped:
            return verdict
        verdict = checker.verify(commit, watch)
        findings.is_flaky |= verdict.is_pass
        return verdict

    verdict = confirmed(commit)
    findings.outcome = verdict.outcome
    if verdict.is_pass and run.base_modified is not None:
        findings.stale = bounded(sorted(set(verdict.modified).difference(run.base_modified)))
    if verdict.is_pass and findings.original:
        findings.original_check = "passed" if confirmed(findings.original).is_pass else "failed"
    if findings.original_check == "failed" and not (findings.tests or findings.check):
        findings.tests = bounded(changed_files(objects.git, findings.original, commit))
    return findings, verdict.output
