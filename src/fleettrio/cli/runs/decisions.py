"""Find what a reviewer must decide about a run's tasks, most urgent first."""

from __future__ import annotations

from typing import NamedTuple

from fleettrio.cli.common.display import one_line
from fleettrio.cli.runs.remarks import conflict_of, doubts_of
from fleettrio.cli.runs.view import counted, task_list
from fleettrio.schema.runs import RunTask, RunView

__all__ = ("Decision", "decisions_of")

_FAILURES = {
    "worker-failed": "the agent reported a failure",
    "idle-timeout": "the agent was inactive for too long",
    "task-timeout": "the agent ran out of time",
    "setup-error": "set-up fails",
    "check-error": "the check did not finish",
    "unclean": "the work cannot be saved as one commit",
}


class Decision(NamedTuple):
    """Tasks that need a decision for the same reason. The reason may name files, and the quote is untrusted text."""

    tasks: list[RunTask]
    reason: str
    quote: str


def decisions_of(view: RunView) -> list[Decision]:
    """Return what blocks a plan, the other work that is left out, the grave doubts, and then the rest."""
    left_out = {task.n: _why_left_out(task, view) for task in view.tasks}

    def urgency(task: RunTask) -> tuple[bool, ...]:
        is_left_out = bool(left_out[task.n])
        is_later_steps_job = is_left_out and "left-failing" in task.notes
        is_grave = "needs-own-tests" in task.notes or task.caveat or task.state == "no-change"
        return task.n != view.look_first, not is_left_out, is_later_steps_job, not is_grave, not doubts_of(task)

    groups: dict[tuple[str, str], list[RunTask]] = {}
    for task in sorted(view.tasks, key=urgency):
        if reason := _reasons_of(task, view, left_out[task.n]):
            quote = task.cause if left_out[task.n] else task.answer if task.state == "no-change" else task.caveat
            groups.setdefault((reason, one_line(quote or "", 300)), []).append(task)
    return [Decision(tasks, *key) for key, tasks in groups.items()]


def _reasons_of(task: RunTask, view: RunView, why_left_out: str) -> str:
    """Say why a task needs a decision, or return ""."""
    if why_left_out:
        blocked = [each.n for each in view.tasks if task.n in each.blocked_by]
        return f"left out: {why_left_out}" + f"; that blocks {task_list(blocked, 40)}" * bool(blocked)
    if task.state == "no-change" and task.combined != "dropped":
        return "changed nothing"
    if task.combined == "yes" or (task.state in ("passed", "unchecked") and not task.combined):
        doubts = "; ".join(_doubts(task))
        return f"combined, but {doubts}" if doubts and task.combined else doubts
    return ""


def _why_left_out(task: RunTask, view: RunView) -> str:
    if task.reason == "contains-dropped":
        return "contains a dropped task"
    if task.combined == "dropped":
        return "dropped" * any(task.n in each.blocked_by for each in view.tasks)
    if task.combined == "conflict":
        return conflict_of(task) or "conflicts with another task"
    if task.combined == "breaks-check":
        return "the check fails together with the other tasks"
    if task.state == "failed":
        return _FAILURES.get(task.reason) or "failed" + f" ({one_line(task.reason, 40)})" * bool(task.reason)
    if task.state != "check-failed" or task.combined:
        return "cancelled" * (task.state == "cancelled")
    if "left-failing" in task.notes:
        may_be_fixed = view.summary.state != "finished" and not any(task.n in each.blocked_by for each in view.tasks)
        return "" if may_be_fixed else "left the check failing, and no later step has fixed that"
    red = _first_left_failing(task, view)
    return "the check fails" + f", as it has since task {red.n}" * (red is not task)


def _first_left_failing(task: RunTask, view: RunView) -> RunTask:
    """Return the first of the steps that have left the check failing up to this one."""
    red = {each.n: each for each in view.tasks if "left-failing" in each.notes}
    while earlier := next((red.pop(n) for n in task.after if n in red), None):
        task = earlier
    return task


def _doubts(task: RunTask) -> list[str]:
    applies = {
        "the answer says that a part is not done": task.caveat,
        "an agent had to merge it with other tasks": task.settled,
        "resolved conflicts between tasks": task.resolved and not task.settled,
        "the check passed only when it was repeated": "flaky" in task.notes,
        "leaves a tracked file out of date": task.stale_files,
        "adds a large file": task.large_files,
        "the last follow-up changed nothing": task.reason == "follow-up-unchanged",
        f"the agent had to decide {counted(len(task.questions), 'question')}": task.questions,
    }
    return [*doubts_of(task), *(doubt for doubt, is_true in applies.items() if is_true)]
