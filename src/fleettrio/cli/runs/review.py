"""`fleettrio review`: fetch a run's branches, and show or change its tasks."""

from __future__ import annotations

import contextlib
import re
import secrets
import sys

import click

from fleettrio.attachments.base import Progress
from fleettrio.attachments.projects.branches import is_merged
from fleettrio.attachments.projects.packs import opened
from fleettrio.attachments.projects.pieces import is_transient, persist
from fleettrio.attachments.scratch_repository import ScratchRepository
from fleettrio.cli.common.options import json_option, not_blank
from fleettrio.cli.common.output import note, print_json, warn
from fleettrio.cli.common.paths import working_directory
from fleettrio.cli.common.transfer import progress_bar
from fleettrio.cli.runs.run_report import print_run
from fleettrio.cli.runs.session import Session
from fleettrio.cli.runs.task_report import print_task
from fleettrio.cli.runs.view import as_document, status_of
from fleettrio.client.errors import CallFailed
from fleettrio.errors import FAILED
from fleettrio.runs.laptop.fetching import Review, fetch_run, read_run
from fleettrio.schema.base import Done
from fleettrio.schema.runs import ChangeTask, Combined, OneTask, RunSummary, RunTask, RunView, TaskDetail

__all__ = ("review", "show_review")


@click.command(
    epilog="\b\nExamples:\n"
    "  fleettrio review\n"
    "  fleettrio review 3\n"
    "  fleettrio review 3 --again 'Keep the old name as an alias.' --wait\n"
    "  fleettrio review 5 --drop --name tasks-2",
)
@click.argument("task", type=click.IntRange(1, 1_000_000), required=False)
@click.option(
    "--name", metavar="RUN", callback=not_blank, help="NAME or NAME@HOST (default: the project's newest run)."
)
@click.option(
    "--again",
    metavar="TEXT",
    callback=not_blank,
    help="Continue TASK with this instruction, in a new task if finished steps build on it.",
)
@click.option(
    "--drop", is_flag=True, help="Leave TASK and what builds on it out of the combined branch, and cancel them."
)
@click.option("--wait", is_flag=True, help="Show progress until the run has finished.")
@json_option
def review(task: int | None, name: str, again: str, drop: bool, wait: bool, as_json: bool) -> int:
    """Fetch a run's branches, and show what needs a look.

    Each task's work becomes the branch run/NAME/N-TITLE, and run/NAME/all combines those that succeeded. Your files
    and other branches do not change. With a task's number, it prints that task's text, answer, attempts, check output
    and changed files, and what a settlement changed.

    In a plan, AFTER names the steps that each one builds on. A failure blocks the steps that build on it, and they
    start once it has succeeded. A task is marked `settled` if an agent has resolved its conflict with others.

    Exits with 6 if the run is unfinished, with 0 if all work is fetched and every task is combined, dropped or changed
    nothing, and otherwise with 3.
    """
    if again and drop:
        raise click.UsageError("--again cannot be combined with --drop")
    if (again or drop) and not task:
        raise click.UsageError("--again and --drop need a task's number, as in `fleettrio review 3 --drop`")
    with contextlib.ExitStack() as stack:
        with opened(working_directory()) as repo:
            session = stack.enter_context(contextlib.closing(Session()))
            run = session.find(repo, name)
        if task and (again or drop):
            change = ChangeTask(run.host, run.id, task, "drop" if drop else "again", again, secrets.token_hex(16))
            done: Done = persist(session.call, "run.change", change)
            note(done.detail or f"task {task} {'is dropped' if drop else 'continues'}")
            task = None
        return show_review(session, run, task, name, wait=wait, as_json=as_json)


def show_review(
    session: Session, run: RunSummary, task: int | None = None, name: str = "", *, wait: bool, as_json: bool
) -> int:
    """Fetch and print a run or one of its tasks, and return the exit code. `name` is what selected the run."""
    if wait:
        _wait(session, run)
    with opened(working_directory()) as repo, progress_bar("fetching the branches") as progress:
        view, warnings = _fetch(session, repo, run, progress)
        merged = [each for each in _mergeable(repo, view) if each.commit and is_merged(repo, each.commit)]
    has_merged = merged == [view.summary.combined]
    dropped = (each.n for each in merged if isinstance(each, RunTask))
    warnings += (f"your branch has task {n}, which was dropped; merging again does not remove it" for n in dropped)
    detail: TaskDetail | None = persist(session.call, "run.task", OneTask(run.host, run.id, task)) if task else None
    if detail:
        fetched = (each.branch for each in view.tasks if (each.n, each.commit) == (task, detail.task.commit))
        detail.task.branch = next(fetched, None)
    session.line.clear()
    for warning in warnings:
        warn(warning)
    if as_json:
        print_json(as_document(view, detail))
    elif detail:
        print_task(detail, view)
    else:
        print_run(view, name, is_merged=has_merged)
    return view.summary.exit_code


def _fetch(session: Session, repo: ScratchRepository, run: RunSummary, progress: Progress) -> Review:
    """Fetch a run. If the host cannot pack its branches, as on a full disk, return it without them."""
    try:
        return fetch_run(session.call, repo, run, progress)
    except CallFailed as error:
        if is_transient(error):
            raise
        warning = "; ".join(filter(None, (f"the branches could not be fetched: {error}", error.hint)))
    view = read_run(session.call, run.host, run.id)
    view.summary.exit_code = view.summary.exit_code or FAILED
    view.summary.combined.branch = None
    for task in view.tasks:
        task.branch = None
    return Review(view, [warning])


def _mergeable(repo: ScratchRepository, view: RunView) -> list[Combined | RunTask]:
    """Return the combined branch and the dropped tasks, if they are here and HEAD is a branch of the caller's own.

    A task without changes is omitted, because its commit has only the work of its predecessors.
    """
    head = repo.query("symbolic-ref", "-q", "HEAD", empty_on=(1,))
    if not (repo.head and head) or re.match(rf"refs/heads/run[/-]{re.escape(view.summary.name)}[/-]", head):
        return []
    results: list[Combined | RunTask] = [view.summary.combined]
    results += (task for task in view.tasks if task.combined == "dropped" and task.changes.files)
    return [each for each in results if each.branch]


def _wait(session: Session, run: RunSummary) -> None:
    sys.stdout.flush()
    explained = ""
    try:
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
