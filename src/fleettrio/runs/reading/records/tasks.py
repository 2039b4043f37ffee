"""Normalise a record of any format: its title, names, state, position and links."""

import itertools
import re
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import NamedTuple

from fleettrio.runs.reading.graph import Entry, State, within_limits
from fleettrio.runs.reading.records.fields import Field, Fields, Meaning, compact, is_filled, unwrapped
from fleettrio.runs.reading.records.record import Record, as_record
from fleettrio.runs.reading.records.states import Progress, Status, has_state, read_status, unknown_status
from fleettrio.runs.reading.task_file import Item

IN_TITLE = "title"
"""The key of a position that no field of its own states, as in "Step 2: Add the page"."""
_GROUPS = ("epic", "initiative", "molecule")
"""The kinds of records that only stand for others."""
_GROUPS_IF_PARENTS = ("feature", "milestone", "phase", "theme", "section", "project", "summary")
"""The kinds that are work of their own only if nothing is below them."""
_EPIC_LABEL = re.compile(r"(?i)(?:.*[:/])?\W*epic")
_EPIC_TITLE = re.compile(r"(?i)\W*epic[ -]?[\d.]*(?:[:\]]| [-–—] )")
_NUMBERED = re.compile(r"(?i)(?:step|phase|stage)[ _-]?\d{1,9}(?:\.\d{1,9})*")


class Link(NamedTuple):
    """A field that names other records."""

    meaning: Meaning
    key: str
    value: object


@dataclass(slots=True, kw_only=True)
class Task(Entry):
    """A normalised record. Its format's reader gives it its text and its key, once its order is known."""

    record: Record
    fields: Fields
    status: Status
    kind: str
    names: dict[str, str]
    """Its ids, by the compact names of their fields."""
    position: dict[str, str]
    """Its phase, step and the like, by the compact names of their fields."""
    links: list[Link]
    parts: list[Task]
    """The records inside it, which its agent does too."""
    is_group: bool
    is_group_if_parent: bool
    is_called_epic: bool
    """By its title or a label, which is no proof that other records cover its work."""
    hold: str = ""
    """Why neither it nor its children can start."""
    after: list[str] = field(default_factory=list)
    parents: list[str] = field(default_factory=list)
    after_children_of: list[str] = field(default_factory=list)

    @property
    def line(self) -> int:
        return self.record.line

    @property
    def has_dependencies(self) -> bool:
        return any(link.meaning in (Meaning.AFTER, Meaning.BEFORE) for link in self.links)


def collect(tasks: Iterable[Task]) -> list[Task]:
    """Return the tasks, or refuse a file with too many before all of it is parsed."""
    tasks, counted = itertools.tee(tasks)
    within_limits(counted)
    return [*tasks]


def normalise(record: Record, *, is_lenient: bool = False, has_blockers: bool = False) -> Task:
    """Return a record as a task. An unknown state raises `TaskFileError` or, if `is_lenient`, leaves the record out.

    `has_blockers` says that its format has found some, outside the usual fields.
    """
    fields = Fields(record)
    title = next((each.text for each in title_fields(fields)), "")
    links = _links(fields)
    has_blockers |= any(link.meaning is Meaning.AFTER for link in links)
    parts = [normalise(each, is_lenient=True) for part in part_fields(fields) for each in _records(part, record.line)]
    status = read_status(fields, title or record.prose("text"))
    if parts and not has_state(fields) and all(part.state == "finished" for part in parts):
        status = Status(Progress.FINISHED)
    if status.progress is Progress.UNKNOWN and not is_lenient:
        raise unknown_status(status, record.line)
    names = {compact(each.key): name for each in fields.of(Meaning.ID) if (name := scalar(each.value))}
    kinds = [each.label for each in fields.of(Meaning.KIND) if each.label]
    groups = [kind for kind in kinds if kind.lower() in _GROUPS]
    is_called_epic = _is_called_epic(fields, title)
    own_id = next(iter(names.values()), "")
    return Task(
        Item(record.line, ""),
        title,
        "",
        _state(status.progress, has_blockers=has_blockers, is_group=bool(groups)),
        own_id,
        record=record,
        fields=fields,
        status=status,
        kind=next(iter(groups + kinds), ""),
        names=names,
        position=_position(fields, title, own_id),
        links=links,
        parts=parts,
        is_group=bool(groups),
        is_group_if_parent=any(kind.lower() in _GROUPS_IF_PARENTS for kind in kinds) or is_called_epic,
        is_called_epic=is_called_epic,
        hold="deferred" if status.progress is Progress.DEFERRED else "",
    )


def title_fields(fields: Fields) -> list[Field]:
    """Return the field that has the title, if there is one."""
    if titles := fields.of(Meaning.TITLE):
        return titles[:1]
    if fields.of(Meaning.BODY) or any("description" in compact(each.key) for each in fields.of(Meaning.DETAILS)):
        return []
    # As in {"step": "Add the table"}.
    worded = [each for each in fields.of(Meaning.POSITION) if not re.fullmatch(r"[\d.]*", scalar(each.value))]
    return [*fields.of(Meaning.TOPIC), *worded][:1]


def part_fields(fields: Fields) -> list[Field]:
    """Return the fields that hold records. Under a name such as `features`, strings are only a description."""
    lists = [each for each in fields.of(Meaning.SUBTASKS) if isinstance(unwrapped(each.value), list)]
    return lists + task_fields(fields)


def task_fields(fields: Fields) -> list[Field]:
    """Return the fields that make a record a phase or another group of tasks."""
    found = []
    for each in fields.of(Meaning.TASKS):
        if not isinstance(values := unwrapped(each.value), list) or not values:
            continue
        if isinstance(values[0], Record) or compact(each.key) == "tasks":
            found.append(each)
    return found


def scalar(value: object) -> str:
    """Return a string or a number as text, and any other value as nothing. An id may be 0."""
    return "" if isinstance(value, bool) or not isinstance(value, str | int) else str(value).strip()


def _is_called_epic(fields: Fields, title: str) -> bool:
    return bool(_EPIC_TITLE.match(title)) or any(map(_EPIC_LABEL.fullmatch, fields.labels))


def _records(part: Field, line: int) -> list[Record]:
    values = unwrapped(part.value)
    return [as_record(each, line) for each in values] if isinstance(values, list) else []


def _links(fields: Fields) -> list[Link]:
    meanings = (Meaning.AFTER, Meaning.BEFORE, Meaning.PARENT, Meaning.SUBTASKS, Meaning.TASKS)
    return [Link(meaning, *each) for meaning in meanings for each in fields.of(meaning) if is_filled(each.value)]


def _state(progress: Progress, *, has_blockers: bool, is_group: bool) -> State:
    if progress is Progress.FINISHED:
        return "finished"
    if is_group:
        return "postponed"
    # A blocked record can be ordered only if it says what it waits for.
    is_ordered = progress is Progress.BLOCKED and has_blockers
    return "open" if progress is Progress.OPEN or is_ordered else "postponed"


def _position(fields: Fields, title: str, own_id: str) -> dict[str, str]:
    filled = (each for each in fields.of(Meaning.POSITION) if is_filled(each.value))
    found = {compact(each.key): scalar(each.value) or each.label for each in filled}
    if not found and (numbered := _NUMBERED.match(title) or _NUMBERED.fullmatch(own_id)):
        return {IN_TITLE: numbered[0]}
    return found
