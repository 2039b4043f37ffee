"""`fleettrio review`: fetch a run's branches, and show or change its tasks."""

import contextlib
import functools
import io
import os
import re
import sys
from collections.abc import Collection, Sequence

import click
import msgspec

from fleettrio._util.transfers import Progress
from fleettrio.cli.common.options import json_option, not_blank
from fleettrio.cli.common.output import WIDTH, note, print_json, warn
from fleettrio.cli.common.pager import is_interactive, page
from fleettrio.cli.common.paths import working_directory
from fleettrio.cli.common.transfer import progress_bar
from fleettrio.cli.runs.changes import change_tasks, check_not_merged
from fleettrio.cli.runs.markdown import MAX_LENGTH, as_markdown
from fleettrio.cli.runs.run_report import print_run
from fleettrio.cli.runs.session import Session
from fleettrio.cli.runs.task_report import print_task
from fleettrio.cli.runs.view import as_document
from fleettrio.client.errors import CallFailed
from fleettrio.errors import FAILED, NO_BROKER
from fleettrio.git.projects.packs import opened
from fleettrio.git.projects.pieces import is_transient, persist
from fleettrio.git.scratch_repository import ScratchRepository
from fleettrio.runs.laptop.assessing import Assessment, assess
from fleettrio.runs.laptop.branch_updates import branch_to_send, replaced_remotes, send_branch
from fleettrio.runs.laptop.diffs import diff_of
from fleettrio.runs.laptop.fetching import Review, fetch_run, read_run, read_without_fetching
from fleettrio.runs.laptop.results import fetch_results
from fleettrio.runs.wording.status import status_of
from fleettrio.schema.runs import MAX_TASKS, OneTask, RunSummary, RunView, TaskDetail


def _numbers(_context: click.Context, _parameter: click.Parameter, words: tuple[str, ...]) -> list[int]:
    """Read numbers and ranges, as `review` prints them."""
    numbers: dict[int, None] = {}
    for word in ",".join(words).split(",") if words else ():
        found = re.fullmatch(r"([0-9]{1,7})(?:-([0-9]{1,7}))?", word)
        span = range(int(found[1]), int(found[2] or found[1]) + 1) if found else range(0)
        if not 0 < len(span) <= MAX_TASKS or 0 in span:
            raise click.BadParameter(f"{word!r} is not a task's number, or a range such as 2-5; put a text in quotes")
        numbers |= dict.fromkeys(span)
        if len(numbers) > MAX_TASKS:
            raise click.BadParameter(f"a run has at most {MAX_TASKS:,} tasks")
    return [*numbers]


def _instruction(context: click.Context, parameter: click.Parameter, text: str | None) -> str:
    if text and re.fullmatch(r"[0-9]+(?:[-, ]+[0-9]+)*", text):
        raise click.BadParameter(f"{text!r} is a number; name the tasks first, as in `review {text} --again 'TEXT'`")
    return not_blank(context, parameter, text)


