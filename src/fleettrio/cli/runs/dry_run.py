"""`fleettrio run --dry-run`. It needs no repository and no daemon, and uses what it finds of them."""

import contextlib

from fleettrio.cli.common.connect import try_connect
from fleettrio.cli.common.output import note, warn
from fleettrio.cli.runs.reading import print_tasks
from fleettrio.git.projects.packs import opened
from fleettrio.git.projects.sending import folder_in
from fleettrio.git.safety import find_worktree_root
from fleettrio.git.scratch_repository import ScratchRepository
from fleettrio.runs.host.continuing import remaining
from fleettrio.runs.laptop.continuing import Continuation, continuation, refresh
from fleettrio.runs.laptop.finding import known_runs
from fleettrio.runs.laptop.project import notes_on_included
from fleettrio.runs.laptop.readiness import check_documents
from fleettrio.runs.laptop.results import recorded_results
from fleettrio.runs.laptop.run_plan import RunPlan, inherit
from fleettrio.runs.model.records import RunError
from fleettrio.runs.model.rights import check_verifier
from fleettrio.schema.runs import EarlierWork

_LIMIT_S = 3.0


def print_dry_run(plan: RunPlan, *, as_json: bool) -> None:
    continued: Continuation | None = Continuation(plan.tasks, EarlierWork(), None, [])
    if find_worktree_root(str(plan.directory)):
        with opened(plan.directory) as repo:
            plan.folder = folder_in(repo, repo.head, plan.directory) if repo.head else ""
            if known_runs(repo) or recorded_results(repo):
                continued = _after_earlier_runs(repo, plan)
            if continued:
                _warn_of_documents(repo, plan, continued)
            for line in notes_on_included(repo, plan.folder):
                note(line)
    tasks = []
    if continued:
        check_verifier(plan.extra, (continued.updated or plan).options.check)
        tasks = remaining(continued.tasks.tasks, continued.earlier)
    print_tasks(plan.tasks._replace(tasks=tasks), as_json=as_json)


def _after_earlier_runs(repo: ScratchRepository, plan: RunPlan) -> Continuation | None:
    """Say what the earlier runs mean for this one. Return None if they keep it from starting."""
    client = try_connect(warns=False)
    plan.locate(repo, client.welcome.host if client else "")
    if client:
        with contextlib.closing(client):
            refresh(lambda method, params: client.call(method, params, _LIMIT_S), repo, plan, reports=False)
    try:
        continued = continuation(repo, plan)
    except RunError as error:
        _warn_of_refusal(error)
        return None
    if run := continued.updated:
        note(f"this would update the run {run.summary.name}, which repeats none of the tasks that it has")
    for line in (*continued.notes, *(() if run else inherit(repo, plan))):
        note(line)
    return continued


def _warn_of_documents(repo: ScratchRepository, plan: RunPlan, continued: Continuation) -> None:
    try:
        check_documents(repo, plan, continued)
    except RunError as error:
        _warn_of_refusal(error)


def _warn_of_refusal(error: RunError) -> None:
    warn(f"no run would start: {error}; {error.hint}")
