"""Send the caller's HEAD and a list of tasks to the host that will run them."""

from __future__ import annotations

import os
import re
import stat
import unicodedata
from collections.abc import Callable, Iterator
from pathlib import Path

import msgspec

from fleettrio._util.sizes import format_size
from fleettrio.attachments.base import Call, FileError, Progress, no_progress
from fleettrio.attachments.omissions import describe, name_list
from fleettrio.attachments.projects.branches import resolve
from fleettrio.attachments.projects.names import default_branch, tags_of
from fleettrio.attachments.projects.packs import write_pack
from fleettrio.attachments.projects.pieces import persist
from fleettrio.attachments.projects.sending import folder_in, limit_of, offer_project, upload
from fleettrio.attachments.scope import project_scope
from fleettrio.attachments.scratch_repository import ScratchRepository
from fleettrio.attachments.snapshot import Snapshot, omissions_of
from fleettrio.runs.laptop.finding import KnownRun, known_runs, remember
from fleettrio.runs.reading.task_file import TaskFile
from fleettrio.schema.projects import ImportProject
from fleettrio.schema.runs import (
    MAX_REQUEST_BYTES,
    PreparedRun,
    PrepareRun,
    RunOptions,
    RunRequest,
    RunTransfer,
    StartedRun,
)

__all__ = ("RunPlan", "run_name", "send_run", "start_run")

_INCLUDE = ".worktreeinclude"
_MAX_NAME_BYTES = 50


class RunPlan(msgspec.Struct, kw_only=True):
    """What the operator has asked for."""

    name: str
    tasks: TaskFile
    options: RunOptions
    omitted: list[str] = []
    directory: Path
    """The caller's folder, without symlinks."""
    file: Path | None = None
    """The task file, which need not be committed."""
    host: str = ""
    profiles: list[str] = []
    cwd: str = ""
    new: bool = False
    rerun_failed: bool = False


def run_name(text: str) -> str:
    """Make `text` fit for a branch name."""
    name = re.sub(r"[^\w-]+", "-", unicodedata.normalize("NFC", text))
    return name.encode()[:_MAX_NAME_BYTES].decode(errors="ignore").strip("-") or "tasks"


def send_run(
    call: Call, repo: ScratchRepository, plan: RunPlan, note: Callable[[str], object], progress: Progress = no_progress
) -> PreparedRun:
    """Upload all that `start_run` needs. `note` receives the inclusions and omissions before any file is sent."""
    scope = project_scope(repo, plan.directory, (), ())
    prepared: PreparedRun = persist(call, "run.prepare", PrepareRun(plan.host, plan.profiles))
    host = prepared.host
    _check_host(repo, plan, host)
    files = _included_files(repo)
    branch = default_branch(repo)
    tips = [*dict.fromkeys((repo.head, *branch.values()))]
    offer, offered = offer_project(call, repo, host, prepared.profiles[0].name if plan.cwd else "", plan.cwd, tips)
    tags, annotated = tags_of(repo)
    request = RunRequest(
        name=plan.name,
        project=offer.project,
        project_name=offer.name,
        base=repo.head,
        tasks=plan.tasks.tasks,
        options=plan.options,
        omitted=plan.omitted,
        profiles=plan.profiles,
        ticked=plan.tasks.ticked,
        cwd=plan.cwd,
        folder=folder_in(repo, repo.head, plan.directory),
        refs=branch | tags,
        annotated=annotated,
        files=files,
        user=offer.user,
        email=offer.email,
        taken=_taken(repo, plan.name),
        new=plan.new,
        rerun_failed=plan.rerun_failed,
    )
    encoded = repo.folder / "request"
    _check_size(encoded.write_bytes(msgspec.msgpack.encode(request)))
    pack = repo.folder / "pack"
    missing = [tip for tip in tips if tip not in offered.shared]
    limit = limit_of(offered, host)
    size = write_pack(repo, missing, offered.shared, pack, limit, thin=not offered.is_partial) if missing else 0
    note(f"base: {repo.head[:12]}" + f"; sending {format_size(size)}" * bool(size))
    if changed := _uncommitted(repo, plan.file, has_untracked=scope.has_untracked):
        note(f"warning: uncommitted changes stay behind: {name_list(changed)}")
    for line in _notes(repo, request):
        note(line)
    if missing:
        upload(call, "project.upload", host, offered.transfer, offered.piece, pack, progress)
        persist(call, "project.import", ImportProject(host, offered.transfer, missing[0]))
        prepared = persist(call, "run.prepare", PrepareRun(host, plan.profiles))  # the first may have expired
    upload(call, "run.upload", host, prepared.transfer, prepared.piece, encoded, progress)
    return prepared


