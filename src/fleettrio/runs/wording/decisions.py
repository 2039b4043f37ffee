"""Find what a reviewer must decide, and should read, about a run's tasks, most urgent first."""

from typing import NamedTuple

from fleettrio._util.phrases import counted
from fleettrio.runs.model.excerpts import NEEDS_PERSON
from fleettrio.runs.wording.remarks import conflict_of, doubts_of, matters_of
from fleettrio.runs.wording.status import task_list
from fleettrio.runs.wording.verification import describe_verification
from fleettrio.schema.runs import RunTask, RunView
from fleettrio.transports.text.sanitise import one_line

_FAILURES = {
    "worker-failed": "the agent reported a failure",
    "idle-timeout": "the agent was inactive for too long",
    "task-timeout": "the agent ran out of time",
    "setup-error": "set-up fails",
    "check-error": "the check did not finish",
    "unclean": "the work cannot be saved as one commit, or its merge has lost work",
}


class Decision(NamedTuple):
    """Tasks that need a look for the same reason. The reason may name files, and the quote is untrusted text."""

    tasks: list[RunTask]
    reason: str
    quote: str
    lines: str
    """The changes for which the task is held."""


def lists_of(view: RunView) -> dict[str, list[Decision]]:
    """Return what is `to decide`, which makes the review fail, and what is `to read`.

    What blocks a plan comes first, and then the other work that is left out, the grave doubts, and the rest.
    """
    left_out = {task.n: _why_left_out(task, view) for task in view.tasks}

    def urgency(task: RunTask) -> tuple[bool, ...]:
        is_left_out = bool(left_out[task.n])
        is_later_steps_job = is_left_out and "left-failing" in task.notes
        is_grave = task.decision == "held" or task.caveat or task.needs_person or task.state == "no-change"
        return task.n != view.look_first, not is_left_out, is_later_steps_job, not is_grave, not doubts_of(task)

    lists: dict[str, dict[tuple[str, str, str], list[RunTask]]] = {"to decide": {}, "to read": {}}
    for task in sorted(view.tasks, key=urgency):
        why = left_out[task.n]
        if reason := _reasons_of(task, view, why):
            is_open = why or matters_of(task)
            key = reason, one_line(task.cause if why else _quote_of(task), 300), "" if why else task.changed_lines
            lists["to decide" if is_open else "to read"].setdefault(key, []).append(task)
    return {name: [Decision(tasks, *key) for key, tasks in groups.items()] for name, groups in lists.items()}


def _quote_of(task: RunTask) -> str:
    for_person = task.needs_person and f"{NEEDS_PERSON} {task.needs_person}"
    lines = task.verification.lines if task.verification and task.verified != "done" else ""
    answer = task.answer if task.state == "no-change" else None
    return " ".join(filter(None, (lines, task.caveat, for_person))) or answer or ""


def _reasons_of(task: RunTask, view: RunView, why_left_out: str) -> str:
    """Say why a task needs a look, or return ""."""
    if why_left_out:
        blocked = blocked_tasks(task, view)
        effect = f"; that blocks {task_list(blocked, 40)}" if blocked else ""
        return f"left out: {why_left_out}{effect}"
    if matters := matters_of(task):
        return "; ".join(matters)
    if task.combined != "dropped" and (task.state == "no-change" or task.reason == "unfinished"):
        return "; ".join(filter(None, ("changed nothing", _verification_to_read(task))))
    if task.combined == "yes" or (task.state in ("passed", "unchecked") and not task.combined):
        doubts = "; ".join(_doubts(task))
        doubts = f"combined, but {doubts}" if doubts and task.combined else doubts
        return "; ".join(filter(None, (_verification_to_read(task), doubts)))
    return ""


def blocked_tasks(task: RunTask, view: RunView) -> list[int]:
    return [each.n for each in view.tasks if task.n in each.blocked_by]


def _verification_to_read(task: RunTask) -> str:
    return f"{task.verified}: {describe_verification(task)}" if task.verified in ("repaired", "doubt") else ""


def _why_left_out(task: RunTask, view: RunView) -> str:
    if task.combined == "dropped":
        return "dropped" if blocked_tasks(task, view) else ""
    if task.combined == "conflict":
        return conflict_of(task) or "conflicts with other work"
    if task.combined == "breaks-check":
        has_update = view.summary.head not in ("", view.summary.base)
        return "the check fails together with the other tasks" + (", or with your newer commits" if has_update else "")
    if task.state == "failed" and task.reason != "unfinished":
        return _FAILURES.get(task.reason) or (f"failed ({one_line(task.reason, 40)})" if task.reason else "failed")
    if task.state != "check-failed" or task.combined:
        return "cancelled" if task.state == "cancelled" else ""
    if "left-failing" in task.notes:
        may_be_fixed = view.summary.state != "finished" and not blocked_tasks(task, view)
        return "" if may_be_fixed else "left the check failing, and no later step has fixed that"
    red = _first_left_failing(task, view)
    return "the check fails" if red is task else f"the check fails, as it has since task {red.n}"


def _first_left_failing(task: RunTask, view: RunView) -> RunTask:
    """Return the first of the steps that have left the check failing up to this one."""
    red = {each.n: each for each in view.tasks if "left-failing" in each.notes}
    while earlier := next((red.pop(n) for n in task.after if n in red), None):
        task = earlier
    return task


def _doubts(task: RunTask) -> list[str]:
    is_decided = task.decision == "accepted"
    applies = {
        "the answer says that a part is not done": task.caveat and not is_decided,
        "a part needs a person": task.needs_person,
        f"replaces ignored files of yours, which have copies in {task.saved_in}": task.saved_in,
        "an agent had to merge it with other work": task.settled,
        "resolved conflicts between tasks": task.resolved and not task.settled,
        "its new tests pass without its change": "tests-miss-change" in task.notes,
        "the check passed only when it was repeated": "flaky" in task.notes,
        "leaves a tracked file out of date": task.stale_files,
        "adds a large file": task.large_files,
        "the last follow-up changed nothing": task.reason == "follow-up-unchanged",
        f"the agent had to decide {counted(len(task.questions), 'question')}": task.questions,
    }
    undecided = [] if is_decided else doubts_of(task)
    return [*undecided, *(doubt for doubt, is_true in applies.items() if is_true)]
