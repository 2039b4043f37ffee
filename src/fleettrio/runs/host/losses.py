"""Say what a drop has cost, by comparing a run's tasks before and after it. Functions block, and raise `RunError`."""

from collections.abc import Collection
from typing import NamedTuple

from fleettrio.runs.host.store import RunStore
from fleettrio.runs.model.verification import is_repairing
from fleettrio.runs.wording.status import task_list


class Standing(NamedTuple):
    """The numbers of the tasks that have each property."""

    dropped: set[int]
    cancelled: set[int]
    blocked: set[int]
    fixed_later: set[int]
    """They have left the check failing, and a later step has passed with their work."""
    settled: set[int]
    repaired: set[int]
    """A repair has closed their gaps, or may do so."""


def standing_of(store: RunStore) -> Standing:
    graph = store.graph()
    found = Standing(*(set() for _ in Standing._fields))
    for task in store.tasks():
        if not task.is_listed:
            is_usable = task.combined == "yes" or is_repairing(task)
            if is_usable and not task.dropped_by:
                found.repaired.update(task.repairs)
            continue

        has_form = any(not any(graph[n].dropped_by for n in form.against) for form in task.forms)
        for numbers, applies in (
            (found.dropped, task.dropped_by),
            (found.cancelled, task.is_cancelled or task.state == "cancelled"),
            (found.blocked, task.state == "blocked"),
            (found.fixed_later, task.is_left_failing and bool(graph.builders(task.n))),
            (found.settled, task.is_settled and has_form),
        ):
            if applies:
                numbers.add(task.n)
    return found


def describe_losses(numbers: Collection[int], before: Standing, after: Standing) -> str:
    """Return a line for each kind of consequence of dropping the tasks `numbers`."""
    kinds = {
        "dropped": {*numbers} | (after.dropped - before.dropped),
        "cancelled": after.cancelled - before.cancelled,
        "left out of the combined branch too": before.fixed_later - after.fixed_later - after.dropped,
        "blocked": after.blocked - before.blocked,
        "no longer settled": before.settled - after.settled - after.dropped,
        "no longer repaired": before.repaired - after.repaired - after.dropped,
    }
    return "\n".join(f"{task_list(ns)} {'are' if len(ns) > 1 else 'is'} {kind}" for kind, ns in kinds.items() if ns)
