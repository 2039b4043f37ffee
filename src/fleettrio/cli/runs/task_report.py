"""Print one task. Titles, answers and output are untrusted, so all of them pass the sanitiser."""

from __future__ import annotations

from fleettrio._util.sizes import format_size
from fleettrio.attachments.omissions import name_list
from fleettrio.cli.common.display import one_line
from fleettrio.cli.common.output import echo, format_time
from fleettrio.cli.runs.remarks import conflict_of, diff_size, doubts_of
from fleettrio.cli.runs.usage import describe_usage, remedy_for_denials
from fleettrio.cli.runs.view import counted, print_quoted, task_list
from fleettrio.schema.runs import RunTask, RunView, TaskDetail

__all__ = ("print_task",)

_COMBINED = {
    "yes": "it is in the combined branch",
    "conflict": "it is left out, because it conflicts with another task; --again settles that",
    "breaks-check": "it is left out, because the check fails once it is combined with the others",
    "contains-dropped": "it is left out with a task that it contains; --again starts it afresh",
    "dropped": "it was dropped",
}


def print_task(detail: TaskDetail, view: RunView) -> None:
    task = detail.task
    outcome = task.state + f" ({task.reason})" * bool(task.reason)
    combined = _COMBINED.get(task.reason) or _COMBINED.get(task.combined or "")
    echo("; ".join(filter(None, (f"task {task.n}: {outcome}", combined))), indent="  ")
    _print_relations(task, view)
    print_quoted("text", detail.text)
    for text in detail.follow_ups:
        print_quoted("follow-up", text)
    print_quoted("answer", task.answer or "")
    for attempt in detail.history:
        result = ": ".join(filter(None, (attempt.outcome or "unfinished", one_line(attempt.detail, 600))))
        kind = "settlement" if attempt.is_settlement else "attempt"
        suffix = " (not counted)" * (not attempt.is_counted and not attempt.is_settlement)
        suffix += f", with {counted(len(attempt.problems), 'repair')}" * bool(attempt.problems)
        echo(f"{kind} at {format_time(attempt.started_at)} by {attempt.agent}{suffix}: {result}", indent="  ")
    if task.usage:
        echo(describe_usage(task.usage), indent="  ")
    print_quoted("answer of the settlement", detail.settlement)
    print_quoted("files whose conflicts its agent resolved", "\n".join(task.resolved))
    print_quoted("what its agent changed in the merge", detail.merge_changes)
    print_quoted("set-up output" if task.reason == "setup-error" else "check output", detail.output)
    _print_refusals(task, view)
    print_quoted(f"changed files ({diff_size(task)})", "\n".join(detail.files))
    if doubts := doubts_of(task):
        echo(f"the task {' and '.join(doubts)}: {name_list(task.tests_changed)}", indent="  ")
        print_quoted("the changed lines", detail.changed_lines)
    if task.original_check == "passed" and doubts:
        print("the check also passes with the tests as the task found them")
    if "flaky" in task.notes:
        print("the check failed once, and passed when it was repeated")
    if task.stale_files:
        echo(f"set-up or the check changes these files of its commit: {name_list(task.stale_files)}", indent="  ")
    for name, size in task.large_files.items():
        echo(f"it adds a large file to the history: {one_line(name, 300)} ({format_size(size)})", indent="  ")
    for ref in task.kept:
        print(f"other work is kept as {one_line(ref, 400)}")
    if task.branch:
        origin = task.origin if task.origin and task.origin.isalnum() else view.summary.base
        print(f"to see the diff: git diff {one_line(origin[:12], 12)} {task.branch}")


def _print_refusals(task: RunTask, view: RunView) -> None:
    for text in task.denied:
        print_quoted("denied request", text)
    if remedy := remedy_for_denials([task], view):
        print(remedy)
    for text in task.questions:
        print_quoted("question that it had to decide itself", text)


def _print_relations(task: RunTask, view: RunView) -> None:
    if conflict := conflict_of(task):
        echo(f"it {conflict}", indent="  ")
    if "left-failing" in task.notes:
        until = "a later step fixed that" if task.combined == "yes" else "no later step has fixed that"
        echo(f"its agent left the check failing; {until}", indent="  ")
    print_quoted("builds on", _describe(view, task.after))
    print_quoted("blocked by", _describe(view, task.blocked_by))
    if blocked := [each.n for each in view.tasks if task.n in each.blocked_by]:
        echo(f"it blocks {task_list(blocked)}", indent="  ")


def _describe(view: RunView, numbers: list[int]) -> str:
    """Return a line for each of these tasks."""
    tasks = (task for task in view.tasks if task.n in numbers)
    return "\n".join(one_line(f"{task.n} ({_state(task)}): {task.title}", 78) for task in tasks)


def _state(task: RunTask) -> str:
    return "dropped" if task.combined == "dropped" else task.state
