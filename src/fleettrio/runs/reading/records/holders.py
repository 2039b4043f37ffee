"""Find the list of tasks among the top-level values of a file. Functions raise `Unclear`."""

import itertools
import re
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from fleettrio.runs.reading.graph import named
from fleettrio.runs.reading.records.fields import Fields, Meaning, compact, is_task, plain, spaced
from fleettrio.runs.reading.records.record import Record, as_record
from fleettrio.runs.reading.records.states import has_state, says_done
from fleettrio.runs.reading.records.tasks import task_fields
from fleettrio.runs.reading.task_file import Unclear

_SEQUENCE = re.compile(
    r"(?:(?:implementation|execution|development|migration|project|build|plan) )?"
    r"(?:steps|phases|stages|waves|milestones|sprints|plan|sequence)"
)
"""The names of lists whose elements follow each other."""
_TASKS = re.compile(r"tasks|todos|issues|items|cards|tickets|stories|user stories|work items|backlog")
_ENVELOPE = re.compile(r"data|results|records|nodes|edges|value")
_NO_TASKS = re.compile(
    r"(?:\w+ )?(?:milestones|phases|stages|waves|sprints|epics|projects|sections|lists|columns|labels|members|agents"
    r"|risks|risk register|decisions|assumptions|constraints|questions|notes|references|sources|links|goals|metrics"
    r"|criteria|history|log)"
)
"""The lists that describe the tasks beside them."""
_BOOKKEEPING = re.compile(r"format|branch(?:name)?|pageinfo|meta(?:data)?|schema|names|expand")
"""What an agent does not need. Its branch is not its choice."""


class TaskList(NamedTuple):
    records: Iterable[Record]
    key: str = ""
    """The name under which it stands."""
    beside: Record = Record({}, 0)
    """The other fields of the objects around it."""

    @property
    def is_sequence(self) -> bool:
        return bool(_SEQUENCE.fullmatch(spaced(self.key)))

    @property
    def remarks(self) -> str:
        """The text beside the list, which each of its tasks needs."""
        texts = {key: plain(value).strip() for key, value in self.beside.items() if _is_remark(key, value)}
        return "\n".join(f"{spaced(key)} of the file: {text}" for key, text in texts.items() if text)


class _Candidate(NamedTuple):
    key: str
    value: object
    records: list[Record]

    @property
    def has_tasks_inside(self) -> bool:
        return any(_is_group(record) for record in self.records)


def find_list(head: list[Record], rest: Iterator[Record]) -> TaskList:
    """Return the top-level records, or those inside a single object."""
    unclear = Unclear(0, "its JSON or YAML is not one list of records with a title", "give each task a title")
    if len(head) == 1 and not (fields := Fields(head[0])).of(Meaning.BODY):
        found = [*_candidates(head[0])]
        is_titled = "title" in head[0]
        if is_titled or has_state(fields):  # strings are then the steps of this one task
            found = [each for each in found if not _has_only_texts(each.value)]
        for pattern in (_TASKS, _SEQUENCE, _ENVELOPE):
            known = [each for each in found if pattern.fullmatch(spaced(each.key))]
            chosen = next((each for each in known if each.records), known[0] if known else None)
            if chosen and (chosen.records or not is_titled):
                return _checked(head[0], chosen, found)
        is_one_task = is_titled or (not found and is_task(_keys_of_texts(fields)))
        if len(found) == 1 and not is_one_task and _may_be_work(found[0].key):
            return _checked(head[0], found[0], found)
        if not is_one_task:
            raise unclear
    if head and not any(_is_task(record, is_listed=False) for record in head):
        raise unclear
    return TaskList(itertools.chain(head, rest))


def _keys_of_texts(fields: Fields) -> list[str]:
    """Return the keys that could make a file's only object a task. Any configuration has a description."""
    return [key for key, value in fields.all if key != "description" and not isinstance(value, list)]


def list_under(root: Record, holder: Record, key: str) -> TaskList:
    """Return the list that a format has under a known key of `holder`, which is `root` or an object inside it."""
    return _checked(root, _Candidate(key, holder[key], holder.records(key)), [*_candidates(root)])


