"""Decide whether a request creates a run or updates one. Functions block, and raise `FleetTrioError` or `OSError`."""

import contextlib
import itertools
import secrets
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from fleettrio._util.files import make_folder, remove_tree, sync_folder
from fleettrio._util.phrases import name_list
from fleettrio.errors import USAGE
from fleettrio.runs.git.repository import Repository
from fleettrio.runs.host.boundary import check_paths, fix_boundary
from fleettrio.runs.host.carried_gaps import adopt_gaps
from fleettrio.runs.host.continuing import carry_over
from fleettrio.runs.host.edits import NEW_RUN, stop
from fleettrio.runs.host.linking import add_tasks
from fleettrio.runs.host.ownership import Listing, other_origin, refusal
from fleettrio.runs.host.readings import READER, check_not_repeated, format_of, other_reading
from fleettrio.runs.host.store import RunStore, stored_runs
from fleettrio.runs.host.updates import extra_options, update
from fleettrio.runs.host.upkeep import damage_of
from fleettrio.runs.model.records import Run, RunError
from fleettrio.runs.model.rights import check_rights
from fleettrio.schema.runs import (
    ExtraOptions,
    RunAgent,
    RunProfile,
    RunRequest,
    StartedRun,
)


class _Namesake(NamedTuple):
    run: Run
    store: RunStore
    origin: str
    """Where the request comes from, if it has another list."""


def start(runs_dir: Path, source: Path, request: RunRequest, profiles: Sequence[RunProfile], host: str) -> StartedRun:
    """Create a run for the operator of `host`, or update the one with its list. Calls must not overlap."""
    runs = _runs_of(runs_dir, request.project)
    for run in [run for run in runs if run.state == "refused" and request.name in (run.stem, run.name)]:
        stop(RunStore(runs_dir / run.id))
        runs.remove(run)
    found = _namesakes(runs_dir, request, host)
    if earlier := _updated_run(found, request):
        return update(RunStore(runs_dir / earlier.id), request)
    if not request.tasks:
        raise RunError("no-tasks", "the file has no open task", "write each task as an item of a list", USAGE)
    check_committed(request.uncommitted)
    if found and found[0].run.id not in request.earlier.runs:
        _check_other_list(found[0], request)
    was_accepted = any(format_of(each.run) == format_of(request) != "list" for each in found)
    if request.list_name and not (request.new or was_accepted):
        _check_other_readings(runs_dir, runs, request)
    run = _new_run(request, profiles, host, runs)
    check_rights(run, request.extra)
    fix_boundary(run, profiles, source)
    check_paths(run, request.extra)
    return _create(runs_dir, source, carry_over(run, request), run)


def _new_run(request: RunRequest, profiles: Sequence[RunProfile], host: str, runs: list[Run]) -> Run:
    """Return the record of a run, with a name that none of the project's `runs` has."""
    taken = {name.casefold() for name in (*request.taken, *(run.name for run in runs))}
    names = (f"{request.name}-{number}" if number > 1 else request.name for number in itertools.count(1))
    run_id = secrets.token_hex(8)
    extra = extra_options(ExtraOptions(), request)
    team = [each for each in profiles if not each.only_verifies]
    verifiers = [extra.verifier] if extra.verifier else sorted({each.name for each in team if each.is_builtin})
    return Run(
        id=run_id,
        name=next(name for name in names if name.casefold() not in taken),
        stem=request.name,
        project=request.project,
        project_name=request.project_name,
        base=request.base,
        branch=request.branch,
        operator_host=host,
        options=request.options,
        agents=[
            RunAgent(f"{each.name[:20]}-{run_id[:6]}-{n}", each.name, only_verifies=each.only_verifies)
            for n, each in enumerate(profiles, 1)
        ],
        check_profile=max(team, key=lambda each: each.has_sandbox).name,
        stateless=[each.name for each in profiles if each.is_stateless],
        builtin=sorted({each.name for each in profiles if each.is_builtin}),
        headless=sorted({each.name for each in profiles if each.is_headless and not extra.terminal}),
        verifiers=verifiers if request.options.check else [],
        folder=request.folder,
        extra=extra,
        source=request.source,
        plan=request.plan,
        format=request.format,
        in_order=request.in_order,
        reader=READER,
        list_keys=request.list_keys,
        cwd=request.cwd,
        has_default_agents=not request.profiles,
    )


