"""Take positions from numbered sprints, labels or titles, in a file that has no field for them.

These are weaker than phases. A record without a number comes last, and one that is left out holds nothing back.
"""

import re
from collections import defaultdict
from collections.abc import Iterator

from fleettrio._util.answers import shorten
from fleettrio.runs.reading.records.fields import Meaning, compact, is_filled
from fleettrio.runs.reading.records.links import unreadable
from fleettrio.runs.reading.records.states import Progress, progress_of
from fleettrio.runs.reading.records.tasks import IN_TITLE, Task, scalar

_NUMBER = r"(\d{1,9}(?:\.\d{1,9})*)"
_PERIOD = r"sprint|iteration|cycle|week|milestone|release|wave|phase|stage"
_SPRINT = re.compile(rf"(?i)(?:(?:{_PERIOD})[\W_]*|^(?!.*\d{{4}}))[a-z]?{_NUMBER}")
"""A name such as "2", "v1.2" or "Shop Sprint 2", but no date."""
_LABEL = re.compile(rf"(?i)(?:{_PERIOD})[\W_]*[a-z]?\d")
_TITLE = re.compile(rf"(?i)\[?(?!bug|issue|ticket)([a-z]+ |[mst]|){_NUMBER}\b")
"""A start such as "Month 2:", "M1:", "3." or "Story 1.2". "AB-12" and "Bug 7" are ids, and "P1" is a priority."""
_LAST = "999999999"


def imply_positions(tasks: list[Task], leaves: list[Task]) -> None:
    """Give the leaves their positions, if the open ones have several. Raises `Unclear`."""
    leaves = [task for task in leaves if task.state != "postponed"]
    key, numbers = _by_sprints(tasks, leaves) or _by_titles(tasks, leaves) or ("", {})
    for task in tasks if key else ():
        task.position = {key: numbers[task.id] or _LAST} if task.id in numbers else {}


def _by_sprints(tasks: list[Task], leaves: list[Task]) -> tuple[str, dict[str, str]] | None:
    ready = [task for task in leaves if task.state == "open"]
    for key, names in _sprints(tasks, leaves):
        if len({names[task.id] for task in ready} - {""}) < 2:
            continue
        # Jira also lists the earlier sprints, which did not finish the record.
        numbers = {each: "".join(_SPRINT.findall(name)[-1:]) for each, name in names.items()}
        unnumbered = next((task for task in ready if names[task.id] and not numbers[task.id]), None)
        if not unnumbered:
            return key, numbers
        if not any(task.after for task in tasks):
            name = shorten(names[unnumbered.id], 80)
            raise unreadable(unnumbered.line, key, f"{name!r}, whose place in the order is not clear")
    return None


def _sprints(tasks: list[Task], leaves: list[Task]) -> Iterator[tuple[str, dict[str, str]]]:
    """Yield each field that may name sprints, with the name for each leaf."""
    by_id = {task.id: task for task in tasks}
    for key in dict.fromkeys(field.key for task in tasks for field in task.fields.of(Meaning.SPRINT)):
        yield key, {task.id: _sprint(task, key, by_id) for task in leaves}
    yield "labels", {task.id: next(filter(_LABEL.match, task.fields.labels), "") for task in leaves}


def _sprint(task: Task, key: str, by_id: dict[str, Task]) -> str:
    """Return the name of a record's sprint, or of its parent's. That of the backlog is empty."""
    family = (task, *(by_id[name] for name in task.parents if name in by_id))
    fields = (field for each in family for field in each.fields.of(Meaning.SPRINT) if field.key == key)
    name = next((scalar(field.value) or field.label for field in fields if is_filled(field.value)), "")
    if compact(key) == "iterationpath":  # which starts with the project's name
        name = name.partition("\\")[2]
    is_backlog = name != "0" and progress_of(name) in (Progress.OPEN, Progress.DEFERRED)
    return "" if is_backlog else name


def _by_titles(tasks: list[Task], leaves: list[Task]) -> tuple[str, dict[str, str]] | None:
    if any(task.after for task in tasks):  # the numbers are then only names
        return None
    by_word = defaultdict[str, dict[str, str]](dict)
    for task in leaves:
        if found := _TITLE.match(task.title):
            by_word[found[1].lower()][task.id] = found[2]
    for numbers in by_word.values():
        is_usual = 2 * len(numbers) > len(leaves)
        if is_usual and len({*numbers.values()}) > 1:
            return IN_TITLE, {task.id: numbers.get(task.id, "") for task in leaves}
    return None
