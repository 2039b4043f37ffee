"""Choose the next task that an agent should merge with the combined work, and describe the conflicts that remain."""

from fleettrio.runs.git.comparison import changed_files
from fleettrio.runs.git.repository import Repository
from fleettrio.runs.host.consequences import changing_tasks, shed
from fleettrio.runs.host.store import RunStore
from fleettrio.runs.host.views import bounded
from fleettrio.runs.model import follow_ups
from fleettrio.runs.model.records import SUCCEEDED, UNFINISHED

__all__ = ("describe_conflicts", "queue_settlement", "withdraw_left_out")


def queue_settlement(store: RunStore) -> bool:
    """Queue one task that the last combining has left out, and return False if none is due."""
    with changing_tasks(store) as run:
        if not run.extra.settle or run.is_stopped or run.combined_revision != run.revision:
            return False
        graph = store.graph()
        left_out = (node for node in graph if node.combined in follow_ups.LEFT_OUT and graph.can_combine(node))
        due = [node for node in left_out if node.combined not in node.settled_for and not node.is_erased]
        if not due or store.numbers(*UNFINISHED):
            return False
        contained = {n for node in due for n in node.contains}  # settling a task also brings in those
        with store.editing(min(due, key=lambda node: (bool(node.sent), node.n in contained)).n) as task:
            follow_ups.begin_settlement(task, graph)
    return True


def withdraw_left_out(store: RunStore) -> bool:
    """Undo the merges by which an earlier commit of a left-out task is in the combined work. Return whether any was."""
    with changing_tasks(store) as run:
        graph = store.graph()
        left_out = {node.n for node in graph if node.combined in follow_ups.LEFT_OUT}
        carriers = [node for node in graph if node.combined == "yes" and left_out.intersection(node.contains)]
        if run.combined_revision != run.revision or not carriers:
            return False
        n = min(left_out.intersection(carriers[0].contains))
        commit = carriers[0].contains[n]
        with store.editing(n) as task:
            own = [each.commit for each in task.earlier if each.follow_up_count == len(task.follow_ups)]
            while commit in own and task.commit != commit:  # only its own settlement is left out
                task.restore("undone")
        if commit not in own and not shed(store, run, carriers[0].n, lambda contains: contains.get(n) == commit):
            return False
        run.revision += 1
    return True


def describe_conflicts(store: RunStore, repository: Repository) -> None:
    """Store the files and the combined tasks with which each task still conflicts."""
    with store.transaction(writes=False):
        tip = store.run().combined.commit
        graph = store.graph()
    conflicting = [node for node in graph if node.combined == "conflict"]
    if not (tip and conflicting):
        return
    git = repository.objects.git
    combined = (task for task in store.tasks(*SUCCEEDED) if task.combined == "yes")
    changed = {task.n: set(changed_files(git, task.origin, task.commit)) for task in combined}
    for node in conflicting:
        files = repository.conflicts(tip, node.commit)
        others = [n for n in changed if n not in node.contains and not changed[n].isdisjoint(files)]
        others = sorted({each for n in others for each in graph[n].repairs or [n]} - {node.n})
        with store.editing(node.n) as task:
            task.conflicts = bounded(files)
            task.conflicts_with = others
