"""What `fleettrio prune` does about the runs of the caller's project, and about named runs."""

import contextlib
import functools
import os

from fleettrio._util.phrases import name_list
from fleettrio._util.transfers import FileError
from fleettrio.cli.common.output import note, warn
from fleettrio.cli.common.paths import reportable_directory
from fleettrio.cli.runs.session import Session
from fleettrio.client.connection import CallFailed, Client
from fleettrio.config.paths import resolve_paths
from fleettrio.daemon.store.copies import describe_copies
from fleettrio.git.projects.packs import first_commit, opened
from fleettrio.git.projects.pieces import persist
from fleettrio.git.safety import find_worktree_root
from fleettrio.git.scratch_repository import ScratchRepository
from fleettrio.runs.laptop.finding import forget, known_runs
from fleettrio.runs.laptop.progress import progress_since, report_merged
from fleettrio.runs.laptop.pruning import prune_branches
from fleettrio.runs.laptop.results import fetch_results
from fleettrio.schema import Orphan, Prune
from fleettrio.schema.runs import ListRuns, PruneRun

_LIMIT_S = 300.0


def prune_here(client: Client, *, remove: bool) -> list[Orphan]:
    """Prune this host. In a project, leave the runs of other projects alone, and include the merged branches."""
    with _repository() as repo:
        project = first_commit(repo) if repo and repo.head else ""
        if repo and project and client.welcome.is_person:
            _report_merges(client, repo, project)
        orphans: list[Orphan] = client.call("prune", Prune(remove, project), _LIMIT_S).orphans
        return orphans + (_merged_branches(repo, remove=remove) if repo else [])


def prune_named(addresses: tuple[str, ...], *, remove: bool) -> list[Orphan]:
    """Prune these runs on their hosts, even if their work is not merged."""
    orphans: list[Orphan] = []
    with contextlib.closing(Session()) as session, _repository() as repo:
        for run in {run.id: run for run in (session.find(repo, each) for each in addresses)}.values():
            if repo and repo.head and run.project == first_commit(repo):
                fetch_results(functools.partial(persist, session.call), repo, run.host, run.id)
            orphans.append(persist(session.call, "run.prune", PruneRun(run.host, run.id, remove)))
            if repo and orphans[-1].gone:
                forget(repo, run.id)
    return orphans


def note_store_copies() -> None:
    """Name the copies of the store. `prune` keeps them, because each may be the only way back."""
    if copies := describe_copies(resolve_paths(os.environ).store):
        note(copies)


def _repository() -> contextlib.AbstractContextManager[ScratchRepository | None]:
    here = reportable_directory(required=False)
    return opened(here) if here and find_worktree_root(here) else contextlib.nullcontext()


def _report_merges(client: Client, repo: ScratchRepository, project: str) -> None:
    for host in sorted({client.welcome.host, *(run.host for run in known_runs(repo))}):
        try:
            runs = client.call("run.list", ListRuns(host, project), _LIMIT_S).runs
            for results in [fetch_results(client.call, repo, host, run.id) for run in runs if run.fetched_at]:
                report_merged(client.call, repo, results, progress_since(repo, results))
        except (CallFailed, FileError) as error:
            warn(f"{host} was not told what you have merged, so it keeps this project's runs: {error}")


def _merged_branches(repo: ScratchRepository, *, remove: bool) -> list[Orphan]:
    try:
        merged, kept = prune_branches(repo, remove=remove)
    except FileError as error:
        warn(f"the branches of runs were not pruned: {error}")
        return []
    if kept:
        note(f"these branches of merged runs stay, because they have other work or are in use: {name_list(kept)}")
    return [Orphan("branch", name, "merged", remove) for name in merged]
