"""Bring a run's results into the caller's repository.

Invariants:
1. Each branch in a `Review` exists here, at exactly the commit beside it.
2. The host can write only the run's own branches and refs, and learns of the fetch only once they all exist.
3. Fetches of one run take turns, from the first question to the host on, so an older state never replaces a newer one.
"""

import functools
import re
import secrets
from collections.abc import Collection
from typing import NamedTuple

import msgspec

from fleettrio._util.files import locked
from fleettrio._util.transfers import Call, FileError, Progress, no_progress
from fleettrio.errors import FAILED, FleetTrioError
from fleettrio.git.projects.branches import SAVED, list_refs, place_all, update_refs, withdraw
from fleettrio.git.projects.packs import import_pack, present, sample_history
from fleettrio.git.projects.pieces import in_pieces, persist
from fleettrio.git.scratch_repository import ScratchRepository
from fleettrio.runs.laptop.assessing import Assessment, assess
from fleettrio.runs.laptop.results import fetch_results, local_name
from fleettrio.runs.laptop.saved_reviews import save_review
from fleettrio.schema.base import Commit
from fleettrio.schema.runs import (
    Addition,
    Combined,
    DownloadRun,
    PackedRun,
    PackRun,
    RunSummary,
    RunTask,
    RunTransfer,
    RunView,
    ShowRun,
)

FETCHED = "refs/fleettrio/fetched/"
"""Below it, a folder for each run has the commit of each branch at its last fetch."""
_HEADS = "refs/heads/"
_KEPT = "refs/fleettrio/runs/"
_LOCKS = "fleettrio-fetching"
_PART = r"[\w+-]+(?:\.[\w+-]+)*(?<!\.lock)"
_MAX_TIPS = 1_800
_READINGS = 5


class Review(NamedTuple):
    """A run with all its tasks and their local branches, and warnings about the fetch."""

    view: RunView
    warnings: list[str]
    assessment: Assessment = Assessment()


def read_run(call: Call, host: str, run_id: str) -> RunView:
    """Return a run with all its tasks."""
    view: RunView = persist(call, "run.show", ShowRun(host, run_id))
    view.summary.host = host
    while view.next:
        page: RunView = persist(call, "run.show", ShowRun(host, run_id, view.next))
        if 0 != page.next <= view.next:
            raise _malformed(host, "the same tasks twice")
        view.tasks += page.tasks
        view.next = page.next
    return view


def read_without_fetching(call: Call, repo: ScratchRepository, run: RunSummary) -> RunView:
    """Return a run with only those branches that are already here."""
    view = read_run(call, run.host, run.id)
    tips = list_refs(repo, _HEADS)
    for each, field, branch in _branches(view):
        if tips.get(_HEADS + branch) != each.commit:
            setattr(each, field, None)
    return view


def fetch_run(
    call: Call,
    repo: ScratchRepository,
    run: RunSummary,
    progress: Progress = no_progress,
    accepted: Collection[int] = (),
) -> Review:
    """Fetch the run's branches, and return the state that they belong to. `accepted` may overwrite ignored files."""
    name = local_name(run.id)
    with locked(repo.common_dir / _LOCKS / name):
        review = _fetch(call, repo, run, f"{FETCHED}{name}/", progress, accepted)
        save_review(call, repo, review.view)
    return review


def _fetch(
    call: Call, repo: ScratchRepository, run: RunSummary, last: str, progress: Progress, accepted: Collection[int]
) -> Review:
    for _ in range(_READINGS):  # the run may advance between the two calls
        view = read_run(call, run.host, run.id)
        if view.summary.state in ("starting", "refused"):
            return Review(view, [])
        transfer = RunTransfer(run.host, secrets.token_hex(16))
        index, warnings = _download(call, repo, run, transfer, last, progress)
        missing = [
            (each, field, name) for each, field, name in _branches(view) if index.get(_HEADS + name) != each.commit
        ]
        if warnings or not missing:
            break
    for each, field, branch in missing:
        warnings.append(f"{branch} was not fetched")
        setattr(each, field, None)
    if warnings:
        view.summary.exit_code = view.summary.exit_code or FAILED
    fetch_results(functools.partial(persist, call), repo, run.host, run.id)
    assessment = assess(repo, view, accepted)
    warnings += _place(repo, run.name, view, index, last)
    try:
        warnings += filter(None, [persist(call, "run.fetched", transfer).detail])
    except FleetTrioError as error:
        warnings.append(f"{run.host} was not told of this fetch, so it keeps the run: {error}")
    return Review(view, warnings, assessment)


