"""Client-side preparation of a request that updates or continues a run."""

from __future__ import annotations

import re

from fleettrio.attachments.base import Call
from fleettrio.attachments.projects.pieces import persist
from fleettrio.attachments.scratch_repository import ScratchRepository
from fleettrio.client.errors import CallFailed
from fleettrio.runs.laptop.fetching import read_run
from fleettrio.runs.laptop.finding import KnownRun, known_runs
from fleettrio.runs.laptop.merged import report_merged
from fleettrio.schema.runs import RunSummary, ShowRun

__all__ = ("earlier_profiles", "merged_before", "namesakes")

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
            return report_merged(call, repo, read_run(call, host, run.id))
        except CallFailed as error:
            if error.reason not in _GONE:
                raise
    return []
