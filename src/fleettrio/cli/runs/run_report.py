"""Print what a run needs decided, its table and the next commands. Text from tasks passes the sanitiser."""

import shlex
from collections.abc import Callable, Sequence

from fleettrio._util.answers import shorten
from fleettrio._util.phrases import name_list
from fleettrio._util.usertext import escaped
from fleettrio.cli.agents.peek_view import command_line
from fleettrio.cli.common.display import BODY_MARK, one_line
from fleettrio.cli.common.output import echo, print_table, width
from fleettrio.cli.runs.position import describe_position
from fleettrio.cli.runs.usage import describe_use
from fleettrio.cli.runs.view import changed_lines, print_quoted
from fleettrio.runs.laptop.assessing import Assessment
from fleettrio.runs.wording.decisions import Decision, lists_of
from fleettrio.runs.wording.remarks import diff_size, remarks_of
from fleettrio.runs.wording.status import ranges, status_of, task_list, verdict_of
from fleettrio.runs.wording.verification import coverage_of
from fleettrio.schema.runs import RunTask, RunView

_MAX_LINES = 12


def print_run(
    view: RunView, name: str, assessment: Assessment, remotes: Sequence[str] = (), *, is_brief: bool = False
) -> None:
    """Print a run. The commands repeat the `name` that the caller gave. `is_brief` omits an unfinished run's tasks."""
    run, position = view.summary, assessment.position
    option = ("--name", name) if name else ()
    echo(f"run {run.name} on {run.host}, {status_of(view)}", indent="  ")
    _print_problems(view)
    lists = lists_of(view)
    is_open = bool(position.rest) or not position.branch  # or else `run` has nothing to do
    if not is_brief or run.state == "finished":
        for heading, decisions in lists.items():
            _print_list(heading, decisions, option)
            if decisions and heading == "to decide":
                _print_answers(view, option, is_open=is_open)
        if any(lists.values()):
            print()
        _print_tasks(view)
        print()
        for line in (*describe_use(view), *coverage_of(view)):
            echo(line, indent="  ")
    if run.state == "refused":
        print(f"to remove it: {command_line('stop', f'run:{run.name}')}")
    elif run.state != "finished":
        print(f"to wait for the rest: {command_line('review', *option, '--wait')}")
        if run.state == "stalled":
            print(f"to end the run with what has passed: {command_line('stop', f'run:{run.name}')}")
    else:
        _print_combined(view, assessment)
        _print_advice(view, lists["to read"], option, assessment)
        for remote in remotes if assessment.advice == "merge" else ():
            push = shlex.join(("git", "push", "--force-with-lease", remote, run.combined.branch or ""))
            print(f"to replace what you have pushed: {push}")


def _print_problems(view: RunView) -> None:
    run = view.summary
    for agent in view.agents:
        if agent.state in ("left-out", "blocked"):
            echo(f"{agent.name} is {agent.state.replace('-', ' ')}: {one_line(agent.detail, 400)}", indent="  ")
    print_quoted(f"{one_line(run.host, 64)} reports", "" if run.reason == "other-check" else view.detail)
    for warning in view.warnings:
        echo(f"WARNING: {one_line(warning, 1_000)}", indent="  ")


def _look(decisions: list[Decision], option: tuple[str, ...]) -> str:
    """Return the command that shows the tasks, most urgent first."""
    words = ",".join(ranges([task.n for task in each.tasks], 10_000) for each in decisions).split(",")
    return command_line("review", *words, *option)


def _print_list(heading: str, decisions: list[Decision], option: tuple[str, ...]) -> None:
    if decisions:
        print(f"\n{heading}:")
    for decision in decisions:
        tasks, reason, quote, patch = decision
        title = f": {tasks[0].title}" if len(tasks) == 1 else ""
        print(" ", one_line(task_list([task.n for task in tasks], 60) + title, width() - 2))
        echo(f"    {reason}", indent="      ")
        if quote:
            print(f"    {BODY_MARK}{one_line(quote, 2 * width() - 7)}")
        lines = changed_lines(patch)
        for line in [*lines[:_MAX_LINES], "…"] if len(lines) > _MAX_LINES else lines:
            print(f"    {BODY_MARK}{shorten(escaped(line.expandtabs(4)), width() - 6)}")
        print(f"    {_look([decision], option)}")


