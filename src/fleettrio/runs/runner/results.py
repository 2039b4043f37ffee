"""Make the work of an attempt its task's result."""

from fleettrio.runs.git.comparison import Comparison
from fleettrio.runs.host.views import bounded
from fleettrio.runs.model import states
from fleettrio.runs.model.patches import Patch, Span
from fleettrio.runs.model.records import Findings, Task


def replace_result(task: Task, comparison: Comparison, findings: Findings, place: int) -> None:
    """Give a task the result of its current attempt, or none. Work that comes after all other gets `place`."""
    attempt, footing = task.attempt, task.footing
    has_result = states.has_result(attempt)
    is_continued = footing.start != footing.origin
    if not (has_result and is_continued and task.commit == footing.start):
        task.keep("replaced", task.commit)

    task.patches = task.patches[: footing.kept]
    if has_result or is_continued:  # a follow-up that undoes all is a patch too, since the user may have the rest
        task.patches.append(Patch(footing.start, attempt.commit, footing.onto, len(task.follow_ups)))
    if not is_continued:
        task.place = place if footing.is_late else task.place
        task.start = ""
        task.own_start = task.own_start and ""
    if footing.unresolved:
        task.resolution = Span(footing.unresolved, attempt.commit)

    task.commit = attempt.commit if has_result else ""
    task.origin = footing.origin
    task.basis = footing.basis
    task.needs_merge = False
    task.is_settled = False
    task.changes = comparison.changes
    task.files = bounded(comparison.files)
    task.large_files = comparison.large
    task.findings = findings
    task.tests_changed = bounded(sorted({*findings.tests, *findings.check}))