def start_run(call: Call, repo: ScratchRepository, prepared: PreparedRun) -> StartedRun:
    """Start or update the run, and record it as this repository's newest."""
    started: StartedRun = persist(call, "run.start", RunTransfer(prepared.host, prepared.transfer))
    remember(repo, KnownRun(started.id, started.name, prepared.host, repo.head))
    return started


def _check_host(repo: ScratchRepository, plan: RunPlan, host: str) -> None:
    """Refuse to repeat on `host` what another host has been given, as after a forgotten `--on`."""
    name = re.compile(rf"{re.escape(plan.name)}(-\d+)?")
    same = [run for run in known_runs(repo) if run.base == repo.head and name.fullmatch(run.name)]
    if same and not plan.new and all(run.host != host for run in same):
        hint = f"update it with --on {same[0].host}, or start another on {host} with --new"
        raise FileError(f"the run {same[0].name} is on {same[0].host}", reason="other-host", hint=hint)


def _check_size(size: int) -> None:
    if size > MAX_REQUEST_BYTES:
        text = f"the tasks and the files that {_INCLUDE} names exceed {format_size(MAX_REQUEST_BYTES)}"
        raise FileError(text, reason="files-oversize", hint="have --setup create large files, such as dependencies")


def _included_files(repo: ScratchRepository) -> dict[str, tuple[int, bytes]]:
    if not (repo.tree / _INCLUDE).is_file():
        return {}
    listing = ("ls-files", "-z", "--others", "--ignored")
    named = set(repo.git(*listing, f"--exclude-from={_INCLUDE}").split("\0"))
    ignored = named.intersection(repo.git(*listing, "--exclude-standard").split("\0"))
    found = {name: (repo.tree / name).stat() for name in sorted(ignored) if (repo.tree / name).is_file()}
    _check_size(sum(status.st_size for status in found.values()))
    return {name: (stat.S_IMODE(status.st_mode), (repo.tree / name).read_bytes()) for name, status in found.items()}


def _taken(repo: ScratchRepository, name: str) -> list[str]:
    branches = repo.query("for-each-ref", "--format=%(refname:lstrip=3)", "refs/heads/run/").split()
    used = {*(branch.partition("/")[0] for branch in branches), *(run.name for run in known_runs(repo))}
    # The disk may ignore case.
    return sorted(name + other[len(name) :] for other in used if other.casefold().startswith(name.casefold()))


def _uncommitted(repo: ScratchRepository, file: Path | None, *, has_untracked: bool) -> set[str]:
    changed, untracked = repo.changes()
    staged = repo.diff("diff-index", "--cached", repo.head)
    paths = {*(change.path for change in (*changed, *staged)), *untracked * has_untracked}
    return paths - {_INCLUDE, os.path.relpath(file, repo.tree) if file else ""}


def _notes(repo: ScratchRepository, request: RunRequest) -> Iterator[str]:
    if request.folder:
        yield f"the project is all of {repo.tree}; agents, set-up and checks start in {request.folder}"
    if request.files:
        yield f"each checkout gets these ignored files: {name_list(request.files)}"
    everything = repo.diff("diff-tree", "-r", repo.git("mktree"), repo.head)
    omitted = omissions_of(repo, Snapshot(repo.head, [], {"submodule": ()}), everything)
    yield from (f"warning: the base {phrase}" for phrase in describe(omitted))
    if resolve(repo, "refs/heads/run"):
        yield "warning: you have a branch named run, so the run's branches get hyphens in place of slashes"