@click.command(
    epilog="\b\nExamples:\n"
    "  fleettrio review\n"
    "  fleettrio review 3 5-7\n"
    "  fleettrio review 3 --again 'Keep the old name as an alias.' --wait\n"
    "  fleettrio review 2 --accept\n"
    "  fleettrio review --update\n"
    "  fleettrio review 4 5 --drop --name tasks-2\n"
    "  fleettrio review --markdown > night.md",
)
@click.argument("tasks", nargs=-1, metavar="[TASK]...", callback=_numbers)
@click.option(
    "--name", metavar="RUN", callback=not_blank, help="NAME or NAME@HOST (default: the project's newest run)."
)
@click.option(
    "--again",
    metavar="TEXT",
    callback=_instruction,
    help="Continue each TASK with this instruction, in a new task if later work builds on it.",
)
@click.option(
    "--drop", is_flag=True, help="Leave each TASK and what builds on it out of the combined branch, and cancel them."
)
@click.option("--accept", is_flag=True, help="Accept what is to decide about each TASK; without a number, about all.")
@click.option("--update", is_flag=True, help="Replay the tasks on your branch as it is now, and wait for the check.")
@click.option(
    "--onto",
    metavar="BRANCH",
    callback=not_blank,
    help="With --update: the branch that is to get the work from now on.",
)
@click.option("--wait", is_flag=True, help="Show progress until the run has finished.")
@click.option(
    "--markdown", is_flag=True, help="Print each task's answers, notes, usage and files, as a pull request's body."
)
@json_option
def review(
    tasks: list[int],
    name: str,
    again: str,
    drop: bool,
    accept: bool,
    update: bool,
    onto: str,
    wait: bool,
    markdown: bool,
    as_json: bool,
) -> int:
    """Fetch a run's branches, and show what needs a decision.

    Each task's work becomes the branch run/NAME/N-TITLE, and run/NAME/all has one commit for each that succeeded.
    Your files and other branches do not change. With numbers or ranges, it shows those tasks' answers, attempts, check
    output and diffs, through git's pager.

    In a plan, AFTER names the steps that each one builds on. A failure blocks the steps that build on it, and they
    start once it has succeeded. A task is marked `settled` if an agent has resolved its conflict with others.

    A task is held if the work may pass only through its changes to the tests or the check, if it undoes lines of your
    own commits, or if merging it would overwrite a file. Until you accept, correct or drop it, the combined work is
    run/NAME/proposed.

    If your branch has gained or lost commits since the run began, --update replays the tasks on it, so that merging
    them is a fast-forward to a checked commit. An agent settles any conflict.

    An agent may read the review of the project that it works in. It fetches nothing, and cannot change a task.

    Exits with 6 if the run is unfinished, with 0 if all work is fetched, stands on your branch and needs no decision,
    and otherwise with 3. If the host is away, it shows a finished run as last fetched, and 8 replaces 0.
    """
    given = {"--again": again, "--drop": drop, "--accept": accept, "--update": update}
    changes = [option for option, is_given in given.items() if is_given]
    is_change = bool(changes)
    if changes[1:] and changes != ["--accept", "--update"]:
        raise click.UsageError(f"{' and '.join(changes)} conflict")
    if markdown and as_json:
        raise click.UsageError("--markdown and --json conflict")
    if onto and not update:
        raise click.UsageError("--onto needs --update")
    if (again or drop) and not tasks:
        raise click.UsageError("--again and --drop need a task's number, as in `fleettrio review 3 --drop`")
    if update and tasks and not accept:
        raise click.UsageError("--update takes no task's number")
    if as_json and len(tasks) > 1 and not is_change:
        raise click.UsageError("--json shows one task at a time; without a number, it lists all")
    with contextlib.ExitStack() as stack:
        with opened(working_directory()) as repo:
            session = stack.enter_context(contextlib.closing(Session(only_reads=not is_change)))
            run = session.find(repo, name) if is_change or wait else session.find_to_read(repo, name)
            if update:  # before an acceptance takes effect
                branch_to_send(repo, run, onto)
            if again or drop:
                check_not_merged(session, repo, run, tasks, again)
            if again or drop or accept:
                change_tasks(session, run, tasks, again, accept=accept)
            if update:
                _update(session, repo, run, onto)
        accepted = (tasks or range(MAX_TASKS + 1)) if accept else ()
        shown = [] if is_change else tasks
        return show_review(
            session,
            run,
            shown,
            name,
            accepted,
            wait=wait or update,
            as_json=as_json,
            markdown=markdown,
            is_brief=is_change,
        )


def _update(session: Session, repo: ScratchRepository, run: RunSummary, onto: str) -> None:
    with progress_bar("fetching the branches") as progress:  # to tell which tasks are merged
        view = fetch_run(session.call, repo, run, progress).view
    results = fetch_results(functools.partial(persist, session.call), repo, run.host, run.id)
    with progress_bar("sending your branch") as progress:
        outcome = send_branch(session.call, repo, view, results, onto, progress)
    note(outcome)


