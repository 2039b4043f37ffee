"""Print what a run needs decided, its table and the next commands. Text from tasks passes the sanitiser."""

from collections.abc import Callable

from fleettrio._util.answers import shorten
from fleettrio._util.phrases import counted, name_list
from fleettrio._util.usertext import escaped
from fleettrio.cli.agents.peek_view import command_line
from fleettrio.cli.common.display import BODY_MARK, one_line
from fleettrio.cli.common.output import echo, print_table, width
from fleettrio.cli.runs.usage import describe_use
from fleettrio.cli.runs.view import changed_lines, print_quoted
from fleettrio.runs.laptop.branch_updates import Position
from fleettrio.runs.wording.decisions import Decision, lists_of
from fleettrio.runs.wording.remarks import diff_size, matters_of, remarks_of
from fleettrio.runs.wording.status import ranges, status_of, task_list, verdict_of
from fleettrio.runs.wording.verification import coverage_of
from fleettrio.schema.runs import RunTask, RunView

_MAX_LINES = 12


def print_run(view: RunView, name: str, position: Position, *, is_brief: bool = False) -> None:
    """Print a run. The commands repeat the `name` that the caller gave. `is_brief` omits an unfinished run's tasks."""
    run = view.summary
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
        _print_combined(view, lists["to read"], option, position)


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
    if any(task.combined in ("yes", None) and matters_of(task) for task in view.tasks):
        echo(f"add --accept to take a task as it is; to accept all: {command_line('review', *option, '--accept')}")
    failed = (
        task for task in view.tasks if task.state in ("failed", "cancelled") and not (task.combined or task.is_update)
    )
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


def _print_combined(view: RunView, to_read: list[Decision], option: tuple[str, ...], position: Position) -> None:
    run = view.summary
    if not run.combined.commit:
        print("there is no combined branch to merge")
        if run.exit_code and all(task.state == "no-change" or task.combined for task in view.tasks):
            print("no task changed anything; if denied requests were the cause, see --allow and --skip-permissions")
        return
    echo(f"{run.combined.branch or run.combined.proposed or 'the combined branch'} {verdict_of(view)}", indent="  ")
    if position.needs_update:
        echo(_describe_position(position), indent="  ")
    if position.is_merged and position.rest:
        echo(f"you have merged it, but {position.branch} still needs {task_list(position.rest, 30)}", indent="  ")
        print("to have the rest done, unless you have ticked or removed it: repeat `fleettrio run`")
    elif position.is_merged:
        print("you have merged it; to remove its branches: fleettrio prune --yes")
    elif held := [task.n for task in view.tasks if task.decision == "held" and task.combined == "yes"]:
        echo(f"it becomes run/{run.name}/all once you have decided about {task_list(held, 30)}")
    elif not run.combined.branch:
        print("it is not fetched yet; the operator's `fleettrio review` fetches it")
    elif position.needs_update:
        print(f"to bring it up to date and check it: {command_line('review', *option, '--update')}")
    elif run.combined.check != "failed":
        if to_read:
            print(f"to read before you merge: {_look(to_read, option)}")
        print(f"to merge it: git merge {run.combined.branch}")


def _describe_position(position: Position) -> str:
    if not position.behind:
        return f"it has commits of yours that {position.branch} no longer has"
    effect = "" if position.conflicts is None else "; they merge without a conflict"
    effect = f"; they conflict in {name_list(position.conflicts)}" if position.conflicts else effect
    return f"it lacks {counted(position.behind, 'commit')} of {position.branch}{effect}"
