"""`fleettrio review --again`, `--drop` and `--accept`."""

import secrets
from typing import Literal

from fleettrio.cli.common.output import note
from fleettrio.cli.runs.session import Session
from fleettrio.git.projects.pieces import persist
from fleettrio.schema.base import Done
from fleettrio.schema.runs import ChangeTask, RunSummary


def change_tasks(session: Session, run: RunSummary, numbers: list[int], again: str, *, accept: bool) -> None:
    """Accept the tasks, continue them with the text `again`, or else drop them. A mistaken number changes none."""
    action: Literal["again", "drop", "accept"] = "accept" if accept else "again" if again else "drop"
    first, *others = numbers or [0]
    change = ChangeTask(run.host, run.id, first, action, again, secrets.token_hex(16), others)
    done: Done = persist(session.call, "run.change", change)
    for line in done.detail.splitlines():
        note(line)
