"""Say what a record's fields mean. This is the only table of their names, for every format."""

import functools
import re
from collections.abc import Iterable
from enum import Enum, auto
from typing import NamedTuple

from fleettrio.runs.reading.records.record import Record


class Meaning(Enum):
    TITLE = auto()
    TOPIC = auto()
    """The title of a record that has neither a title nor a description. Otherwise it is often a category."""
    BODY = auto()
    DETAILS = auto()
    ID = auto()
    KIND = auto()
    STATUS = auto()
    PROGRESS = auto()
    """A status that may also be a percentage."""
    CATEGORY = auto()
    """What a tracker says about a status that a team has named itself."""
    COLUMN = auto()
    """A heading of any kind, which may be "Done"."""
    DONE = auto()
    """A tick, or the date of one."""
    DEFERRED = auto()
    BLOCKED = auto()
    AFTER = auto()
    BEFORE = auto()
    POSITION = auto()
    SPRINT = auto()
    """A position only if it is numbered, and the file has no other."""
    PARENT = auto()
    SUBTASKS = auto()
    """The parts of one task."""
    TASKS = auto()
    """The tasks of a phase or another group."""
    LABELS = auto()
    """Which may stand for any other field, as "phase-2" and "status: done" do."""
    OTHER = auto()


def _flags(words: str) -> str:
    forms = ("{}", "is {}", "{} at", "{} at utc", "{} on", "{} date", "date {}")
    return ", ".join(form.format(word) for word in words.split() for form in forms)


# Where a record has several fields of one meaning, the first of these names is preferred. The choice of the title is
# part of a task's key, so add names only at the end.
_NAMES = {
    Meaning.TITLE: """title, summary, task, task name, todo, subject, content, action item, name, issue, story,
        task title, issue title, story title, card name""",
    Meaning.TOPIC: "item, item name, work item, action, activity, user story, feature, feature name, deliverable",
    Meaning.BODY: "body, text",
    Meaning.DETAILS: "description, desc, details, notes, task description, card description",
    Meaning.ID: """key, identifier, number, id, n, task id, issue key, issue id, iid, #, no, task number, task no,
        task #, story id, ticket id, item id, work item id, feature id, card id, step id, phase id, gid, uuid, wbs,
        slug, url""",
    Meaning.KIND: "issue type, work item type, type, task type, item type, kind, tracker",
    Meaning.STATUS: """status, state, task status, task state, issue status, story status, current status,
        current state, workflow state, implementation status, list name""",
    Meaning.PROGRESS: "progress, % complete, % done, percent complete, percent done, done ratio",
    Meaning.CATEGORY: "status category, state category, state type",
    Meaning.COLUMN: "section column, section, column, board column, list, bucket, bucket name, resolution",
    Meaning.DONE: _flags(
        "done complete completed finished checked closed canceled cancelled archived deleted resolved implemented"
        " skipped passes"
    )
    + ", due complete, resolution date, skip, ✓, ✔, ✅",
    Meaning.DEFERRED: "deferred, is deferred, postponed, on hold",
    Meaning.BLOCKED: "blocked, is blocked",
    Meaning.AFTER: """after, blocked by, is blocked by, blocked by ids, blockers, depends on, depends on ids,
        depends on tasks, depends, dependencies, dependency, dependency ids, task dependencies, deps, dependent on,
        prerequisites, prerequisite, prereqs, predecessors, predecessor, requires, needs, waits for, waiting on,
        run after, blocked by dependencies, inward issue link blocks""",
    Meaning.BEFORE: """before, blocks, blocking, unblocks, unlocks, dependents, successors, successor, required by,
        blocking dependencies, outward issue link blocks""",
    Meaning.POSITION: """phase, phase number, stage, wave, step, step number, step no, step #, order, execution order,
        implementation order, sequence, sequence number, seq, parallel group, batch""",
    Meaning.SPRINT: """sprint, sprint number, sprint name, custom field sprint, iteration, iteration path, cycle,
        cycle number, week, milestone, milestone id, project milestone, release, fix version, fix version/s""",
    Meaning.PARENT: """parent, parent task, parent issue, parent item, parent link, part of, subtask of, epic, epic id,
        epic key, epic link, epic name, custom field epic link""",
    Meaning.SUBTASKS: "subtasks, sub issues, sub items, children, child ids, checklist",
    Meaning.TASKS: "tasks, todos, stories, user stories, issues, tickets, items, work items, features, epics, phases",
    Meaning.LABELS: "labels, label, tags",
}
_PARENT_ID = re.compile(r"parent\w*(?:id|key|number|name|title|url)")
_INNER = ("fields", "properties", "node", "content")
"""Where APIs put the fields of a record."""
_NOISE = re.compile(r"self|id|colou?r|.+ (?:urls?|id)")
_NOTHING = re.compile(r"(?i)[\s\-–—_/.\[\]]*|\(?(?:none|null|nil|n/?a|no|false|no dependenc(?:y|ies))\)?\.?")


