"""Queue the verifiers of the combined work, and then their repairs, one at a time so that those cannot conflict."""

import math
from collections import Counter
from collections.abc import Iterable

from fleettrio.runs.host.consequences import changing_tasks
from fleettrio.runs.host.edits import cancel
from fleettrio.runs.host.store import RunStore
from fleettrio.runs.model import states
from fleettrio.runs.model.decisions import is_fruitless, is_present
from fleettrio.runs.model.graph import Graph
from fleettrio.runs.model.records import SUCCEEDED, UNFINISHED, Run, Task
from fleettrio.runs.model.verification_prompts import gaps_prompt, verifier_prompt
from fleettrio.runs.reading.task_file import CONTEXT
from fleettrio.runs.wording.status import task_list
from fleettrio.schema.runs import MAX_TASKS

_GROUP = 8


def queue_verification(store: RunStore) -> bool:
    """Queue the next repair, or else all verifiers that are due. Return False if there is nothing to wait for."""
    with changing_tasks(store) as run:
        if not run.verifiers or run.combined_revision != run.revision or store.numbers(*UNFINISHED):
            return False
        graph = store.graph()
        if not any(_queue_repair(store, run, graph, task) for task in store.tasks("verified") if task.repairs):
            _queue_verifiers(store, run, graph)
        return bool(store.numbers("queued"))


def end_verification(store: RunStore, reason: str) -> None:
    """Cancel the verifiers and the repairs, including those that await their turn."""
    with changing_tasks(store):
        for task in store.tasks(*UNFINISHED, "verified"):
            if task.verifies and not task.is_cancelled:
                cancel(task)
                task.unverified = reason if task.is_verifying else ""
                store.put(task)


def _queue_verifiers(store: RunStore, run: Run, graph: Graph) -> None:
    """A task that cannot be verified now has had its turn too, so that no later drop starts a verifier."""
    nodes = (node for node in graph if not (node.verifier or node.verifies or node.sent or node.continues))
    found = (store.task(node.n) for node in nodes if not node.dropped_by)
    tasks = [task for task in found if _is_due(task)] if run.extra.verify else []
    present = [task for task in tasks if is_present(task)]
    ready = {agent.profile for agent in run.agents if agent.state == "ready"}.intersection(run.verifiers)
    obstacles = {"check-failed": run.combined.check == "failed", "cancelled": run.is_stopped, "no-agent": not ready}
    obstacle = next((name for name, applies in obstacles.items() if applies), "")
    count = math.ceil(len(present) / _GROUP)
    groups = [(present[len(present) * at // count : len(present) * (at + 1) // count], obstacle) for at in range(count)]
    groups.append(([task for task in tasks if not is_present(task)], "left-out"))
    contains = _combined(graph)
    for group, reason in (each for each in groups if each[0]):
        n = max(MAX_TASKS, *store.numbers()) + 1
        numbers = [task.n for task in group]
        nearest = sorted(contains.keys() - numbers, key=lambda other: abs(other - numbers[-1]))
        others = [graph[each].title for each in nearest if not graph[each].verifies]
        written = _written(group)
        verification = Task(
            n=n,
            key=f"verification:{n}",
            title=f"Verify {task_list(numbers)}",
            text="" if reason else verifier_prompt(run.base, numbers, _texts(group), others),
            state="cancelled" if reason else "queued",
            merge=run.combined.commit or run.base,
            contains=contains,
            verifies=numbers,
            is_verifying=True,
            verified_commit=run.combined.commit or run.base,
            unverified=reason,
            costs={profile: written[profile] for profile in ready},
        )
        store.put(verification)
        for task in group:
            task.verifier = n
            store.put(task)


def _is_due(task: Task) -> bool:
    """The operator already judges a task that has had a follow-up, or that another has undone."""
    has_result = task.state in (*SUCCEEDED, "no-change") or task.combined == "yes"
    return has_result and not (task.follow_ups or task.undone_by or task.is_erased or is_fruitless(task))


def _queue_repair(store: RunStore, run: Run, graph: Graph, repair: Task) -> bool:
    """Turn a verification into its repair, or return False if it can have none."""
    tasks = [*map(store.task, repair.repairs)]
    is_unwanted = graph.has_unwanted_work(repair.contains) or any(task.dropped_by for task in tasks)
    if is_unwanted or all(task.follow_ups for task in tasks) or run.is_stopped or not run.extra.verify:
        repair.state = "cancelled"
    else:
        states.requeue(repair)
        repair.title = f"Close the gaps in {task_list(repair.repairs)}"
        gaps = [claim for claim in repair.claims if claim.is_shown or claim.is_beside]
        repair.text = gaps_prompt(gaps, repair.output, _texts(map(store.task, sorted({claim.n for claim in gaps}))))
        repair.merge = run.combined.commit or run.base
        repair.contains |= _combined(graph)
        written = _written(tasks)
        repair.costs = {profile: -written[profile] for profile in run.team}
    store.put(repair)
    return repair.state == "queued"


def _combined(graph: Graph) -> dict[int, str]:
    return {node.n: node.commit for node in graph if node.combined == "yes"}


def _written(tasks: Iterable[Task]) -> Counter[str]:
    """Estimate how many lines each profile has written."""
    written = Counter[str]()
    for task in tasks:
        authors = {each.profile for each in task.history if each.commit and not each.is_settlement}
        written.update(dict.fromkeys(authors, 1 + task.changes.insertions))
    return written


def _texts(tasks: Iterable[Task]) -> str:
    """Return each task's text. A context that several have comes once."""
    first_with: dict[str, int] = {}
    texts = []
    for task in tasks:
        own, _, context = task.text.partition(CONTEXT)
        first = first_with.setdefault(context, task.n)
        text = f"{own}\n\nIts context is that of task {first}." if context and first != task.n else task.text
        texts.append(f"=== Task {task.n} ===\n{text}")
    return "\n\n".join((*texts, "=== End of the tasks ==="))
