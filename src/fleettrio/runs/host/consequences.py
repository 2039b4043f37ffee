"""Derive what a change to some tasks means for the others. Every end of an attempt and every edit passes here."""

import contextlib
from collections.abc import Callable, Iterator

from fleettrio.runs.host.store import RunStore
from fleettrio.runs.host.verdicts import apply_verdicts, end_verifying
from fleettrio.runs.model import follow_ups
from fleettrio.runs.model.decisions import undecided
from fleettrio.runs.model.records import SUCCEEDED, UNFINISHED, Earlier, Run
from fleettrio.runs.model.verification import is_repairing


@contextlib.contextmanager
def changing_tasks(store: RunStore) -> Iterator[Run]:
    """Edit a run and its tasks. The same transaction ends settlements and verifiers, and blocks or frees tasks."""
    with store.editing_run() as run:
        yield run
        graph = store.graph()
        for n in [node.n for node in graph if node.is_settling and node.state not in UNFINISHED]:
            with store.editing(n) as task:
                follow_ups.end_settlement(task)
            graph = store.graph()
        for n in [node.n for node in graph if node.is_verifying and node.state not in UNFINISHED]:
            with store.editing(n) as task:
                end_verifying(store, task)
            graph = store.graph()
        awaited = {
            node.verifier
            for node in graph
            if node.verifier and not node.verified and node.n in graph[node.verifier].repairs
        }
        for n in (n for n in awaited if not is_repairing(graph[n])):
            apply_verdicts(store, store.task(n))
            if run.combined_revision == run.revision:
                run.undecided = undecided(store.tasks())
        succeeded = (node for node in graph if node.state in SUCCEEDED and not node.dropped_by)
        spoiled = [node.n for node in succeeded if graph.has_unwanted_work(node.contains)]
        for n in spoiled:
            if graph[n].continues and any(graph[each].dropped_by for each in graph[n].contains):
                with store.editing(n) as task:  # a follow-up belongs to its step, so it starts again
                    task.earlier = [Earlier(left=store.task(task.continues).left), *task.earlier]
            shed(store, run, n, graph.has_unwanted_work)
        for node, state, blocked_by in (store.graph() if spoiled else graph).unstarted():
            if (node.state, node.blocked_by) != (state, blocked_by):
                with store.editing(node.n) as task:
                    task.state = state
                    task.blocked_by = blocked_by


def shed(store: RunStore, run: Run, n: int, is_unwanted: Callable[[dict[int, str]], bool]) -> bool:
    """Undo a task's merges of unwanted work, and repeat a follow-up that came later. Return whether there was any."""
    with store.editing(n) as task:
        merges = len(task.earlier)
        if follow_ups.shed_unwanted_work(task, is_unwanted):
            if run.is_stopped or task.is_erased:
                task.state = "cancelled"
            else:
                follow_ups.resume(task, store.graph())
    return len(task.earlier) < merges