def _checked(root: Record, chosen: _Candidate, found: list[_Candidate]) -> TaskList:
    """Return a list, unless the file has tasks outside it."""
    others = [each.key for each in found if each.value is not chosen.value and _has_other_tasks(each)]
    if others:
        names = named([repr(key) for key in (chosen.key, *others)])
        raise Unclear(0, f"it has several lists that may be tasks: {names}", "keep one of them")
    return TaskList(chosen.records, chosen.key, Record(dict(_beside(root, chosen.value)), root.line))


def _has_other_tasks(other: _Candidate) -> bool:
    name = spaced(other.key)
    if not other.records or _is_finished(other.key):
        return False
    if other.has_tasks_inside:
        return True
    if _NO_TASKS.fullmatch(name):
        return False
    fields = Fields(other.records[0])
    is_only_named = {compact(key) for key, _ in fields.of(Meaning.TITLE, Meaning.BODY)} == {"name"}
    return has_state(fields) or not is_only_named or bool(_TASKS.fullmatch(name))


def _candidates(parent: Record) -> Iterator[_Candidate]:
    """Yield the lists in an object, and in the objects inside it, that may be tasks."""
    for key, value in parent.items():
        name = spaced(key)
        is_listed = bool(_TASKS.fullmatch(name) or _SEQUENCE.fullmatch(name))
        if isinstance(value, Record) and is_listed and (records := _keyed(value)):
            yield _Candidate(key, value, records)
        elif isinstance(value, Record):
            yield from _candidates(value)
        elif not isinstance(value, list):
            continue
        elif not value and (_TASKS.fullmatch(name) or _ENVELOPE.fullmatch(name)):
            yield _Candidate(key, value, [])
        elif value and isinstance(value[0], Record):
            if _is_task(value[0], is_listed=is_listed) or _is_group(value[0]):
                yield _Candidate(key, value, [as_record(each, parent.line) for each in value])
        elif value and name in ("tasks", "todos", "steps") and _is_only_list(parent, value):
            yield _Candidate(key, value, [as_record(each, parent.line) for each in value])


def _keyed(mapping: Record) -> list[Record]:
    """Return the tasks of an object that has them under their ids."""
    records = [Record({"id": key} | each, each.line) for key, each in mapping.items() if isinstance(each, Record)]
    is_complete = len(records) == len(mapping) and all(_is_task(each, is_listed=True) for each in records)
    return records if is_complete else []


def _is_only_list(parent: Record, texts: list[object]) -> bool:
    """Return whether a list has only strings, and nothing beside it could be another list of tasks."""
    has_others = any(isinstance(value, list | Record) and value is not texts for value in parent.values())
    return not has_others and _has_only_texts(texts)


def _has_only_texts(value: object) -> bool:
    return isinstance(value, list) and bool(value) and all(isinstance(each, str) for each in value)


def _is_task(record: Record, *, is_listed: bool) -> bool:
    return is_task((key for key, _ in Fields(record).all), is_listed=is_listed)


def _is_group(record: Record) -> bool:
    """Return whether a record has other records inside it, and not just their ids."""
    lists = (field.value for field in task_fields(Fields(record)))
    return any(isinstance(each, list) and isinstance(each[0], Record) for each in lists)


def _beside(parent: Record, tasks: object) -> Iterator[tuple[str, object]]:
    for key, value in parent.items():
        if isinstance(value, Record) and value is not tasks and _holds(value, tasks):
            yield from _beside(value, tasks)
        elif value is not tasks:
            yield key, value


def _holds(parent: Record, tasks: object) -> bool:
    return any(value is tasks or (isinstance(value, Record) and _holds(value, tasks)) for value in parent.values())


def _may_be_work(key: str) -> bool:
    """Return whether a file's only list may be its tasks. Epics are, if nothing else is."""
    return key == "epics" or not (_is_finished(key) or _NO_TASKS.fullmatch(spaced(key)))


def _is_remark(key: str, value: object) -> bool:
    return isinstance(value, str | list | Record) and not _BOOKKEEPING.fullmatch(compact(key)) and not _is_finished(key)


def _is_finished(key: str) -> bool:
    """Return whether a list has a name such as "completed tasks"."""
    return says_done(spaced(key).partition(" ")[0])