@functools.lru_cache(maxsize=4096)
def spaced(key: str) -> str:
    """Return a field's name as words in lower case."""
    return re.sub(r"(?<=[a-z])(?=[A-Z])|[\W_]+", " ", key).strip().lower() or key


@functools.lru_cache(maxsize=4096)
def compact(key: str) -> str:
    """Return a field's name without case and separators, and without the prefix that Azure DevOps gives it."""
    return re.sub(r"[^\w#%]|_", "", key.lower().removeprefix("system.")) or key.strip("\ufe0f ")


_MEANINGS = {
    compact(name): (meaning, rank) for meaning, names in _NAMES.items() for rank, name in enumerate(names.split(","))
}


@functools.lru_cache(maxsize=4096)
def meaning_of(key: str) -> Meaning:
    if _PARENT_ID.fullmatch(name := compact(key)):
        return Meaning.PARENT
    return _MEANINGS.get(name, (Meaning.OTHER, 0))[0]


def rank_of(key: str) -> int:
    """Return a name's place among those of its meaning."""
    return _MEANINGS.get(compact(key), (Meaning.OTHER, 0))[1]


class Field(NamedTuple):
    key: str
    """The name as the file has it."""
    value: object

    @property
    def text(self) -> str:
        return plain(self.value).strip()

    @property
    def label(self) -> str:
        """The text of a value, or its name if it is an object, as the status and type of many trackers are."""
        value = unwrapped(self.value)
        if isinstance(value, Record):
            value = value.get("name", value.get("title", value))
        return plain(value).strip()


class Fields:
    """The fields of a record by their meaning, including those that an API puts one level down."""

    __slots__ = ("_by_meaning", "all", "line")

    def __init__(self, record: Record) -> None:
        inner = next((each for each in map(record.get, _INNER) if isinstance(each, Record)), Record({}, 0))
        self.line = record.line
        self.all = [Field(key, value) for key, value in (inner | record).items() if value is not inner]
        self._by_meaning: dict[Meaning, list[Field]] = {}
        for field in sorted(self.all, key=lambda field: rank_of(field.key)):
            self._by_meaning.setdefault(meaning_of(field.key), []).append(field)

    def of(self, *meanings: Meaning) -> list[Field]:
        """Return the fields that have these meanings, with the preferred names first."""
        return [field for meaning in meanings for field in self._by_meaning.get(meaning, ())]

    @property
    def labels(self) -> list[str]:
        """The labels, of which a cell may have several."""
        values = (unwrapped(field.value) for field in self.of(Meaning.LABELS))
        each_value = (each for value in values for each in (value if isinstance(value, list) else [value]))
        return [name.strip() for each in each_value for name in re.split(r"[,;|\n]", Field("", each).label)]


def is_task(keys: Iterable[str], *, is_listed: bool = False) -> bool:
    """Return whether a record with these fields is a task. It `is_listed` if it stands under a name such as `tasks`."""
    names = {compact(key) for key in keys}
    meanings = {meaning_of(name) for name in names - {"name"}}
    has_state = bool(meanings & {Meaning.STATUS, Meaning.PROGRESS, Meaning.DONE})
    if meanings & {Meaning.TITLE, Meaning.BODY}:
        return True
    # Many other things have a name or a description.
    if "name" in names and (has_state or Meaning.DETAILS in meanings):
        return True
    if "name" in names and is_listed and meanings & {Meaning.AFTER, Meaning.TASKS, Meaning.SUBTASKS}:
        return True
    if names & {"description", "taskdescription"} or Meaning.TOPIC in meanings:
        return has_state or is_listed
    return "step" in names and has_state and is_listed


def unwrapped(value: object) -> object:
    """Return a value without the object that Notion or a GraphQL connection puts around it."""
    if not isinstance(value, Record):
        return value
    if (kind := str(value.get("type"))) in value:
        return value[kind]
    return value.get("nodes", value)


def is_filled(value: object) -> bool:
    """Return whether a value says anything. People write "none" or a dash in an empty cell."""
    value = unwrapped(value)
    if isinstance(value, list):
        return any(map(is_filled, value))
    if isinstance(value, Record):
        return any(map(is_filled, value.values()))
    return not _NOTHING.fullmatch(str(value))


def plain(value: object) -> str:
    """Return the text of a value. The rich text of Jira and Notion consists of objects with a `type`."""
    if isinstance(value, list):
        is_inline = any(isinstance(each, Record) and each.get("type") == "text" for each in value)
        return ("" if is_inline else "\n").join(map(plain, value))
    if not isinstance(value, Record):
        return str(value or "").replace("\r\n", "\n")
    if (kind := str(value.get("type"))) in value or ("type" in value and "content" in value):
        return plain(value.get(kind) or value.get("content"))
    if kind == "hardBreak":
        return "\n"
    texts = {key: text for key, each in value.items() if not _NOISE.fullmatch(spaced(key)) and (text := plain(each))}
    return "; ".join(f"{key}: {text}" if len(texts) > 1 else text for key, text in texts.items())
