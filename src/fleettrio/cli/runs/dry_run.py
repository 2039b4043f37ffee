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
from fleettrio.runs.laptop.continuing import continuation, refresh
from fleettrio.runs.laptop.finding import known_runs
from fleettrio.runs.laptop.project import notes_on_included
from fleettrio.runs.laptop.results import recorded_results
from fleettrio.runs.laptop.run_plan import RunPlan, inherit
from fleettrio.runs.model.records import RunError
from fleettrio.schema.runs import NewTask

_LIMIT_S = 3.0


def print_dry_run(plan: RunPlan, *, as_json: bool) -> None:
    tasks = plan.tasks.tasks
    if find_worktree_root(str(plan.directory)):
        with opened(plan.directory) as repo:
            tasks = _what_would_run(repo, plan) if known_runs(repo) or recorded_results(repo) else tasks
            for line in notes_on_included(repo, folder_in(repo, repo.head, plan.directory) if repo.head else ""):
                note(line)
    print_tasks(plan.tasks._replace(tasks=tasks), as_json=as_json)


def _what_would_run(repo: ScratchRepository, plan: RunPlan) -> list[NewTask]:
    client = try_connect(warns=False)
    plan.locate(repo, client.welcome.host if client else "")
    if client:
        with contextlib.closing(client):
            refresh(lambda method, params: client.call(method, params, _LIMIT_S), repo, plan, reports=False)
    try:
        continued = continuation(repo, plan)
    except RunError as error:
        warn(f"no run would start: {error}; {error.hint}")
        return []
    if run := continued.updated:
        note(f"this would update the run {run.summary.name}, which repeats none of the tasks that it has")
    for line in (*continued.notes, *(() if run else inherit(repo, plan))):
        note(line)
    return remaining(continued.tasks.tasks, continued.earlier)