def check_committed(uncommitted: Sequence[str]) -> None:
    """Refuse a new run whose agents and checks would not see these files."""
    if uncommitted:
        text = f"a run starts from HEAD, which lacks your uncommitted work: {name_list(uncommitted)}"
        raise RunError("uncommitted", text, "commit it, or add --allow-dirty to start without it")


def run_to_update(runs_dir: Path, request: RunRequest, host: str) -> Run | None:
    """Return the newest run with the request's name, list and reading, or None if the request starts a new run."""
    return _updated_run(_namesakes(runs_dir, request, host), request)


def _updated_run(found: list[_Namesake], request: RunRequest) -> Run | None:
    if not found or found[0].run.base != request.base:
        return None
    refusals = []
    for run, store, origin in (each for each in found if each.run.base == request.base):
        if not (error := refusal(run.name, origin) if origin else other_reading(store, request)):
            return run
        refusals.append(error)
    raise refusals[0]


def _namesakes(runs_dir: Path, request: RunRequest, host: str) -> list[_Namesake]:
    """Return the runs with the request's name: first those of its list, and among them the newest."""
    found = []
    for run in () if request.new else _runs_of(runs_dir, request.project):
        if request.name in (run.stem, run.name) and run.state != "refused":
            store = RunStore(runs_dir / run.id)
            with contextlib.suppress(RunError):  # it is damaged
                found.append(_Namesake(run, store, _other_origin(store, request, host)))
    return sorted(found, key=lambda each: bool(each.origin))


def _runs_of(runs_dir: Path, project: str) -> list[Run]:
    return [run for run in stored_runs(runs_dir) if run.project == project and not run.is_abandoned]


def _other_origin(store: RunStore, request: RunRequest, host: str) -> str:
    run = store.run()
    nodes = (node for node in store.graph() if not (node.dropped_by or node.is_update or node.continues or node.is_own))
    stored = Listing(run.source, run.folder, {node.key for node in nodes})
    given = Listing(request.source, request.folder, {*request.ticked, *(task.key for task in request.tasks)})
    return other_origin(stored, given, is_known=host == run.operator_host and run.name in request.taken)


def _check_other_list(namesake: _Namesake, request: RunRequest) -> None:
    """Refuse to repeat the work of a run that the caller's clone has no record of."""
    run, store, _ = namesake
    keys = {*(node.key for node in store.graph()), *run.done_before}.difference(request.earlier.done)
    if not run.is_over or any(task.key in keys for task in request.tasks):
        problem = "has some of these tasks" if run.is_over else "has not finished"
        text = f"the run {run.name}, which started from another commit and list or clone, {problem}"
        raise RunError("head-moved", text, f"see `fleettrio review --name {run.name}`, or {NEW_RUN}")


def _check_other_readings(runs_dir: Path, runs: list[Run], request: RunRequest) -> None:
    for run in runs:
        store = RunStore(runs_dir / run.id)
        if run.state != "refused" and not damage_of(store):
            check_not_repeated(store, request)


def _create(runs_dir: Path, source: Path, request: RunRequest, run: Run) -> StartedRun:
    make_folder(draft := runs_dir / f".{run.id}")
    try:
        Repository(draft).create(source, request)
        store = RunStore(draft)
        store.create(run)
        with store.transaction():
            added = add_tasks(store, request)
            adopt_gaps(store, request, added)
        draft.rename(runs_dir / run.id)
    except BaseException:
        remove_tree(draft)
        raise
    sync_folder(runs_dir)
    return StartedRun(id=run.id, name=run.name, is_new=True, added=added)
