"""Send the caller's HEAD and a list of tasks to the host that will run them."""

from collections.abc import Callable

import msgspec

from fleettrio._util.sizes import format_size
from fleettrio._util.transfers import Call, Progress, no_progress
from fleettrio.git.projects.names import tags_of
from fleettrio.git.projects.packs import write_pack
from fleettrio.git.projects.pieces import persist
from fleettrio.git.projects.sending import limit_of, offer_project, upload
from fleettrio.git.scope import project_scope
from fleettrio.git.scratch_repository import ScratchRepository
from fleettrio.runs.host.starting import check_committed
from fleettrio.runs.laptop.branch_updates import current_branch
from fleettrio.runs.laptop.continuing import continuation, namesakes, refresh
from fleettrio.runs.laptop.finding import KnownRun, known_runs, remember
from fleettrio.runs.laptop.git_rules import branches_to_send
from fleettrio.runs.laptop.plan_file import is_in_head
from fleettrio.runs.laptop.project import check_size, notes, uncommitted, with_local_state
from fleettrio.runs.laptop.readiness import check_documents, require_check
from fleettrio.runs.laptop.run_plan import RunPlan, inherit
from fleettrio.schema.projects import ImportProject
from fleettrio.schema.runs import (
    ListRuns,
    PreparedRun,
    PrepareRun,
    RunOptions,
    RunRequest,
    RunTransfer,
    StartedRun,
)


def send_run(
    call: Call, repo: ScratchRepository, plan: RunPlan, note: Callable[[str], object], progress: Progress = no_progress
) -> PreparedRun:
    """Upload all that `start_run` needs. `note` receives the inclusions and omissions before any file is sent."""
    scope = project_scope(repo, plan.directory, (), ())
    host = plan.host
    persist(call, "run.list", ListRuns(host, repo.head))  # waits for a host that is away
    refresh(call, repo, plan)
    continued = continuation(repo, plan)
    for line in (*continued.notes, *(() if continued.updated else inherit(repo, plan))):
        note(line)
    profiles = plan.profiles or (continued.updated.profiles if continued.updated else [])
    prepare = PrepareRun(host, profiles, str(plan.extra.get("verifier", "")))
    prepared: PreparedRun = persist(call, "run.prepare", prepare)
    dirty = [] if plan.allow_dirty else uncommitted(repo, plan.file)
    if plan.new or not (continued.updated or namesakes(repo, plan.name)):  # otherwise the host decides
        check_committed(dirty)
    check_documents(repo, plan, continued)
    if not continued.updated:
        require_check(repo, plan)
    branch = branches_to_send(repo)
    tips = [*dict.fromkeys((repo.head, *branch.values()))]
    offer, offered = offer_project(call, repo, host, prepared.profiles[0].name if plan.cwd else "", plan.cwd, tips)
    tags, annotated = tags_of(repo)
    request = RunRequest(
        name=plan.name,
        project=offer.project,
        project_name=offer.name,
        base=continued.updated.summary.base if continued.updated else repo.head,
        branch=current_branch(repo),
        tasks=continued.tasks.tasks,
        options=plan.options,
        omitted=[name for name in plan.omitted if name in RunOptions.__struct_fields__],
        profiles=plan.profiles,
        ticked=continued.tasks.ticked,
        cwd=plan.cwd,
        folder=plan.folder,
        refs=branch | tags,
        annotated=annotated,
        user=offer.user,
        email=offer.email,
        taken=_taken(repo, plan.name),
        new=plan.new,
        uncommitted=dirty,
        rerun_failed=plan.rerun_failed,
        extra=plan.extra,
        source=plan.source,
        plan=str(plan.file.relative_to(repo.tree)) if plan.file and is_in_head(repo, plan.file) else "",
        format="" if plan.as_list else plan.tasks.format,
        in_order=plan.in_order,
        list_name=plan.list_name,
        list_keys=plan.list_keys,
        earlier=continued.earlier,
    )
    request = with_local_state(repo, request)
    encoded = repo.folder / "request"
    check_size(encoded.write_bytes(msgspec.msgpack.encode(request)))
    pack = repo.folder / "pack"
    missing = [tip for tip in tips if tip not in offered.shared]
    limit = limit_of(offered, host)
    size = write_pack(repo, missing, offered.shared, pack, limit, thin=not offered.is_partial) if missing else 0
    sending = f"; sending {format_size(size)}" if size else ""
    note(f"base: {request.base[:12]}{sending}")
    for line in notes(repo, request, plan.file, has_untracked=scope.has_untracked):
        note(line)
    if missing:
        upload(call, "project.upload", host, offered.transfer, offered.piece, pack, progress)
        persist(call, "project.import", ImportProject(host, offered.transfer, missing[0]))
        prepared = persist(call, "run.prepare", prepare)  # the first may have expired
    upload(call, "run.upload", host, prepared.transfer, prepared.piece, encoded, progress)
    return prepared


def start_run(call: Call, repo: ScratchRepository, plan: RunPlan, prepared: PreparedRun) -> StartedRun:
    """Start or update the run, and record it as this repository's newest."""
    started: StartedRun = persist(call, "run.start", RunTransfer(prepared.host, prepared.transfer))
    base = next((run.base for run in known_runs(repo) if run.id == started.id), repo.head)
    remember(repo, KnownRun(started.id, started.name, prepared.host, base, plan.source))
    return started


def _taken(repo: ScratchRepository, name: str) -> list[str]:
    branches = repo.query("for-each-ref", "--format=%(refname:lstrip=3)", "refs/heads/run/").split()
    used = {*(branch.partition("/")[0] for branch in branches), *(run.name for run in known_runs(repo))}
    # The disk may ignore case.
    return sorted(name + other[len(name) :] for other in used if other.casefold().startswith(name.casefold()))
