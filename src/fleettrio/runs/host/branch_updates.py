"""Put a run's series on another commit of the operator's, as a rebase does. Functions block."""

from pathlib import Path

from fleettrio.runs.git.repository import Repository
from fleettrio.runs.host.consequences import changing_tasks
from fleettrio.runs.host.edits import reopen
from fleettrio.runs.host.store import RunStore
from fleettrio.runs.model.records import Task
from fleettrio.schema.runs import Combined, UpdateRun


def update_branch(store: RunStore, params: UpdateRun, pack: Path) -> None:
    """Record the operator's commit, and which patches it has. The runner then replays the others on it."""
    repository = Repository(store.folder)
    repository.receive(pack, params.commit)
    merged, reverted = set(params.merged), set(params.reverted)

    with changing_tasks(store) as run:
        if params.commit != run.head:
            run.rewrites += not repository.objects.git.contains(params.commit, run.head)
            run.heads.append(params.commit)
            run.combined = Combined()  # it may have what the operator has removed
        run.branch = params.branch

        for task in store.tasks():
            if task.patches:
                _note_fates(task, merged, reverted)
                task.settled_for = []
                store.put(task)
        store.forget_verdicts()
        reopen(store, run)


def _note_fates(task: Task, merged: set[str], reverted: set[str]) -> None:
    """A follow-up can have arrived only together with the patch that it continues."""
    is_possible = True
    for patch in task.patches:
        if is_possible and patch.end in reverted:
            patch.fate = "reverted"
        elif is_possible and patch.end in merged:
            patch.fate = "merged"
        else:
            patch.fate = ""
            is_possible = False
