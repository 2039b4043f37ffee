"""Decide whether a task's commit passes, and what its reviewer must know about that verdict."""

import time

from fleettrio._util.usertext import escaped
from fleettrio.runs.audit.new_tests import without_change
from fleettrio.runs.audit.patch import excerpt
from fleettrio.runs.audit.trees import with_files
from fleettrio.runs.audit.weakening import Audit, examine
from fleettrio.runs.git.objects import Objects
from fleettrio.runs.host.store import RunStore
from fleettrio.runs.host.views import bounded
from fleettrio.runs.model.decisions import needs_test_decision
from fleettrio.runs.model.records import Findings, Run, Task
from fleettrio.runs.runner.evidence import withdrawn_by
from fleettrio.runs.runner.workspace import Watch, Workspace

_MIN_TRIAL_S = 60.0
_TRIAL_FACTOR = 3
"""New tests may hang without the change, so their trial gets only this multiple of the check's time."""


def examine_in(run: Run, objects: Objects, origin: str, commit: str) -> Audit:
    return examine(objects, origin, commit, (run.options.check, run.options.setup), run.folder)


def audit(store: RunStore, objects: Objects, task: Task) -> tuple[Findings, list[Audit]]:
    """Find what the current attempt's commit changes of the tests and the check, without running them."""
    run = store.run()
    origin = task.measured_from(run.base)
    origins = [origin]
    if task.is_join and task.resolved:  # a file with conflict markers is no test
        parents = objects.git("rev-parse", f"{origin}^@").split()
        origins = [with_files(objects, origin, parent, task.resolved) for parent in parents]
    steps = _held_steps(store, task)
    for step in reversed(steps):
        source, paths = step.findings.found or step.origin, step.findings.doubted or step.tests_changed
        origins = [with_files(objects, each, source, paths) for each in origins]
    audits = [examine_in(run, objects, each, task.attempt.commit) for each in origins]
    telling = [each for each in audits if each.weakens] or audits
    findings = Findings(
        commit=task.attempt.commit,
        tests=bounded(sorted({path for each in audits for path in each.tests})),
        check=bounded(sorted({path for each in audits for path in each.check})),
        lines="".join(dict.fromkeys(each.lines for each in audits)),
        weakens=any(each.weakens for each in audits),
        is_unrestorable=any(each.is_unrestorable for each in audits),
        doubted=sorted({escaped(path) for each in telling for path in each.doubted}),
        digest="".join(dict.fromkeys(each.digest for each in telling)),
        found=origins[0],
        covers=sorted({n for step in steps for n in (step.n, *step.findings.covers)}),
    )
    return findings, audits


def _held_steps(store: RunStore, task: Task) -> list[Task]:
    """Return the step of a follow-up, and that step's earlier follow-ups, if their tests still await a decision."""
    if task.sent:  # each merge moves its origin
        return [task] if needs_test_decision(task) else []
    if not task.continues:
        return []
    steps = [store.task(n) for n in store.graph().family(task.n) if n in task.contains]
    covered = {n for step in steps for n in step.findings.covers}
    return [step for step in steps if needs_test_decision(step) and step.n not in covered]


def judge(store: RunStore, objects: Objects, checker: Workspace, task: Task, watch: Watch) -> tuple[Findings, str]:
    """Check the current attempt's commit, and again with the tests that it found. Also return the check's output."""
    run = store.run()
    findings, audits = audit(store, objects, task)
    started = time.monotonic()
    verdict = checker.verify(findings.commit, watch, warm=run.extra.warm)
    if not (verdict.is_pass or verdict.was_stopped):
        verdict = checker.verify(findings.commit, watch)
        findings.is_flaky = verdict.is_pass
    findings.outcome = verdict.outcome
    if not verdict.is_pass:
        return findings, verdict.output
    if task.is_settling or task.repairs:
        findings.misses_change = task.findings.misses_change
    elif trial := without_change(objects, task.measured_from(run.base), findings.commit):
        limit_s = max(_MIN_TRIAL_S, _TRIAL_FACTOR * (time.monotonic() - started))
        findings.misses_change = checker.verify(trial, watch, warm=run.extra.warm, limit_s=limit_s).is_pass
    if run.base_modified is not None:
        findings.stale = bounded(sorted(set(verdict.modified).difference(run.base_modified)))
    for first, second in dict.fromkeys(each.trials for each in audits if each.trials):
        passes = checker.verify(first, watch, warm=run.extra.warm).is_pass or checker.verify(second, watch).is_pass
        findings.original_check = "passed" if passes else "failed"
        if not passes:
            break
    if findings.original_check == "failed" and not findings.weakens:  # lines that were only added are the cause
        findings.tests = bounded(findings.doubted)
        evidence = {path: set[str]() for each in audits for path in each.doubted}
        findings.lines += excerpt(objects.git, findings.found, findings.commit, evidence)
    if task.repairs and not _is_honest_repair(run, objects, checker, task, findings, watch):
        findings.outcome = "weakened-tests"
        return findings, findings.lines
    return findings, verdict.output


def _is_honest_repair(
    run: Run, objects: Objects, checker: Workspace, repair: Task, findings: Findings, watch: Watch
) -> bool:
    """A repair cannot be held, since no list shows it. Record the verifier's tests that it has withdrawn."""

    def passes_as_in(found: str) -> bool:
        trials = examine_in(run, objects, found, findings.commit).trials
        return not trials or any(checker.verify(trial, watch).is_pass for trial in dict.fromkeys(trials))

    if findings.original_check == "failed" or findings.is_unrestorable:
        return False
    withdrawn = withdrawn_by(objects, repair, repair.measured_from(run.base), passes_as_in)
    findings.withdrawn = withdrawn or []
    return withdrawn is not None
