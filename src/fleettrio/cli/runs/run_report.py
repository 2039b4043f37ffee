"""Print a run's table, and what to do next. Text from tasks is untrusted, so all of it passes the sanitiser."""

from __future__ import annotations

from collections.abc import Callable

from fleettrio.cli.agents.peek_view import command_line
from fleettrio.cli.common.display import one_line
from fleettrio.cli.common.output import echo, print_table
from fleettrio.cli.runs.remarks import conflict_of, diff_size, doubts_of, remarks_of
from fleettrio.cli.runs.usage import describe_use, remedy_for_denials
from fleettrio.cli.runs.view import counted, print_quoted, ranges, status_of, task_list
from fleettrio.schema.runs import RunTask, RunView

__all__ = ("print_run",)


def print_run(view: RunView, name: str, *, is_merged: bool) -> None:
    """Print a line for each task, and the commands that come next. Those repeat the `name` that the caller gave."""
    run = view.summary
    echo(f"run {run.name} on {run.host}, {status_of(view)}", indent="  ")
    _print_tasks(view)
    print()
    for line in describe_use(view):
        echo(line, indent="  ")
    for agent in view.agents:
        if agent.state in ("left-out", "blocked"):
            echo(f"{agent.name} is {agent.state.replace('-', ' ')}: {one_line(agent.detail, 400)}", indent="  ")
    print_quoted(f"{one_line(run.host, 64)} reports", view.detail * (run.reason != "other-check"))
    for warning in view.warnings:
        echo(f"WARNING: {one_line(warning, 1_000)}", indent="  ")
    option = ("--name", name) if name else ()
    if run.state == "refused":
        print(f"to remove it: {command_line('stop', f'run:{run.name}')}")
        return
    failure = _first_failure(view)
    if run.state != "finished":
        print(f"to wait for the rest: {command_line('review', *option, '--wait')}")
    if failure and (blocked := [task.n for task in view.tasks if failure.n in task.blocked_by]):
        print(f"task {failure.n} blocks {task_list(blocked, 40)}")
    if failure and (red := _failing_since(view, failure)) is not failure:
        print(f"the check has been failing since task {red.n}")
    if first := failure or next((task for task in view.tasks if run.state == "finished" and _needs_look(task)), None):
        print(f"to look at a task: {command_line('review', str(first.n), *option)}")
    if remedy := remedy_for_denials(view.tasks, view):
        print(remedy)
    _print_findings(view.tasks, conflict_of, option)
    _print_combined(view, option, is_merged=is_merged)
    if failure:
        _print_ways_on(view, failure, option)


def _is_plan(view: RunView) -> bool:
    return any(task.after for task in view.tasks)


def _print_tasks(view: RunView) -> None:
    columns: dict[str, Callable[[RunTask], str]] = {
        "N": lambda task: str(task.n),
        "AFTER": lambda task: ranges(task.after, 9) or "-",
        "STATE": lambda task: task.state,
        "TASK": lambda task: task.title,
        "DIFF": diff_size,
        "NOTE": _note,
    }
    if not _is_plan(view):
        del columns["AFTER"]
    rows = ([cell(task) for cell in columns.values()] for task in view.tasks)
    print_table([*columns], rows, keep_whole=("N", "AFTER", "STATE", "DIFF"))


def _note(task: RunTask) -> str:
    red = ["left-failing", *["fixed later"] * (task.combined == "yes")] if "left-failing" in task.notes else []
    answer = [f'"{one_line(task.answer, 80)}"'] if task.state == "no-change" and task.answer else []
    return ", ".join((*red, *remarks_of(task), *answer))


def _first_failure(view: RunView) -> RunTask | None:
    """Return the step that keeps the most of a plan from being done.

    A step that left the check failing on purpose comes last, since a later one was meant to repair that.
    """
    if view.look_first:
        return next((task for task in view.tasks if task.n == view.look_first), None)
    if view.summary.state != "finished" or not _is_plan(view):
        return None
    failed = (
        task for task in view.tasks if task.state in ("failed", "check-failed", "cancelled") and not task.combined
    )
    return min(failed, key=lambda task: "left-failing" in task.notes, default=None)


def _failing_since(view: RunView, task: RunTask) -> RunTask:
    """Return the first of the steps that have left the check failing up to this one."""
    red = {each.n: each for each in view.tasks if "left-failing" in each.notes}
    while earlier := next((red.pop(n) for n in task.after if n in red), None):
        task = earlier
    return task


def _needs_look(task: RunTask) -> bool:
    return task.state != "blocked" and task.combined != "dropped" and (any(remarks_of(task)) or not task.combined)


def _print_combined(view: RunView, option: tuple[str, ...], *, is_merged: bool) -> None:
    run = view.summary
    if branch := run.combined.branch:
        combined = [task for task in view.tasks if task.combined == "yes"]
        verdict = {"passed": "passes the check", None: "is unchecked"}.get(run.combined.check, "FAILS the check")
        echo(f"{branch} has {len(combined)} of {counted(len(view.tasks), 'task')}, and {verdict}", indent="  ")
        if settled := [task.n for task in combined if task.settled]:
            print(f"settled by an agent, and so worth a look: {task_list(settled, 30)}")
        _print_findings(combined, _doubt, option)
        print("you have merged it" if is_merged else f"to merge it: git merge {branch}")
    elif run.combined.commit:
        print("the combined branch has not been fetched")
    elif run.state == "finished":
        print("there is no combined branch to merge")
        if run.exit_code and all(task.state == "no-change" or task.combined for task in view.tasks):
            print("no task changed anything; if denied requests were the cause, see --allow and --skip-permissions")


def _doubt(task: RunTask) -> str:
    doubts = doubts_of(task)
    doubts += ["resolved conflicts between tasks"] * bool(task.resolved and not task.settled)
    doubts += ["leaves a tracked file out of date"] * bool(task.stale_files)
    doubts += ["adds a large file"] * bool(task.large_files)
    return " and ".join(doubts)


def _print_findings(tasks: list[RunTask], finding_of: Callable[[RunTask], str], option: tuple[str, ...]) -> None:
    """Print one sentence for all the tasks that have the same finding."""
    groups: dict[str, list[int]] = {}
    for task in tasks:
        if finding := finding_of(task):
            groups.setdefault(finding, []).append(task.n)
    for finding, numbers in groups.items():
        subject = "each of " * (len(numbers) > 1) + task_list(numbers)
        echo(f"{subject} {finding}; see {command_line('review', str(numbers[0]), *option)}", indent="  ")


def _print_ways_on(view: RunView, failure: RunTask, option: tuple[str, ...]) -> None:
    print(f"to go on: {command_line('review', str(failure.n), *option, '--again', 'TEXT')}")
    if failure.combined != "dropped":
        print("  or repeat your `fleettrio run` command with --rerun-failed")
    if view.summary.state == "finished" and view.summary.combined.branch:
        print("  or merge, commit a fix, and repeat your `fleettrio run` command")
