"""Apply the rules of order that all formats share to the normalised records of a file."""

import itertools

from fleettrio._util.answers import shorten
from fleettrio.runs.reading.graph import warning
from fleettrio.runs.reading.records.doubts import check_beside, check_fields, check_texts
from fleettrio.runs.reading.records.families import follow_families
from fleettrio.runs.reading.records.fields import Field, Meaning, compact, is_filled
from fleettrio.runs.reading.records.holders import TaskList
from fleettrio.runs.reading.records.links import Index, unreadable
from fleettrio.runs.reading.records.order import follow_links, follow_parts, follow_positions
from fleettrio.runs.reading.records.states import Progress
from fleettrio.runs.reading.records.tasks import Task, scalar, task_fields
from fleettrio.runs.reading.task_file import Unclear

_PARALLEL = ("parallel", "parallelizable", "parallelsafe", "canparallel", "canrunparallel", "canruninparallel")
_SEQUENTIAL = ("sequential", "sequentially", "serial", "ordered", "inorder")


def arrange(tasks: list[Task], source: TaskList, *, is_sequence: bool = False) -> tuple[list[Task], list[str]]:
    """Give each task its predecessors. Return the open blockers that the file lacks, and warnings.

    Raises `Unclear` if the file may have an order or a state that has not been read.
    """
    for n, task in enumerate(tasks, 1):
        task.id = task.id or f"record {n}"
    index = Index(tasks)
    outside = follow_links(tasks, index)
    fields = [*(Field(*each) for each in source.beside.items()), *(each for task in tasks for each in task.fields.all)]
    is_sequence = is_sequence or source.is_sequence or any(map(_asks_for_sequence, fields))
    is_ordered = is_sequence or any(task.after for task in tasks)
    has_phases = follow_positions(tasks, is_sequence=is_sequence)
    warnings = follow_parts(tasks, index)
    if not (has_phases or any(task.after for task in tasks)):
        _check_groups(tasks)
    _check_epics(tasks)
    _check_stories(tasks)
    if not is_ordered:
        check_texts(tasks, index)
    check_fields(tasks, index, is_ordered=is_ordered)
    check_beside(source.beside, tasks, index, is_ordered=is_ordered)
    held = follow_families([*tasks, *outside])
    return outside, [*held, *warnings, *_forget_absent([*tasks, *outside])]


def left_out(tasks: list[Task]) -> list[str]:
    """Return a warning that names the records that are not sent because of their own status or kind."""
    names = []
    for task in tasks:
        if task.state != "postponed" or (task.status.progress is Progress.OPEN and not task.is_group):
            continue
        name = shorten(task.title or task.id, 40)
        cause = (task.kind or "group") if task.status.progress is Progress.OPEN else task.status.word
        names.append(f"{name} in line {task.line} ({cause})")
    return warning("left out, because of their status or type:", names)


def with_parents(task: Task, by_id: dict[str, Task]) -> str:
    """Return what a task's parents say, since it may have little more than a title."""
    parents = (by_id[name] for name in dict.fromkeys(task.parents) if name in by_id)
    texts = ((each.title, *(field.text for field in each.fields.of(Meaning.BODY, Meaning.DETAILS))) for each in parents)
    return "\n".join("This task is only one part of: " + "\n".join(filter(None, text)) for text in texts)


def _asks_for_sequence(field: Field) -> bool:
    name = compact(field.key)
    if name in _PARALLEL:
        return field.value not in (None, "") and not is_filled(field.value)
    if name in _SEQUENTIAL:
        return is_filled(field.value)
    return name.endswith(("mode", "execution", "strategy")) and scalar(field.value).lower() in _SEQUENTIAL


def _check_groups(tasks: list[Task]) -> None:
    """Refuse to run groups of tasks beside each other, since nothing says that they are independent."""
    parents = {name for task in tasks for name in task.parents}
    ready = [task for task in tasks if task.state == "open"]
    for task in ready if len(ready) > 1 else ():
        if task.id not in parents and (lists := task_fields(task.fields)):
            raise unreadable(task.line, lists[0].key, "further tasks, in a file that gives its groups no order")


def _check_epics(tasks: list[Task]) -> None:
    """Refuse to send an epic beside the records that may be its children."""
    parents = {name for task in tasks for name in task.parents}
    ready = [task for task in tasks if task.state == "open" and task.id not in parents]
    epics = [task for task in ready if task.is_called_epic and not task.parts]
    has_orphans = any(not (task.is_called_epic or task.parents) for task in ready)
    if epics and has_orphans:
        raise Unclear(epics[0].line, "starts an epic, and no field says which records are part of it", "remove it")


def _check_stories(tasks: list[Task]) -> None:
    """Refuse to send stories beside their tasks, where only the order of the rows says what belongs together."""
    if any(task.parents for task in tasks):
        return
    stories = [(task, below) for task, below in itertools.pairwise(tasks) if _is_one_of(task, "story", "userstory")]
    is_outline = len(stories) > 1 and all(_is_one_of(below, "task", "subtask") for _, below in stories)
    if is_outline and any(story.state == "open" for story, _ in stories):
        problem = "starts a story, and no field says which of the tasks below are part of it"
        raise Unclear(stories[0][0].line, problem, "name the parent of each task")


def _is_one_of(task: Task, *kinds: str) -> bool:
    return any(compact(name) in kinds for name in (task.kind, *task.fields.labels))


def _forget_absent(tasks: list[Task]) -> list[str]:
    """Remove the dependencies on ids that no record has, and return a warning about them."""
    known = {task.id for task in tasks}
    absent = []
    for task in tasks:
        if task.state == "open":
            absent += [f"{name} (before {task.id})" for name in task.after if name not in known]
        task.after = [name for name in task.after if name in known]
    return warning("taken as finished, because the file does not have them:", absent)
