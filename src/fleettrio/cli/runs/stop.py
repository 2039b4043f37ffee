"""`fleettrio stop run:NAME`: cancel a run's unfinished tasks."""

import contextlib
import time

from fleettrio.cli.agents.control import exit_code, print_result
from fleettrio.cli.common.output import print_json
from fleettrio.cli.common.paths import working_directory
from fleettrio.cli.runs.session import Session
from fleettrio.client.errors import CallFailed
from fleettrio.git.projects.packs import opened
from fleettrio.git.projects.pieces import persist
from fleettrio.git.safety import find_worktree_root
from fleettrio.runs.wording.status import status_of
from fleettrio.schema.runs import OneRun, RunSummary
from fleettrio.schema.teams import TeamReport, TeamResult


def stop_runs(targets: tuple[str, ...], timeout: float, *, wait: bool, as_json: bool) -> int:
    """Stop this project's runs or, outside a repository, those of any project. Return the exit code."""
    here = working_directory()
    with contextlib.closing(Session()) as session:
        with opened(here) if find_worktree_root(here) else contextlib.nullcontext() as repo:
            runs = [session.find(repo, target) for target in targets]
        for run in runs:
            persist(session.call, "run.stop", OneRun(run.host, run.id))
        deadline = time.monotonic() + (timeout if wait else 0)
        results = [_outcome(session, run, deadline) for run in runs]
    if as_json:
        print_json(TeamReport(results))
    for result in results if not as_json else ():
        print_result(result)
    return exit_code(results, wait=wait)


def _outcome(session: Session, run: RunSummary, deadline: float) -> TeamResult:
    address = f"run:{run.name}@{run.host}"
    try:
        for view in session.watch(run.host, run.id, deadline):
            if view.summary.state == "finished":
                detail = f"`fleettrio review --name {run.name}` shows its results"
                return TeamResult(agent=address, outcome="stopped", detail=detail)
            session.line.show(status_of(view))
    except CallFailed as error:
        if error.reason == "damaged":
            return TeamResult(agent=address, outcome="stopped", detail=f"{error}; {error.hint}")
        if error.reason != "no-such-run":
            raise
        return TeamResult(agent=address, outcome="stopped", detail="it had not started, and was removed")
    return TeamResult(agent=address, outcome="pending", detail="it is ending its agents and combining the results")
