"""Find the records that a dependency or a parent names."""

import re
from collections import Counter, defaultdict
from collections.abc import Iterator
from typing import NamedTuple

from fleettrio._util.answers import shorten
from fleettrio.runs.reading.graph import plan_error
from fleettrio.runs.reading.records.fields import Meaning, compact, is_filled, meaning_of, rank_of, spaced, unwrapped
from fleettrio.runs.reading.records.record import Record
from fleettrio.runs.reading.records.states import Progress
from fleettrio.runs.reading.records.tasks import Link, Task, normalise, scalar
from fleettrio.runs.reading.task_file import Unclear
from fleettrio.schema.runs import MAX_TASKS

_SEPARATORS = re.compile(r"[,;|\n]")
_PREFIX = re.compile(r"(?:(?:task|step|issue|story)s?[ _-]?)?#?(?=\d)")
_HARD = re.compile(r"|block.*|depend.*|requir.*|hard|fs|finishtostart|task|issue|prerequisite")
"""The types of a dependency that make a task wait."""
_SOFT = re.compile(r"relate.*|discoveredfrom|duplicate.*")
_LINK_TYPES = ("type", "dependencytype", "linktype", "relation")
_UNIQUE_FIRST = ("url", "id", "key", "identifier", "gid", "number")
"""A blocker in another repository may have the number of one in the file."""


class Target(NamedTuple):
    """What a link names. `task` is None if the file does not have it."""

    name: str
    task: Task | None
    progress: Progress | None = None
    """Its state, if the link has that."""


class Index:
    """The records of a file, by everything that may name them."""

    def __init__(self, tasks: list[Task]) -> None:
        self._by_field = {pair: task for task in reversed(tasks) for pair in task.names.items()}
        self._fields = {key for key, _ in self._by_field}
        self._shapes = {_shape(name) for _, name in self._by_field}
        self._by_id: dict[str, Task] = {}
        for (_, name), task in sorted(self._by_field.items(), key=lambda item: rank_of(item[0][0])):
            self._by_id.setdefault(_folded(name), task)
        self._by_position = defaultdict[str, list[Task]](list)
        for task in tasks:
            for key, value in task.position.items():
                # A bare number may as well be an id that the file lacks.
                self._by_position[_folded(f"{key} {value}" if value.isdecimal() else value)].append(task)
        # A name that several records share is no name.
        keys = _further_ids(tasks)
        others = [(name, task) for task in tasks for name in {*map(_folded, _other_names(task, keys))} if name]
        counts = Counter(name for name, _ in others)
        self._by_name = {name: task for name, task in others if counts[name] == 1}

    def at_position(self, name: str) -> list[Task]:
        """Return the records of a phase. One past the limit is enough for the refusal, and keeps the work linear."""
        return self._by_position.get(_folded(name), [])[: MAX_TASKS + 1]

    def by_id(self, name: str) -> Task | None:
        return self._by_id.get(_folded(name))

    def find(self, name: str) -> Task | None:
        """Return the record with this id or title, or the one that has it as a part."""
        name = _folded(name)
        number = name[prefix.end() :] if (prefix := _PREFIX.match(name)) else name
        for each in (name, number, f"{number}.0"):  # a spreadsheet may write the id 2 as 2.0
            if task := self._by_id.get(each) or self._by_name.get(each):
                return task
        if re.fullmatch(r"\S+\.\d+", number):  # 3.2 is a subtask of 3
            return self._by_id.get(number.partition(".")[0])
        return None

    def could_be_id(self, name: str) -> bool:
        """Return whether a name has the form of the file's ids, as that of a record that the export has omitted."""
        is_word = not any(map(str.isdecimal, name))  # such as "all", or the name of a library
        return not is_word and _shape(name.removeprefix("#")) in self._shapes

    def targets(self, link: Link, line: int) -> Iterator[Target]:
        """Yield what a link names. Raises `TaskFileError` if it has an unknown shape."""
        value = unwrapped(link.value)
        for each in value if isinstance(value, list) else [value]:
            if isinstance(each, Record):
                yield from self._of_object(link, each)
            elif scalar(each):
                yield from self._of_text(scalar(each))
            elif is_filled(each):
                raise plan_error(line, f"starts a record whose {link.key[:80]!r} is not a list of ids", "correct that")

    def children(self, link: Link) -> Iterator[Task]:
        """Yield the records that a list of subtasks only refers to. Its other elements are parts of the task."""
        value = unwrapped(link.value)
        if scalar(value).isdecimal():  # their number
            return
        for each in value if isinstance(value, list) else _SEPARATORS.split(scalar(value)):
            if not isinstance(each, Record):
                found = self.by_id(scalar(each))
            else:
                part = normalise(each, is_lenient=True)
                # The subtasks of each task may be numbered from 1.
                same = (self._by_field.get(pair) for pair in part.names.items() if not pair[1].isdecimal())
                found = next((task for task in same if task and part.title in ("", task.title)), None)
            if found:
                yield found

    def _of_text(self, text: str) -> Iterator[Target]:
        if task := self.find(text):  # a title may have commas
            yield Target(text, task)
            return
        for part in filter(is_filled, _SEPARATORS.split(text)):
            name = part.strip(" \t[]'\"")
            task = self.find(name)
            words = [word for word in name.split() if word not in ("and", "&", "+")]
            if not task and len(words) > 1 and all(map(self.find, words)):
                yield from (Target(word, self.find(word)) for word in words)
            else:
                yield Target(name, task)

    def _of_object(self, link: Link, value: Record) -> Iterator[Target]:
        texts = {compact(key): scalar(each) for key, each in value.items() if scalar(each)}
        kind = compact(next((texts[key] for key in _LINK_TYPES if key in texts), ""))
        if link.meaning is not Meaning.PARENT and _SOFT.fullmatch(kind):
            return
        if link.meaning is not Meaning.PARENT and not _HARD.fullmatch(kind):
            raise unreadable(value.line, link.key, f"the type {shorten(kind, 80)!r}")
        other = normalise(value, is_lenient=True)
        progress = other.status.progress if other.status.field else None
        if shared := next((key for key in _UNIQUE_FIRST if key in other.names and key in self._fields), ""):
            yield Target(other.names[shared], self._by_field.get((shared, other.names[shared])), progress)
            return
        # An edge such as {"issue_id": …, "depends_on_id": …} names both of its ends.
        ends = [scalar(each) for key, each in value.items() if _is_far_end(key, link.meaning)]
        ids = [scalar(each) for key, each in value.items() if spaced(key).endswith(" id")]
        if name := next(filter(None, (*ends, other.id, other.title, *ids)), ""):
            yield Target(name, self.find(name), progress)
        elif link.meaning is not Meaning.PARENT:
            raise unreadable(value.line, link.key, "an object without an id")


