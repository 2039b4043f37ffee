"""Order parents and their children, so that the same work is never done twice at once.

A group is not sent, and stands for its children. Any other parent follows its children. A child inherits what its
parent waits for.
"""

import graphlib

from fleettrio.runs.reading.graph import plan_error, warning
from fleettrio.runs.reading.records.states import Progress
from fleettrio.runs.reading.records.tasks import Task

_HELD = 1
"""In a set of tasks as bits, stands for all that no task of the run can finish."""


def follow_families(tasks: list[Task]) -> list[str]:
    """Complete each task's `after`, and leave out what cannot start. Return a warning that names the latter."""
    live = {task.id: task for task in tasks if task.state != "finished"}
    parents = {name for task in tasks for name in task.parents}
    for task in live.values():
        task.is_group |= task.is_group_if_parent and task.id in parents
        if task.is_group:
            task.state = "postponed"
    ready = [task for task in tasks if task.state == "open"]
    bits = {task.id: 2 << n for n, task in enumerate(ready)}
    order = parents_first(live)
    below = dict.fromkeys(parents, 0)
    work = {}  # what a record stands for as a blocker
    for task in reversed(order):
        is_open_group = task.is_group and task.status.progress in (Progress.OPEN, Progress.BLOCKED)
        work[task.id] = below.get(task.id, _HELD) if is_open_group else bits.get(task.id, _HELD)
        for parent in task.parents:
            below[parent] |= work[task.id] | below.get(task.id, 0)
    waits, causes = _waits(order, bits, work, below)
    for task in ready:
        task.after = [name for name in task.after if name in bits or name not in live]
        if task.id in causes:
            task.state = "postponed"
        elif awaited := waits[task.id]:
            task.after += [name for name, bit in bits.items() if awaited & bit]
    for task in live.values():
        if task.id not in bits:
            task.after = []
    held = [f"{name} ({causes[name]})" for name in bits if name in causes]
    return warning("left out, because they are not ready:", held)


def parents_first(live: dict[str, Task]) -> list[Task]:
    """Return records, given by their ids, with each after its parents. Raises `TaskFileError`."""
    sorter = graphlib.TopologicalSorter({name: task.parents for name, task in live.items()})
    try:
        return [live[name] for name in sorter.static_order() if name in live]
    except graphlib.CycleError as error:
        line = live[error.args[1][0]].line
        raise plan_error(line, "starts a record that is its own ancestor", "correct that") from None


def _waits(
    order: list[Task], bits: dict[str, int], work: dict[str, int], below: dict[str, int]
) -> tuple[dict[str, int], dict[str, str]]:
    """Return the tasks that each unfinished record waits for, as bits, and the cause for each that cannot start."""
    # A parent that one of its children waits for lays the ground for all of them.
    first = {name for task in order for name in {*task.parents} & {*task.after} if name in bits}
    waits: dict[str, int] = {}
    inherited: dict[str, int] = {}
    causes = {}
    for task in order:
        own = bits.get(task.id, 0)
        found = [(_HELD, task.hold)] if task.hold else []
        found += [(work.get(other, 0), f"after {other}") for other in task.after]
        found += [(below.get(other, 0), f"after {other}") for other in task.after_children_of]
        found += [(inherited.get(other, 0), f"part of {other}") for other in task.parents]
        awaited = 0
        for each, cause in found:
            awaited |= each
            if each & (_HELD | own):
                causes[task.id] = cause
        children = below.get(task.id, 0)
        # An epic is often blocked by its own children, who do not inherit that.
        inherited[task.id] = awaited & (~children | _HELD)
        if task.id in first and not awaited & children:
            inherited[task.id] |= own
        elif task.id not in first:
            awaited |= children
            if children & _HELD:
                causes.setdefault(task.id, "after its children")
        waits[task.id] = awaited
    return waits, causes
