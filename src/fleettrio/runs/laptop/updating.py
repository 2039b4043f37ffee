"""Client-side preparation and validation of a request that updates or continues a run."""

from __future__ import annotations

import re

from fleettrio.attachments.base import Call
from fleettrio.attachments.projects.pieces import persist
from fleettrio.attachments.scratch_repository import ScratchRepository
from fleettrio.client.errors import CallFailed
from fleettrio.runs.host.ownership import Listing, other_origin, refusal
from fleettrio.runs.laptop.fetching import read_run
from fleettrio.runs.laptop.finding import KnownRun, known_runs
from fleettrio.runs.laptop.merged import merged_commits
from fleettrio.schema.runs import ListRuns, RunRequest, RunSummary, ShowRun

__all__ = ("check_ownership", "earlier_profiles", "merged_before", "namesakes")

_GONE = ("no-such-run", "store", "damaged")


def _is_named(run: KnownRun | RunSummary, name: str) -> bool:
    return bool(re.fullmatch(rf"{re.escape(name)}(-\d+)?", run.name))


def namesakes(repo: ScratchRepository, name: str) -> list[KnownRun]:
    """Return the recorded runs that a list with this name could update."""
    return [run for run in known_runs(repo) if run.base == repo.head and _is_named(run, name)]


def earlier_profiles(call: Call, repo: ScratchRepository, host: str, name: str, source: str) -> list[str]:
    """Return the profiles of the run that a list will update, or none if it is not known."""
    for run in sorted(namesakes(repo, name), key=lambda run: run.source != source):
        try:
            return [agent.profile for agent in persist(call, "run.show", ShowRun(host, run.id, 0)).agents]
        except CallFailed as error:
            if error.reason not in _GONE:
                raise
    return []


def merged_before(call: Call, repo: ScratchRepository, host: str, name: str, source: str) -> list[str]:
    """Return the commits that HEAD has of the last run with this name, if that started from another commit."""
    runs = (run for run in known_runs(repo) if run.host == host and _is_named(run, name))
    for run in sorted(runs, key=lambda run: run.source != source):
        if run.base == repo.head:
            break
        try:
            return [*merged_commits(repo, read_run(call, host, run.id))]
        except CallFailed as error:
            if error.reason not in _GONE:
                raise
    return []


def check_ownership(call: Call, repo: ScratchRepository, host: str, request: RunRequest, source: str) -> None:
    """Refuse another list, for a host of 0.5.0, which updates the newest run with the name whatever it was sent."""
    runs: list[RunSummary] = persist(call, "run.list", ListRuns(host, request.project)).runs
    run = next((run for run in runs if _is_named(run, request.name) and run.state != "refused"), None)
    if request.new or run is None or run.base != request.base:
        return
    known = next((each for each in known_runs(repo) if each.id == run.id), None)
    titles = {task.title for task in read_run(call, host, run.id).tasks if task.combined != "dropped"}
    given = Listing(source, request.folder, {task.title for task in request.tasks})
    stored = (
        Listing(known.source, known.folder, titles) if known and known.source else Listing("", given.folder, titles)
    )
    if origin := other_origin(stored, given, is_known=known is not None):
        raise refusal(run.name, origin)
