"""Say what a drop has cost, by comparing a run's tasks before and after it. Functions block, and raise `RunError`."""

from collections.abc import Collection
from typing import NamedTuple

from fleettrio.runs.host.store import RunStore
from fleettrio.runs.model.follow_ups import LEFT_OUT
from fleettrio.runs.model.records import SUCCEEDED, UNFINISHED
from fleettrio.runs.model.verification import is_repairing
from fleettrio.runs.wording.status import task_list


class Standing(NamedTuple):
    """The numbers of the tasks that have each property."""

    dropped: set[int]
    cancelled: set[int]
    blocked: set[int]
    settled: set[int]
    unfinished: set[int]
    wanted: set[int]
    """Their work is in the combined branch, or may get there."""
    restarting: set[int]
    """They are at work on a merge of unwanted work, and start again afterwards."""
    repaired: set[int]
    """A repair has closed their gaps, or may do so."""


def standing_of(store: RunStore) -> Standing:
    graph = store.graph()
    found = Standing(*(set() for _ in Standing._fields))
    for task in store.tasks():
        if task.verifies:
            is_usable = task.combined == "yes" or is_repairing(task)
            if is_usable and not task.dropped_by:
                found.repaired.update(task.repairs)
            continue
        is_unfinished = task.state in UNFINISHED
        is_spoiled = graph.has_unwanted_work(task.contains)
        may_be_combined = is_unfinished or (task.state in SUCCEEDED and task.combined not in LEFT_OUT)
        if may_be_combined and not (is_spoiled or task.dropped_by):
            found.wanted.update(n for n in (task.n, *task.contains) if not graph[n].verifies)
        for numbers, applies in (
            (found.dropped, task.dropped_by),
            (found.cancelled, task.is_cancelled or task.state == "cancelled"),
            (found.blocked, task.state == "blocked"),
            (found.settled, task.is_settled),
            (found.unfinished, is_unfinished),
            (found.restarting, is_unfinished and is_spoiled and task.earlier),
        ):
            if applies:
                numbers.add(task.n)
    return found


def describe_losses(numbers: Collection[int], before: Standing, after: Standing) -> str:
    """Return a line for each kind of consequence of dropping the tasks `numbers`."""
    redone = ((after.unfinished - before.unfinished) | (after.restarting - before.restarting)) - after.dropped
    blocked = after.blocked - before.blocked
    kinds = {
        "dropped": {*numbers} | (after.dropped - before.dropped),
        "cancelled": after.cancelled - before.cancelled,
        "left out of the combined branch too": before.wanted - after.wanted - after.dropped - redone - blocked,
        "blocked": blocked,
        "no longer settled": before.settled - after.settled - after.dropped - redone,
        "no longer repaired": before.repaired - after.repaired - after.dropped,
        "done again by an agent, without the dropped work": redone,
    }
    return "\n".join(f"{task_list(ns)} {'are' if len(ns) > 1 else 'is'} {kind}" for kind, ns in kinds.items() if ns)