def _place(repo: ScratchRepository, run_name: str, view: RunView, index: dict[str, str], last: str) -> list[str]:
    """Create the branches and refs of `index`, give `view` the branches' local names, and return any warnings."""
    summary = view.summary
    names = [f"run/{run_name}/{name}" for name in ("all", "proposed")]
    branches = {ref.removeprefix(_HEADS): commit for ref, commit in index.items() if ref.startswith(_HEADS)}
    # Only the commit that has been judged gets a branch, under the name that the judge has chosen.
    branches = {name: commit for name, commit in branches.items() if name not in names}
    judged = summary.combined.branch or summary.combined.proposed
    if judged in names and summary.combined.commit:
        branches[judged] = summary.combined.commit

    placed = place_all(repo, branches, last)
    _keep(repo, {ref: commit for ref, commit in index.items() if ref.startswith(_KEPT)})
    for each, field, branch in _branches(view):
        setattr(each, field, placed[branch].branch)
    warnings = [f"{one.notes[0]}; use {one.branch}" for one in placed.values() if one.notes]
    stuck = (name for name in names if name not in branches and not withdraw(repo, name, last + name))
    return warnings + [f"{name} is out of date; do not merge it" for name in stuck]


def _branches(view: RunView) -> list[tuple[RunTask | Addition | Combined, str, str]]:
    """Return each result that has a branch, with the field that names it, and that name."""
    combined = view.summary.combined
    fields: list[tuple[RunTask | Addition | Combined, str]] = [
        *((task, "branch") for task in view.tasks),
        *((task.verification.tests, "branch") for task in view.tasks if task.verification and task.verification.tests),
        (combined, "branch"),
        (combined, "proposed"),
    ]
    return [(each, field, name) for each, field in fields if (name := getattr(each, field))]


def _download(
    call: Call, repo: ScratchRepository, run: RunSummary, transfer: RunTransfer, last: str, progress: Progress
) -> tuple[dict[str, str], list[str]]:
    """Add the run's commits to the repository. Return its refs, and notes on what stays on the host."""
    if not re.fullmatch(r"\w[\w-]*", run.name) or not re.fullmatch(r"[0-9a-f]+", run.base):
        raise _malformed(run.host, "an invalid name or base")
    tips = [*dict.fromkeys(list_refs(repo, last, _KEPT + run.name).values())]
    history = present(repo, [run.base]) or sample_history(repo, [repo.head] if repo.head else [])
    request = PackRun(run.host, run.id, transfer.transfer, history + tips[:_MAX_TIPS], repo.is_partial)
    packed: PackedRun = persist(call, "run.pack", request)
    head = bytearray()
    with (pack := repo.folder / "pack").open("wb") as file:

        def move(offset: int, length: int) -> int:
            data: bytes = persist(call, "run.download", DownloadRun(run.host, transfer.transfer, offset, length)).data
            if not data:
                raise _malformed(run.host, "less than it announced")
            split = max(0, packed.index_size - offset)
            head.extend(data[:split])
            file.write(data[split:])
            return len(data)

        in_pieces(packed.size, packed.piece, move, progress)
    try:
        index = msgspec.json.decode(head, type=dict[str, Commit])
    except ValueError:
        raise _malformed(run.host, "an invalid list of refs") from None
    own = re.compile(rf"{_HEADS}run/{run.name}/{_PART}|{_KEPT}{run.name}(?:/{_PART})+")
    if foreign := [ref for ref in index if not own.fullmatch(ref)]:
        raise _malformed(run.host, f"a ref that is not the run's: {foreign[0][:200]!r}")
    if new := set(index.values()).difference(tips):
        import_pack(repo, pack, *new)
    return index, packed.omitted


def _keep(repo: ScratchRepository, refs: dict[str, str]) -> None:
    """Write the refs of unfinished work, and save any commit that one of them had before."""
    existing = list_refs(repo, _KEPT)
    changed = {ref: commit for ref, commit in refs.items() if existing.get(ref) != commit}
    saved = {f"{SAVED}runs/{existing[ref][:12]}": existing[ref] for ref in changed if ref in existing}
    update_refs(repo, [f"update {ref} {commit}" for ref, commit in (saved | changed).items()])


def _malformed(host: str, what: str) -> FileError:
    return FileError(f"{host} sent {what}", reason="malformed", hint=f"update fleettrio on {host}", exit_code=FAILED)