def _print_answers(view: RunView, option: tuple[str, ...], *, is_open: bool) -> None:
    print("add --again TEXT to have an agent correct a task, or --drop to leave it out")
    if any(task.to_decide or (task.overwrites and not task.saved_in) for task in view.tasks):
        echo(f"add --accept to take a task as it is; to accept all: {command_line('review', *option, '--accept')}")
    failed = (
        task for task in view.tasks if task.state in ("failed", "cancelled") and not (task.combined or task.is_update)
    )
    if any("unverified" in task.to_decide for task in view.tasks):
        print("to start another verifier, repeat `fleettrio run` with --rerun-failed")
    if is_open and any(task.reason != "unfinished" or task.to_decide for task in failed):
        print("to start the failed tasks afresh, repeat `fleettrio run` with --rerun-failed")
    if is_open and view.summary.state == "finished" and view.summary.combined.branch and view.look_first:
        print("to remove the cause yourself: merge, commit a fix, and repeat `fleettrio run`")


def _print_tasks(view: RunView) -> None:
    columns: dict[str, Callable[[RunTask], str]] = {
        "N": lambda task: str(task.n),
        "AFTER": lambda task: ranges(task.after, 9) or "-",
        "STATE": lambda task: task.state,
        "TASK": lambda task: task.title,
        "DIFF": diff_size,
        "NOTE": lambda task: ", ".join(remarks_of(task)),
    }
    if not any(task.after for task in view.tasks):
        del columns["AFTER"]
    rows = ([cell(task) for cell in columns.values()] for task in view.tasks)
    print_table([*columns], rows, keep_whole=("N", "AFTER", "STATE", "DIFF"))


def _print_combined(view: RunView, assessment: Assessment) -> None:
    run = view.summary
    if run.combined.commit:
        echo(f"{run.combined.branch or run.combined.proposed or 'the combined branch'} {verdict_of(view)}", indent="  ")
    else:
        print("there is no combined branch to merge")
        if any(task.denied for task in view.tasks) and all(
            task.state == "no-change" or task.combined for task in view.tasks
        ):
            print("no task changed anything; if denied requests were the cause, see --allow and --skip-permissions")

    if text := describe_position(assessment.position):
        echo(text, indent="  ")
    if assessment.overwrites:
        echo(f"merging it overwrites your {name_list(assessment.overwrites)}", indent="  ")


def _print_advice(view: RunView, to_read: list[Decision], option: tuple[str, ...], assessment: Assessment) -> None:
    run, position = view.summary, assessment.position
    update = command_line("review", *option, "--update")
    match assessment.advice:
        case "merged" if position.rest:
            echo(f"you have merged it, but {position.branch} still needs {task_list(position.rest, 30)}", indent="  ")
            print("to have the rest done, unless you have ticked or removed it: repeat `fleettrio run`")
        case "merged":
            print("you have merged it; to remove its branches: fleettrio prune --yes")
        case "choose-branch":
            print(f"to put the work on another branch: {update} --onto BRANCH")
        case "update":
            onto = "" if position.is_checked_out else f" --onto {shlex.quote(position.branch)}"
            print(f"to bring it up to date and check it: {update}{onto}")
        case "decide" if held := [task.n for task in view.tasks if task.decision == "held"]:
            echo(f"it becomes run/{run.name}/all once you have decided about {task_list(held, 30)}")
        case "decide":
            print(f"to save copies of your ignored files, and go on: {command_line('review', *option, '--accept')}")
        case "merge":
            if to_read:
                print(f"to read before you merge: {_look(to_read, option)}")
            switch = "" if position.is_checked_out else f"git switch {shlex.quote(position.branch)} && "
            print(f"to merge it: {switch}git merge {run.combined.branch}")
        case _ if run.combined.commit and not run.combined.branch:
            print("it is not fetched yet; the operator's `fleettrio review` fetches it")
        case _ if run.combined.commit and position.standing == "unknown":
            print("switch to the branch that is to get the work, and review it again")
