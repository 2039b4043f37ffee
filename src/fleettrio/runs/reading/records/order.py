"""Turn the links and positions of a file's records into each task's predecessors and parents."""

import graphlib
import itertools
import re
from collections import defaultdict

from fleettrio._util.answers import shorten
from fleettrio.runs.reading.graph import plan_error, warning
from fleettrio.runs.reading.records.families import parents_first
from fleettrio.runs.reading.records.fields import Meaning, compact
from fleettrio.runs.reading.records.implied import imply_positions
from fleettrio.runs.reading.records.links import Index, unreadable
from fleettrio.runs.reading.records.record import Record
from fleettrio.runs.reading.records.states import Progress
from fleettrio.runs.reading.records.tasks import IN_TITLE, Link, Task, normalise
from fleettrio.runs.reading.task_file import TaskFileError, Unclear
from fleettrio.schema.runs import MAX_TASKS

_NUMBER = re.compile(r"[^\W\d]*[ _#-]?(\d{1,9}(?:\.\d{1,9})*)([a-z]?)\b")
"""The start of a position such as "2", "2b", "P2" or "Phase 2.1: Screens"."""


def follow_links(tasks: list[Task], index: Index) -> list[Task]:
    """Set `after` and `parents`. Return a task for each blocker that is not finished, and that the file lacks."""
    outside: dict[str, Task] = {}
    for task in tasks:
        for link in task.links:
            try:
                _follow(task, link, index, outside)
            except TaskFileError:
                # The links of a record that is not sent matter only if it has children to pass them on to.
                if task.state == "open" or (task.is_group and task.state != "finished"):
                    raise
        if not task.parents and (parent := _outline_parent(task, index)):
            task.parents.append(parent.id)
    return [*outside.values()]


def _outline_parent(task: Task, index: Index) -> Task | None:
    """Return the record 2 or 2.0 for the record 2.3. Without a 2.1, that has only been inserted after 2."""
    above, _, number = next(iter(task.names.values()), "").rpartition(".")
    if not number.isdecimal() or not index.by_id(f"{above}.1"):
        return None
    parent = index.by_id(above) or index.by_id(f"{above}.0")
    return None if parent is task else parent


def _follow(task: Task, link: Link, index: Index, outside: dict[str, Task]) -> None:
    if link.meaning in (Meaning.AFTER, Meaning.BEFORE):
        _follow_dependency(task, link, index, outside)
    elif link.meaning is Meaning.PARENT:
        for name, parent, _ in index.targets(link, task.line):
            # GitLab numbers its epics apart from its issues.
            needs_group = "epic" in compact(link.key) and name.isdecimal()
            if parent and parent is not task and (parent.is_group or not needs_group):
                task.parents.append(parent.id)
    else:
        for child in index.children(link):
            if child is not task:
                child.parents.append(task.id)


def _follow_dependency(task: Task, link: Link, index: Index, outside: dict[str, Task]) -> None:
    for name, other, progress in index.targets(link, task.line):
        if other is task and not index.by_id(name):  # one of its own parts
            continue
        if other and link.meaning is Meaning.AFTER:
            task.after.append(other.id)
        elif other:
            other.after.append(task.id)
        elif task.state == "open" and link.meaning is Meaning.AFTER and (phase := index.at_position(name)):
            task.after += [each.id for each in phase if each is not task]
        elif progress is None and compact(link.key) == "after":
            problem = f"starts a task that comes after {shorten(name, 80)}, which the file does not have"
            raise plan_error(task.line, problem, "correct that")
        elif progress is None and not index.could_be_id(name):
            raise unreadable(task.line, link.key, f"{shorten(name, 80)!r}, which names no record")
        elif link.meaning is Meaning.AFTER and progress is not Progress.FINISHED:
            task.after.append(name)
            if progress and name not in outside:
                outside[name] = _outside(name, task.line)


def _outside(name: str, line: int) -> Task:
    task = normalise(Record({"id": name}, line))
    task.state, task.words = "postponed", name
    return task


def follow_parts(tasks: list[Task], index: Index) -> list[str]:
    """Put each task after what its open parts depend on, unless that makes a cycle. Return a warning if it does."""
    after = {}
    for task in tasks:
        if task.state == "open":
            others = [name for name in _awaited_by_parts(task, index) if name != task.id]
            after[task.id] = [*dict.fromkeys([*task.after, *others])]
    try:
        graphlib.TopologicalSorter(after).prepare()
    except graphlib.CycleError as error:
        return warning("subtasks set no order, because these tasks would wait for each other:", error.args[1][1:])
    for task in tasks:
        task.after = after.get(task.id, task.after)
    return []


def _awaited_by_parts(task: Task, index: Index) -> list[str]:
    siblings = {name for part in task.parts for name in (part.id, part.title)}
    found = []
    for part in task.parts:
        if part.state != "open":
            continue
        links = (link for link in part.links if link.meaning is Meaning.AFTER)
        for name, other, _ in itertools.chain.from_iterable(index.targets(link, part.line) for link in links):
            if name not in siblings and (other or index.could_be_id(name)):
                found.append(other.id if other else name)
        found += _awaited_by_parts(part, index)
    return found


