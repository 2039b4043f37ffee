"""`fleettrio review --again`, `--drop` and `--accept`."""

import functools
import secrets
from typing import Literal

from fleettrio.cli.common.output import note
from fleettrio.cli.runs.session import Session
from fleettrio.git.projects.pieces import persist
from fleettrio.git.scratch_repository import ScratchRepository
from fleettrio.runs.host.edits import merged_error
from fleettrio.runs.laptop.branch_updates import current_branch, position_of
from fleettrio.runs.laptop.fetching import read_run
from fleettrio.runs.laptop.results import fetch_results
from fleettrio.runs.model.follow_ups import LEFT_OUT
from fleettrio.runs.model.records import RunError
from fleettrio.schema.base import Done
from fleettrio.schema.runs import ChangeTask, RunSummary


def check_not_merged(
    session: Session, repo: ScratchRepository, run: RunSummary, numbers: list[int], again: str
) -> None:
    """Refuse a drop, or a new start, of work that the caller's branch has, since neither could take it out again."""
    if repo.head == run.head and current_branch(repo) == run.branch:  # the host knows what that commit has
        return

    results = fetch_results(functools.partial(persist, session.call), repo, run.host, run.id)
    position = position_of(repo, results.summary, results)
    if not (merged := set(filter(position.has, numbers))):
        return

    for task in (task for task in read_run(session.call, run.host, run.id).tasks if task.n in merged):
        if not again and task.combined == "yes":
            raise merged_error(task.n)
        if again and task.combined in LEFT_OUT and position.commit != run.head:
            text = f"your branch has a part of task {task.n}, which the run does not know yet"
            raise RunError("merged", text, "give `fleettrio review --update` first")


def change_tasks(session: Session, run: RunSummary, numbers: list[int], again: str, *, accept: bool) -> None:
    """Accept the tasks, continue them with the text `again`, or else drop them. A mistaken number changes none."""
    action: Literal["again", "drop", "accept"] = "accept" if accept else "again" if again else "drop"
    first, *others = numbers or [0]
    change = ChangeTask(run.host, run.id, first, action, again, secrets.token_hex(16), others)
    done: Done = persist(session.call, "run.change", change)
    for line in done.detail.splitlines():
        note(line)
