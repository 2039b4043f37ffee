"""Give a run the tasks and the order of a version of its file. Functions block, and raise `RunError`."""

from collections.abc import Collection

from fleettrio.runs.host.consequences import changing_tasks
from fleettrio.runs.host.edits import next_number
from fleettrio.runs.host.store import RunStore
from fleettrio.runs.model import states
from fleettrio.runs.model.graph import Graph, Node
from fleettrio.runs.model.records import SUCCEEDED, Task
from fleettrio.schema.runs import RunRequest


def add_tasks(store: RunStore, request: RunRequest) -> list[int]:
    """Add the new items, and give the file's order to the tasks that have not used an earlier one."""
    with changing_tasks(store):
        _restart_orphans(store, {item.key for item in request.tasks})
        graph = store.graph()
        numbers = {node.key: node.n for node in graph}
        ticked = set(request.ticked)
        awaited = _bypass(store, graph, ticked)
        first = next_number(store, sum(item.key not in numbers for item in request.tasks))
        added: list[int] = []
        for item in request.tasks:
            after = sorted({n for key in item.after for n in awaited.get(key, ())})
            n = numbers.get(item.key, first + len(added))
            awaited[item.key] = {n}
            if n >= first:
                added.append(n)
                store.put(Task(n=n, key=item.key, title=item.title, text=item.text, after=after))
            elif has_used_order(graph, graph[n]):  # so its successors take on its new predecessors
                awaited[item.key].update(each for each in after if not graph.builds_on(n, each))
            else:  # the file does not say which ticked items come before a ticked one
                before = [] if ticked.isdisjoint(item.after) else [graph[each] for each in graph[n].after]
                kept = {node.n for node in before if node.key in ticked and not node.dropped_by}
                kept.update(each for each in graph[n].after if _is_follow_up_of(graph, each, after))
                _relink(store, n, sorted(kept.union(after)))
    return added


def _is_follow_up_of(graph: Graph, n: int, numbers: list[int]) -> bool:
    """Return whether a task is a follow-up of one of these, or of a step that they build on."""
    step = graph[n].continues
    known = (each for each in numbers if each in graph)
    return bool(step) and any(each == step or graph.builds_on(each, step) for each in known)


def has_used_order(graph: Graph, node: Node) -> bool:
    has_work = bool(node.commit) and not any(each.dropped_by for each in graph.ancestors(node.n))
    return has_work or node.state in (*SUCCEEDED, "no-change", "working", "checking")


def _restart_orphans(store: RunStore, keys: Collection[str]) -> None:
    """Start an item afresh if it has returned to the file without a step on which its work builds."""
    graph = store.graph()
    gone = {node.n for node in graph if node.dropped_by == "file"}
    for node in graph:
        is_wanted = node.key in keys and not (node.dropped_by or node.is_erased)
        if is_wanted and node.commit and any(graph.builds_on(node.n, n) for n in gone):
            with store.editing(node.n) as task:
                task.keep("replaced", task.commit)
                task.start = task.commit = task.fallback = ""
                task.patches = []
                if task.state in SUCCEEDED or task.is_left_failing:
                    states.requeue(task)


def _bypass(store: RunStore, graph: Graph, ticked: Collection[str]) -> dict[str, set[int]]:
    """Link past the steps that the file has dropped. Return what each ticked key stands for."""
    standing: dict[int, set[int]] = {}
    for node in graph:
        after = {each for n in node.after for each in standing[n]}
        standing[node.n] = after if node.dropped_by == "file" else {node.n}
        if after != set(node.after) and not (node.dropped_by or node.is_own or has_used_order(graph, node)):
            _relink(store, node.n, sorted(after))
    return {node.key: standing[node.n] for node in graph if node.key in ticked}


def _relink(store: RunStore, n: int, after: list[int]) -> None:
    if (task := store.task(n)).after != after:
        task.after = after
        store.put(task)
