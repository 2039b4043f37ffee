"""Print one task. Titles, answers and output are untrusted, so all of them pass the sanitiser."""

import click

from fleettrio._util.phrases import counted, name_list
from fleettrio._util.sizes import format_size
from fleettrio.cli.common.display import clean_unframed, one_line
from fleettrio.cli.common.output import echo, format_time
from fleettrio.cli.runs.view import conversation_of, print_quoted
from fleettrio.runs.laptop.diffs import origin_of
from fleettrio.runs.wording.decisions import blocked_tasks
from fleettrio.runs.wording.remarks import conflict_of, diff_size, doubts_of, matters_of
from fleettrio.runs.wording.status import task_list
from fleettrio.runs.wording.usage import describe_usage
from fleettrio.runs.wording.verification import describe_verification
from fleettrio.schema.runs import RunTask, RunView, TaskDetail
from fleettrio.transports.text.sanitise import spelled_out

_COMBINED = {
    "yes": "it is in the combined branch",
    "conflict": "it is left out, because it conflicts with other work; --again settles that",
    "breaks-check": "it is left out, because the check fails once it is combined with the others",
    "dropped": "it was dropped",
}
_PASSING_LINES = 2
_FAILING_LINES = 40
_COLOURS = {"+": "green", "-": "red", "@": "cyan", "d": "yellow"}
"""By the first character of a patch's line."""


def print_task(detail: TaskDetail, view: RunView, diff: str = "", *, has_colour: bool = False) -> None:
    task = detail.task
    outcome = f"{task.state} ({task.reason})" if task.reason else task.state
    combined = _COMBINED.get(task.combined or "")
    echo("; ".join(filter(None, (f"task {task.n}: {outcome}", combined))), indent="  ")
    _print_decision(task)
    _print_relations(task, view)
    for heading, text in conversation_of(detail):
        print_quoted(heading, text)
    _print_attempts(detail)
    if task.usage:
        echo(describe_usage(task.usage), indent="  ")
    print_quoted("answer of the settlement", detail.settlement)
    print_quoted("files whose conflicts its agent resolved", "\n".join(task.resolved))
    print_quoted("what its agent changed in the merge", detail.merge_changes)
    _print_output(detail)
    _print_conduct(task)
    print_quoted(f"changed files ({diff_size(task)})", "\n".join(detail.files))
    _print_changed_lines(detail)
    if "tests-miss-change" in task.notes:
        print("its new tests also pass without its other changes, which is right only for a refactoring")
    if "flaky" in task.notes:
        print("the check failed once, and passed when it was repeated")
    if task.stale_files:
        echo(f"set-up or the check changes these files of its commit: {name_list(task.stale_files)}", indent="  ")
    for name, size in task.large_files.items():
        echo(f"it adds a large file to the history: {one_line(name, 300)} ({format_size(size)})", indent="  ")
    for ref in task.kept:
        print(f"other work is kept as {one_line(ref, 400)}")
    for place in task.withheld:
        print(f"work with a secret stays on {view.summary.host}; see it there with: {one_line(place, 1_000)}")
    if task.branch:
        print(f"\nthe diff: git diff {one_line(origin_of(view.summary, task)[:12], 12)} {task.branch}")
    _print_diff(diff, has_colour=has_colour)


def _print_changed_lines(detail: TaskDetail) -> None:
    task = detail.task
    if doubts := doubts_of(task):
        echo(f"the task {' and '.join(doubts)}: {name_list(task.tests_changed)}", indent="  ")
    if doubts or task.changed_lines:
        print_quoted("the changed lines", detail.changed_lines)
    if task.original_check == "passed" and doubts:
        print("the check also passes with the tests as the task found them")


def _print_attempts(detail: TaskDetail) -> None:
    for attempt in detail.history:
        result = ": ".join(filter(None, (attempt.outcome or "unfinished", one_line(attempt.detail, 600))))
        if attempt.is_taken_over:
            result += "; the next attempt took its work over"
        kind = "settlement" if attempt.is_settlement else "attempt"
        suffix = "" if attempt.is_counted or attempt.is_settlement else " (not counted)"
        if attempt.problems:
            suffix += f", with {counted(len(attempt.problems), 'repair')}"
        echo(f"{kind} at {format_time(attempt.started_at)} by {attempt.agent}{suffix}: {result}", indent="  ")


def _print_decision(task: RunTask) -> None:
    matters = matters_of(task)
    for matter in matters:
        echo(matter, indent="  ")
    if task.decision == "accepted" and not matters:
        echo("you have accepted it", indent="  ")
    if (verification := describe_verification(task)) and not {"gap", "unverified"} & set(task.to_decide):
        echo(verification, indent="  ")
    if task.saved_in:
        echo(f"merging it overwrites your ignored {name_list(task.overwrites)}; copies are in {task.saved_in}")


def _print_output(detail: TaskDetail) -> None:
    task = detail.task
    lines = detail.output.rstrip().split("\n")
    has_passed = task.state in ("passed", "no-change") and task.combined != "breaks-check"
    count = _PASSING_LINES if has_passed else _FAILING_LINES
    heading = "set-up output" if task.reason == "setup-error" else "check output"
    if len(lines) > count:
        heading += f" (the last {count} of {len(lines)} lines; --json has all)"
    print_quoted(heading, "\n".join(lines[-count:]))


def _print_diff(diff: str, *, has_colour: bool) -> None:
    """Print a patch. Invisible characters are spelled out, because they would be merged too."""
    for line in clean_unframed(spelled_out(diff)).split("\n") if diff else ():
        colour = _COLOURS.get(line[:1])
        print(click.style(line, colour) if colour and has_colour else line)


def _print_conduct(task: RunTask) -> None:
    for text in task.denied:
        print_quoted("denied request", text)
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
    if blocked := blocked_tasks(task, view):
        echo(f"it blocks {task_list(blocked)}", indent="  ")


def _describe(view: RunView, numbers: list[int]) -> str:
    """Return a line for each of these tasks."""
    tasks = (task for task in view.tasks if task.n in numbers)
    return "\n".join(one_line(f"{task.n} ({_state(task)}): {task.title}", 78) for task in tasks)


def _state(task: RunTask) -> str:
    return "dropped" if task.combined == "dropped" else task.state