def follow_positions(tasks: list[Task], *, is_sequence: bool) -> bool:
    """Put each phase or step after the one before it, and return whether the file has such an order.

    Without positions, the records of a sequence follow each other. Raises `Unclear`.
    """
    _inherit_positions(tasks)
    parents = {name for task in tasks if task.state != "finished" for name in task.parents}
    leaves = [task for task in tasks if not (task.is_group or task.id in parents)]
    if not is_sequence and not _has_positions(tasks):
        imply_positions(tasks, leaves)
    has_positions = _has_positions(tasks)
    if is_sequence and not all(task.position for task in leaves):
        has_positions = False
    if not has_positions and not is_sequence:
        return False
    is_declared = any(task.after for task in tasks)
    try:
        levels = _levels(tasks, leaves) if has_positions else [[task] for task in leaves]
    except Unclear:
        if _links_positions(tasks):
            return True
        raise
    if is_sequence and not is_declared:
        levels = [[task] for level in levels for task in level]
    places = {task.id: n for n, level in enumerate(levels) for task in level}
    edges = [(name, task.id) for task in leaves for name in task.after]
    spans = [places[later] - places[earlier] for earlier, later in edges if earlier in places and later in places]
    if any(span < 0 for span in spans):  # the dependencies contradict the positions
        return True
    # Where dependencies lead from one position to another, they are complete for each record that has their field.
    is_linked = any(spans)
    declared = {task.id for task in leaves if is_linked and task.fields.of(Meaning.AFTER, Meaning.BEFORE)}
    _chain(levels, _closing_parents(tasks, levels), declared)
    return True


def _has_positions(tasks: list[Task]) -> bool:
    return len({tuple(task.position.values()) for task in tasks} - {()}) > 1


def _links_positions(tasks: list[Task]) -> bool:
    """Return whether a dependency leads from one position to another."""
    positions = {task.id: task.position for task in tasks if task.position}
    edges = ((task.position, positions.get(name)) for task in tasks for name in task.after)
    return any(later and earlier and later != earlier for later, earlier in edges)


def _closing_parents(tasks: list[Task], levels: list[list[Task]]) -> dict[int, list[Task]]:
    """Return the parents that are work themselves, by the level of their last descendant, whom they follow."""
    last = {task.id: n for n, level in enumerate(levels) for task in level}
    parents = {name for task in tasks if task.state != "finished" for name in task.parents}
    closing = defaultdict[int, list[Task]](list)
    for task in reversed(parents_first({task.id: task for task in tasks if task.state != "finished"})):
        if task.id not in last:
            continue
        for name in task.parents:
            last[name] = max(last.get(name, 0), last[task.id])
        if task.id in parents and not task.is_group:
            closing[last[task.id]].append(task)
    return closing


def _chain(levels: list[list[Task]], closing: dict[int, list[Task]], declared: set[str]) -> None:
    """Put the open tasks of each level after the level before, except those that have `declared` their order."""
    unfinished: list[str] = []
    finished: list[str] = []
    for n, level in enumerate(levels):
        for task in level:
            if task.state == "open" and task.id not in declared:
                task.after += unfinished + finished
        # One past the limit is enough for the refusal, and keeps the work linear.
        ended = [*level, *closing.get(n, ())]
        unfinished = [task.id for task in ended if task.state != "finished"][: MAX_TASKS + 1] or unfinished
        finished = [task.id for task in ended if task.state == "finished"][: MAX_TASKS + 1]


def _inherit_positions(tasks: list[Task]) -> None:
    """Put a record without a position into the phase of its parent."""
    live = {task.id: task for task in tasks if task.state != "finished"}
    for task in parents_first(live):
        for parent in (live[name] for name in task.parents if name in live):
            task.position = task.position or parent.position


def _levels(tasks: list[Task], leaves: list[Task]) -> list[list[Task]]:
    """Return the records of each position, in order. Raises `Unclear`."""
    keys = [*dict.fromkeys(key for task in tasks for key in task.position)]
    by_id = {task.id: task for task in tasks}
    placed = [task for task in leaves if task.position]
    # Some issues of a backlog may be called "Phase 1" and "Phase 2", and the others have nothing to do with them. But a
    # group of that name that has no children is the heading of the rows below it.
    parents = {name for task in tasks for name in task.parents}
    has_headings = any(task.is_group and task.position and task.id not in parents for task in tasks)
    is_partial = keys == [IN_TITLE] and not has_headings
    for task in leaves:
        if task.state == "open" and not task.position and not is_partial:
            raise unreadable(task.line, keys[0], "no phase or step, unlike that of other records")
        for parent in (by_id[name] for name in task.parents if name in by_id):
            if not parent.position.items() <= task.position.items():
                raise unreadable(task.line, keys[0], "another position than its parent's")
    ranks = {key: _ranks(placed, key) for key in keys}

    def place(task: Task) -> list[tuple[int, ...]]:
        return [ranks[key].get(task.position.get(key, ""), ()) for key in keys]

    return [[*level] for _, level in itertools.groupby(sorted(placed, key=place), place)]


def _ranks(tasks: list[Task], key: str) -> dict[str, tuple[int, ...]]:
    """Return what each value of a field sorts by: its number, or else its place in the file."""
    tasks = [task for task in tasks if key in task.position]
    numbers = {task.position[key]: _NUMBER.match(task.position[key]) for task in tasks}
    if all(numbers.values()):
        return {
            value: (*map(int, found[1].split(".")), *found[2].encode()) for value, found in numbers.items() if found
        }
    ranks: dict[str, tuple[int, ...]] = {}
    for value, run in itertools.groupby(tasks, lambda task: task.position[key]):
        if value in ranks:
            raise unreadable(next(run).line, key, f"{shorten(value, 80)!r}, whose place in the order is not clear")
        ranks[value] = (len(ranks),)
    return ranks
