"""Take positions from numbered sprints, labels, titles or priorities, in a file that has no field for them.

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
_TITLE = re.compile(r"(?i)\[?(?!bug|issue|ticket|p\d)([a-z]*) ?(\d{1,9}(?:[.-]\d{1,9})*)\b")
"""A start such as "Month 2:", "D1-2" or "3.". "AB-12" and "Bug 7" are ids, and "P1" is a priority."""
_SENTENCE = re.compile(r"(?:\w+ )?\d+(?: \w|$)")
"""A start such as "Fix 2 tests", whose number is no label."""
_CLASSES = 3
"""So few records may each have another priority by chance."""
_LAST = "999999999"

type _Numbers = tuple[str, dict[str, str]]
"""A field, and its value for each id."""


def imply_positions(tasks: list[Task], leaves: list[Task]) -> None:
    """Give the leaves their positions, if the open ones have several. Raises `Unclear`."""
    leaves = [task for task in leaves if task.state != "postponed"]
    found = _by_sprints(tasks, leaves)
    # An empty field for dependencies says that there are none.
    is_declared = any(task.after or task.fields.of(Meaning.AFTER, Meaning.BEFORE) for task in tasks)
    if not found and not is_declared:
        found = _by_titles(leaves) or _by_priorities(leaves)
    if not found:
        return
    key, numbers = found
    for task in tasks:
        task.position = {key: numbers[task.id] or _LAST} if task.id in numbers else {}


def _by_sprints(tasks: list[Task], leaves: list[Task]) -> _Numbers | None:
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


def _sprints(tasks: list[Task], leaves: list[Task]) -> Iterator[_Numbers]:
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


def _by_titles(leaves: list[Task]) -> _Numbers | None:
    by_word = defaultdict[str, dict[str, str]](dict)
    for task in leaves:
        if (found := _TITLE.match(task.title)) and not _SENTENCE.match(task.title):
            by_word[found[1].lower()][task.id] = found[2].replace("-", ".")
    for numbers in by_word.values():
        is_usual = 2 * len(numbers) > len(leaves)
        if is_usual and len({*numbers.values()}) > 1:
            return IN_TITLE, {task.id: numbers.get(task.id, "") for task in leaves}
    return None


def _by_priorities(leaves: list[Task]) -> _Numbers | None:
    """Return the priorities if they count the records from 1, rather than put them into a few classes."""
    fields = ((task, field) for task in leaves for field in task.fields.all)
    numbers = {task.id: scalar(field.value) for task, field in fields if compact(field.key) == "priority"}
    is_count = {*numbers.values()} == {str(n) for n in range(1, len(leaves) + 1)}
    return ("priority", numbers) if is_count and len(leaves) > _CLASSES else None