def show_review(
    session: Session,
    run: RunSummary,
    tasks: Sequence[int] = (),
    name: str = "",
    accepted: Collection[int] = (),
    *,
    wait: bool,
    as_json: bool,
    markdown: bool = False,
    is_brief: bool = False,
) -> int:
    """Fetch and print a run or some of its tasks, and return the exit code. `name` is what selected the run."""
    if wait:
        _wait(session, run)
    with opened(working_directory()) as repo:
        with progress_bar("fetching the branches") as progress:
            view, warnings, assessment = _fetch(session, repo, run, progress, accepted)
        remotes = replaced_remotes(repo, view.summary) if assessment.advice == "merge" else []
        details = [_detail(session, view, n) for n in tasks or [task.n for task in view.tasks if markdown]]
        diffs = [diff_of(session.call, repo, run, each.task) for each in details if not (as_json or markdown)]
    for n in assessment.position.dropped:
        warnings.append(f"your branch has task {n}, which was dropped; merging again does not remove it")
    session.line.clear()
    for warning in warnings:
        warn(warning)
    for task in (task for task in view.tasks if task.saved_in and task.n in accepted):
        note(f"task {task.n} may overwrite your ignored files, which have copies in {task.saved_in}")
    if as_json:
        print_json(as_document(view, *details) | {"behind": assessment.position.behind, "advice": assessment.advice})
    elif markdown:
        _print_markdown(view, details, assessment)
    elif details:
        _print_tasks(view, details, diffs, repo.settings.get("core.pager"), is_operator=session.is_operator)
    else:
        print_run(view, name, assessment, remotes, is_brief=is_brief)
    return view.summary.exit_code or (NO_BROKER if session.saved else 0)


def _detail(session: Session, view: RunView, n: int) -> TaskDetail:
    detail: TaskDetail = persist(session.call, "run.task", OneTask(view.summary.host, view.summary.id, n))
    fetched = next((each for each in view.tasks if (each.n, each.commit) == (n, detail.task.commit)), None)
    detail.task.branch = fetched.branch if fetched else None
    if fetched and (fetched.overwrites or fetched.collisions):  # which the host cannot know
        detail.task = msgspec.structs.replace(fetched, answer=detail.task.answer)
    return detail


def _print_markdown(view: RunView, details: list[TaskDetail], assessment: Assessment) -> None:
    text, is_whole = as_markdown(view, details, assessment)
    if len(text) >= MAX_LENGTH:
        warn(f"the report exceeds the {MAX_LENGTH:,} characters that GitHub allows; name fewer tasks, as in 1-20")
    elif not is_whole:
        warn(f"the longest answers were cut, to fit the {MAX_LENGTH:,} characters that GitHub allows")
    print(text)


def _print_tasks(
    view: RunView, details: list[TaskDetail], diffs: list[str], pager: str | None, *, is_operator: bool
) -> None:
    has_colour = is_operator and is_interactive() and not os.environ.get("NO_COLOR")
    with contextlib.redirect_stdout(io.StringIO()) as text:
        for detail, diff in zip(details, diffs, strict=True):
            if detail is not details[0]:
                print(f"\n{'─' * WIDTH}")
            print_task(detail, view, diff, has_colour=has_colour)
    if is_operator:
        page(text.getvalue(), pager)
    else:
        print(text.getvalue(), end="")


def _fetch(
    session: Session, repo: ScratchRepository, run: RunSummary, progress: Progress, accepted: Collection[int]
) -> Review:
    """Fetch a run. If the host cannot pack its branches, as on a full disk, return it without them."""
    if session.saved or not session.is_operator:
        view = read_without_fetching(session.call, repo, run)
        return Review(view, [], assess(repo, view))
    try:
        return fetch_run(session.call, repo, run, progress, accepted)
    except CallFailed as error:
        if is_transient(error):
            raise
        warning = "; ".join(filter(None, (f"the branches could not be fetched: {error}", error.hint)))
    view = read_run(session.call, run.host, run.id)
    view.summary.exit_code = view.summary.exit_code or FAILED
    view.summary.combined.branch = view.summary.combined.proposed = None
    for task in view.tasks:
        task.branch = None
    return Review(view, [warning])


def _wait(session: Session, run: RunSummary) -> None:
    sys.stdout.flush()
    explained = ""
    try:
        next(session.watch(run.host, run.id, first=1))  # refuses another release now, and not after the wait
        for view in session.watch(run.host, run.id):
            if view.summary.state in ("finished", "refused"):
                break
            if view.summary.state == "stalled" and view.detail not in ("", explained):
                session.line.clear()
                warn(explained := view.detail)
            session.show(status_of(view))
    except KeyboardInterrupt:
        session.line.clear()
        note(f"the run continues; `fleettrio stop run:{run.name}` ends it")
        raise
    session.line.clear()
