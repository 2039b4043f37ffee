"""`fleettrio review --again` and `--drop`."""

from __future__ import annotations

import secrets

from fleettrio.attachments.projects.pieces import persist
from fleettrio.cli.common.output import note
from fleettrio.cli.runs.session import Session
from fleettrio.cli.runs.view import task_list
from fleettrio.errors import FleetTrioError
from fleettrio.runs.laptop.fetching import read_run
from fleettrio.runs.model.records import UNFINISHED, RunError
from fleettrio.schema.base import Done
from fleettrio.schema.runs import ChangeTask, RunSummary

__all__ = ("change_tasks",)


def change_tasks(session: Session, run: RunSummary, numbers: list[int], again: str) -> None:
    """Continue the tasks with the text `again`, or else drop them. A mistaken number changes none of them."""
    if len(numbers) > 1:
        _check(session, run, numbers, is_follow_up=bool(again))
    for index, n in enumerate(numbers):
        change = ChangeTask(run.host, run.id, n, "again" if again else "drop", again, secrets.token_hex(16))
        try:
            done: Done = persist(session.call, "run.change", change)
        except FleetTrioError:
            if rest := numbers[index + 1 :]:
                note(f"not changed either: {task_list(rest)}")
            raise
        note(done.detail)


def _check(session: Session, run: RunSummary, numbers: list[int], *, is_follow_up: bool) -> None:
    states = {task.n: task.state for task in read_run(session.call, run.host, run.id).tasks}
    if missing := [n for n in numbers if n not in states]:
        text = f"the run has no {task_list(missing)}, so nothing was changed"
        raise RunError("no-such-task", text, "`fleettrio review` lists its tasks")
    if is_follow_up and (unfinished := [n for n in numbers if states[n] in UNFINISHED]):
        text = f"nothing was changed, because of the unfinished {task_list(unfinished)}"
        raise RunError("unfinished", text, "wait with `fleettrio review --wait`")
