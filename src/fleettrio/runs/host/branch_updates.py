"""Take the operator's branch into a run, as a task that is combined last. Functions block."""

from pathlib import Path

from fleettrio._util.answers import shorten
from fleettrio.runs.git.comparison import compare
from fleettrio.runs.git.repository import Repository
from fleettrio.runs.host.consequences import changing_tasks
from fleettrio.runs.host.edits import leave_out, next_number, reopen
from fleettrio.runs.host.store import RunStore
from fleettrio.runs.host.views import bounded
from fleettrio.runs.model import follow_ups
from fleettrio.runs.model.follow_ups import LEFT_OUT
from fleettrio.runs.model.records import SUCCEEDED, UNFINISHED, Task
from fleettrio.schema.runs import UpdateRun

_MAX_LOG = 4_000


def update_branch(store: RunStore, params: UpdateRun, pack: Path) -> None:
    """Add an update, in place of any that has failed, or whose commit the operator's branch no longer has.

    The follow-ups of those are done again.
    """
    repository = Repository(store.folder)
    repository.receive(pack, params.commit)
    git = repository.objects.git
    base = store.run().base
    start = git("merge-base", base, params.commit)
    comparison = compare(git, start, params.commit)
    log = shorten(git("log", "--format=- %s", params.commit, f"^{base}", "--"), _MAX_LOG)
    with changing_tasks(store) as run:
        earlier = [task for task in map(store.task, run.updates) if not task.dropped_by]
        usable = [task for task in earlier if task.state in (*SUCCEEDED, *UNFINISHED) and task.combined not in LEFT_OUT]
        kept = [task for task in usable if git.contains(params.commit, task.sent)]
        if kept == earlier and any(task.sent == params.commit for task in kept):
            return
        replaced = [task for task in earlier if task not in kept]
        for task in replaced:
            task.dropped_by = "file"
            leave_out(store, run, task)
        n = next_number(store, 1)
        update = Task(
            n=n,
            key=f"update:{n}",
            title=shorten(f"Merge {params.branch}", 200),
            text=f"Merge these commits, which the operator has made since the run began:\n{log}",
            state="passed" if run.options.check else "unchecked",
            sent=params.commit,
            commit=params.commit,
            origin=start,
            changes=comparison.changes,
            files=bounded(comparison.files),
        )
        if asked := {key: text for task in replaced for key, text in task.follow_ups.items()}:
            update.earlier.append(update.result())
            follow_ups.resume(update, store.graph())
            update.follow_ups = asked
        store.put(update)
        run.updates.append(n)
        reopen(store, run)