def unreadable(line: int, key: str, what: str) -> Unclear:
    """Return the error for a field that may state an order or a state, but cannot be read."""
    problem = f"starts a record whose field {key[:80]!r} has {what}"
    return Unclear(line, problem, "correct or remove that field")


def _is_far_end(key: str, meaning: Meaning) -> bool:
    return meaning_of(compact(key).removesuffix("id")) is meaning


def _further_ids(tasks: list[Task]) -> set[str]:
    """Return the fields such as "External ID" in which each record has a value of its own."""
    values = defaultdict[str, set[str]](set)
    for task in tasks:
        for key, value in task.fields.of(Meaning.OTHER):
            if spaced(key).rpartition(" ")[2] in ("id", "key", "code", "ref", "number") and scalar(value):
                values[key].add(scalar(value))
    return {key for key, found in values.items() if len(found) == len(tasks)}


def _other_names(task: Task, further_ids: set[str]) -> Iterator[str]:
    yield task.title
    for key, value in task.fields.all:
        if key in further_ids or (task.is_group and compact(key) == "epicname"):
            yield scalar(value)
    yield from task.position.values()
    yield from _ids_of_parts(task)


def _ids_of_parts(task: Task) -> Iterator[str]:
    for part in task.parts:
        if not part.id.isdecimal():  # a number counts only inside its task
            yield part.id
        yield from _ids_of_parts(part)


def _folded(name: str) -> str:
    return " ".join(name.casefold().split())


def _shape(name: str) -> str:
    """Return the form of an id, such as "a-0" for both AB-12 and XYZ-3."""
    if re.fullmatch(r"[0-9a-f-]{16,}", name):
        return "hex"
    return re.sub(r"\d+", "0", re.sub(r"[^\W\d]+", "a", name))
