"""Gather what the judge needs to know about the caller's clone, and apply its outcome to a run."""

from collections.abc import Collection, Sequence
from typing import NamedTuple

from fleettrio.git.scratch_repository import ScratchRepository
from fleettrio.runs.laptop.branch_updates import Position, position_of
from fleettrio.runs.laptop.overwrites import Overwrites, mark_overwrites
from fleettrio.runs.laptop.results import load_results, local_name
from fleettrio.runs.model.judge import Advice, judge_branch
from fleettrio.schema.runs import RunView


class Assessment(NamedTuple):
    """A run as it is for the caller's clone."""

    position: Position = Position()
    advice: Advice = ""
    overwrites: Sequence[str] = ()
    """The caller's files that a merge would replace, and that no task has added."""


def assess(repo: ScratchRepository, view: RunView, accepted: Collection[int] = ()) -> Assessment:
    """Give a run its exit code and its combined branch. The tasks `accepted` may overwrite ignored files."""
    run = view.summary
    if run.state in ("starting", "refused"):
        return Assessment()

    position = position_of(repo, run, load_results(repo, local_name(run.id)))
    overwrites = Overwrites()
    if position.standing != "merged":
        overwrites = mark_overwrites(repo, view, position.commit or run.head or run.base, accepted)

    outcome = judge_branch(run, position.standing, overwrites_files=overwrites.is_any)
    run.exit_code = outcome.exit_code
    if outcome.is_held and run.combined.commit:
        run.combined = run.combined.held()
    return Assessment(position, outcome.advice, overwrites.others)
