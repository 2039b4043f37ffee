"""Find the work that a merge by an agent, or any later task, has removed."""

from collections.abc import Collection, Sequence

from fleettrio._util.answers import shorten
from fleettrio.runs.audit.remains import prefetch, remains
from fleettrio.runs.audit.resolution import discarded
from fleettrio.runs.audit.trees import Blobs, blobs_of
from fleettrio.runs.git.command import Git
from fleettrio.runs.git.comparison import changed_files
from fleettrio.runs.host.store import RunStore
from fleettrio.runs.host.views import is_cut
from fleettrio.runs.model.records import Result, Task

_MAX_LOSS = 500


def lost_in_merge(store: RunStore, git: Git, task: Task, commit: str) -> str:
    """Describe what a settlement, a repair, or a step that joins its predecessors has lost in `commit`.

    The operator's own follow-up may choose a side.
    """
    is_of_run = task.is_settling or task.repairs
    if not is_of_run and (len(task.after) < 2 or task.follow_ups):
        return ""
    numbers = [*task.contains] if is_of_run else store.graph().furthest(task.after)
    numbers = [n for n in numbers if task.is_settling or n not in task.repairs]  # a repair may replace a stub
    start = task.unresolved or task.start or task.merge
    if not start or (len(numbers) < 2 and not is_of_run):
        return ""
    changed = set(changed_files(git, start, commit))
    sides: list[tuple[str, Result]] = [(each.title, each) for each in map(store.task, numbers)]
    if task.is_settling:
        sides.append((task.title, task.earlier[-1]))
    sides = [(title, side) for title, side in sides if _may_be_gone(side, changed)]
    with blobs_of(git) as blobs:
        prefetch(blobs, [(side.origin, side.commit) for _, side in sides if not is_cut(side.files)], commit)
        losses = [
            f"All changes of the task {title!r}."
            for title, side in sides
            if not _remains(blobs, side, commit) and _remains(blobs, side, start)
        ]
        if task.unresolved and task.resolved:
            sides_lost = discarded(blobs, task.unresolved, task.resolved, commit)
            losses += (f"One side of a conflict in {path}:\n{shorten(text, _MAX_LOSS)}" for path, text in sides_lost)
    return "\n".join(losses)


def remover_of(git: Git, task: Task, later: Sequence[Task], tip: str) -> int:
    """Return which of the tasks that are merged `later` than `task` has left none of its changes in `tip`, or 0."""
    is_unknown = any(is_cut(each.files) or each.earlier or each.sent for each in later)  # a merge moves an origin
    if not (is_unknown or _may_be_gone(task, {path for each in later for path in each.files})):
        return 0
    with blobs_of(git) as blobs:
        if _remains(blobs, task, tip):
            return 0
        return next((each.n for each in later if not _remains(blobs, task, each.commit)), later[-1].n)


def _may_be_gone(result: Result, changed: Collection[str]) -> bool:
    """Spare git the usual case, in which one of a task's files is untouched."""
    return bool(result.files) and (is_cut(result.files) or all(path in changed for path in result.files))


def _remains(blobs: Blobs, result: Result, commit: str) -> bool:
    return remains(blobs, result.origin, result.commit, commit, result.resolved if result.is_join else ())
