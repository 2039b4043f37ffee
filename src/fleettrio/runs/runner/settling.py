"""Choose the next task that an agent should merge with the combined work, and describe the conflicts that remain."""

from fleettrio.runs.git.comparison import changed_files
from fleettrio.runs.git.repository import Repository
from fleettrio.runs.host.consequences import changing_tasks, shed
from fleettrio.runs.host.store import RunStore
from fleettrio.runs.host.views import bounded
from fleettrio.runs.model import follow_ups
from fleettrio.runs.model.graph import Graph, Node
from fleettrio.runs.model.records import SUCCEEDED, UNFINISHED, Run


def may_settle(run: Run, node: Node, reason: str | None) -> bool:
    """Return whether a task gets a settlement if it is left out for this reason."""
    is_open = reason in follow_ups.LEFT_OUT and reason not in node.settled_for
    return is_open and run.extra.settle and not (run.is_stopped or node.is_erased)


def due_settlements(run: Run, graph: Graph) -> list[Node]:
    """Return the left-out tasks that await a settlement, the next one first."""
    due = [node for node in graph if may_settle(run, node, node.combined) and graph.can_combine(node)]
    contained = {n for node in due for n in node.contains}  # settling a task also brings in those
    return sorted(due, key=lambda node: (bool(node.sent), node.n in contained))


def queue_settlement(store: RunStore) -> bool:
    """Queue one task that the last combining has left out, and return False if none is due."""
    with changing_tasks(store) as run:
        graph = store.graph()
        due = due_settlements(run, graph)
        if not due or run.combined_revision != run.revision or store.numbers(*UNFINISHED):
            return False
        with store.editing(due[0].n) as task:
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
