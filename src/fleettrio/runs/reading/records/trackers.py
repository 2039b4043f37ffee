"""Read the plans of Task Master, beads and Ralph, and those that have the same fields."""

import contextlib
import itertools
import json
import math
import re
import textwrap
import time
from collections.abc import Container, Iterable
from datetime import datetime
from pathlib import Path

from fleettrio._util.files import read_regular
from fleettrio.runs.reading.graph import Entry, Reading, named, plan_error, plan_item, warning, words_of
from fleettrio.runs.reading.records.arranging import arrange, left_out, with_parents
from fleettrio.runs.reading.records.fields import is_filled
from fleettrio.runs.reading.records.holders import TaskList, list_under
from fleettrio.runs.reading.records.record import NOT_TEXT, Record
from fleettrio.runs.reading.records.states import Progress, is_withdrawn
from fleettrio.runs.reading.records.tasks import Task, collect, normalise, part_fields, scalar, title_fields
from fleettrio.runs.reading.task_file import Item, Unclear, as_title

_CONTENT = {
    "description": "",
    "details": "Details",
    "design": "Design",
    "steps": "Steps",
    "acceptanceCriteria": "Acceptance criteria",
    "acceptance_criteria": "Acceptance criteria",
    "testStrategy": "Test strategy",
}
"""The fields that say what a task is, with their labels. Only these, the title and the subtasks make its key."""
_KNOWN = frozenset({"id", "priority", "passes", "status", "dependsOn", "notes", *_CONTENT})
_BOOKKEEPING = _KNOWN | {"dependencies", "complexity", "recommendedSubtasks", "expansionPrompt", "updatedAt"}
_UNSENT_OF_SUBTASKS = _BOOKKEEPING | {"parentId", "parentTaskId"}
_PROGRESS = re.compile(r"<info added on [^<>]*>.*", re.DOTALL)
"""The progress notes that Task Master appends to a task's details."""
_NOT_WORK = ("gate", "merge-request", "message", "agent", "role", "rig")
_FAILURE = re.compile(r"(?i)fail|reject|won'?t ?fix|cancel|abandon|abort|block|error|timeout")


def read_tracker(head: list[Record], rest: Iterable[Record], path: str, file: Path | None) -> Reading | None:
    """Return the plan that objects are, or None if those of `head` have no tracker's keys."""
    foreign = [record for record in head if not record.keys() & {"text", "body", "iid"}]
    if any("issue_type" in record and "id" in record for record in foreign):
        return _beads(itertools.chain(head, rest), path)
    if any("passes" in record for record in foreign):
        return _ralph(TaskList(itertools.chain(head, rest)), path)
    if len(head) != 1 or not foreign:
        return None
    root = head[0]
    for key in root:
        if key == "userStories" or _has_records(root, key, {"passes"}):
            return _ralph(list_under(root, root, key), path)
    tags = {name: tag for name, tag in root.items() if isinstance(tag, Record) and "tasks" in tag}
    if _has_records(root, "tasks", {"status", "dependencies", "details", "testStrategy", "subtasks"}):
        tags = {"master": root}
    is_known = (not tag["tasks"] or _has_records(tag, "tasks", {"title", *_CONTENT}) for tag in tags.values())
    return _task_master(root, tags, path, file) if any(is_known) else None


def tracker_words(task: Task) -> str:
    """Return what identifies a tracker's record."""
    return _words(task.record) or words_of(task.title)


def _words(record: Record) -> str:
    subtasks = record.get("subtasks")
    if isinstance(subtasks, list) and all(isinstance(each, str) for each in subtasks):
        parts = [Record({"title": each}, record.line) for each in subtasks]
    else:
        parts = record.records("subtasks")
    fields = (each.prose(key) for each in (record, *parts) for key in ("title", *_CONTENT) if key in each)
    return words_of("\n".join(_PROGRESS.sub("", text) for text in fields))


def _has_records(parent: Record, key: str, fields: set[str]) -> bool:
    """Return whether `key` is a list in which an object has one of the fields."""
    value = parent.get(key)
    return isinstance(value, list) and any(isinstance(each, Record) and fields & each.keys() for each in value)


def _task_master(root: Record, tags: dict[str, Record], path: str, file: Path | None) -> Reading:
    filled = [name for name, tag in tags.items() if tag["tasks"]] or [*tags]  # a new project has an empty `master`
    default = filled[0] if len(filled) == 1 else "master"
    current = name if (name := _current_tag(file)) in tags and name != "master" else default
    if current == "master" and current not in filled:
        names = named([*map(repr, filled)])
        if any(tag["tasks"] and "metadata" not in tag for tag in tags.values()):  # phases, rather than tags
            raise Unclear(0, f"it has several lists of tasks: {names}", "keep one of them")
        problem = f"starts a file with several tags, and no task in master: {names}"
        raise plan_error(root.line, problem, "choose one with `task-master use-tag`")
    tag = tags[current]
    without_others = Record({key: value for key, value in root.items() if key == current or key not in tags}, root.line)
    source = list_under(without_others, tag, "tasks")
    reading = _reading("taskmaster", collect(map(normalise, source.records)), source, path, _BOOKKEEPING)
    others = [repr(name) for name in filled if name != current and tags[name]["tasks"]]
    reading.warnings[:0] = warning(f"only the tag {current!r} is read, and not", others)
    if current != default and default in tags:  # a stored run may have these
        stored = [Entry(Item(0, ""), "", _words(each), "postponed") for each in tags[default].records("tasks")]
        reading.entries = [*reading.entries, *stored]
    return reading


def _current_tag(file: Path | None) -> str:
    with contextlib.suppress(OSError, ValueError, LookupError, TypeError):  # Task Master ignores a damaged file too
        return str(json.loads(read_regular(file.parent / "../state.json", 2**20))["currentTag"]) if file else ""
    return ""


def _beads(records: Iterable[Record], path: str) -> Reading:
    tasks = collect(_bead(record) for record in records if record.get("_type", "issue") == "issue")
    failed = {
        task.id for task in tasks if task.state == "finished" and _FAILURE.search(task.record.text("close_reason"))
    }
    for task in tasks:
        for other in _linked(task.record, "conditional-blocks"):
            if other not in failed:
                task.hold = f"if {other} fails"
    ready = [task for task in tasks if task.state == "open"]
    unordered = [
        task.id for task in ready if task.record.get("dependency_count") and not task.record.get("dependencies")
    ]
    # An export has many fields for the tool's own use. A file that only resembles one has few.
    unsent = {key for task in tasks if "created_at" in task.record for key in task.record} | _BOOKKEEPING
    reading = _reading("beads", tasks, TaskList(()), path, unsent | {"issue_type"})
    reading.warnings += warning("`bd export` includes dependencies, but this file omits those of", unordered)
    return reading


def _bead(record: Record) -> Task:
    """Return a bead as a task. Its dependencies have types, of which only four hold anything back."""
    typed = [key for key in ("dependencies", "dependents") if _has_records(record, key, {"type", "dependency_type"})]
    common = {key: value for key, value in record.items() if key not in typed}
    if record.get("status") == "pinned":  # which blocks nothing
        common["status"] = "closed"
    task = normalise(Record(common, record.line), has_blockers="dependencies" in typed)
    task.record = record
    task.id = record.text("id")
    task.is_group_if_parent = False  # a feature is work like any other
    task.after = _linked(record, "blocks")
    task.parents = _linked(record, "parent-child")
    task.after_children_of = _linked(record, "waits-for")
    if record.get("is_template") or _is_deferred(record):
        task.hold = "deferred"
    is_work = task.kind not in _NOT_WORK and not any(map(record.get, ("pinned", "ephemeral", "is_template")))
    if task.state == "open" and not is_work:
        task.state = "postponed"
    return task


def _linked(bead: Record, kind: str) -> list[str]:
    if not _has_records(bead, "dependencies", {"type", "dependency_type"}):
        return []
    links = (link for link in bead.records("dependencies") if kind in (link.get("type"), link.get("dependency_type")))
    return [link.text("depends_on_id") or link.text("id") for link in links]


def _is_deferred(bead: Record) -> bool:
    try:
        return bool((until := bead.text("defer_until")) and datetime.fromisoformat(until).timestamp() > time.time())
    except ValueError:
        raise bead.invalid("defer_until", "a time") from None


def _ralph(source: TaskList, path: str) -> Reading:
    tasks = collect(map(_story, source.records))
    has_field = any(task.record.get("dependsOn") is not None for task in tasks)
    if has_field or any(task.has_dependencies for task in tasks):
        return _reading("ralph", tasks, source, path, _KNOWN)
    # Ralph takes one story at a time, by priority, and needs no ids for that.
    has_priorities = any(is_filled(task.record.get("priority")) for task in tasks)
    has_repeated_ids = len({task.id for task in tasks}) < len(tasks)
    for task in tasks:
        if has_priorities:
            task.position = {}
        if has_repeated_ids:
            task.id = ""
    return _reading("ralph", sorted(tasks, key=_priority), source, path, _KNOWN, is_sequence=True)


def _story(record: Record) -> Task:
    if not isinstance(record.get("passes"), bool | None):
        raise record.invalid("passes", "true or false")
    task = normalise(record)
    is_finished = task.status.progress is Progress.FINISHED
    if is_finished and record.get("passes") is False and not is_withdrawn(task.status):
        task.state = "open"  # the work is there, but Ralph goes on until it passes
    return task


def _priority(task: Task) -> float:
    text = scalar(task.record.get("priority")).lower()
    if number := re.fullmatch(r"p?(-?\d+(?:\.\d+)?)", text):
        return float(number[1])
    return {"critical": 0, "high": 1, "medium": 2, "low": 3}.get(text, math.inf)


def _reading(
    name: str, tasks: list[Task], source: TaskList, path: str, unsent: Container[str], *, is_sequence: bool = False
) -> Reading:
    """Return a tracker's tasks. People add fields of their own, which the agent gets unless they are `unsent`."""
    outside, warnings = arrange(tasks, source, is_sequence=is_sequence)
    by_id = {task.id: task for task in tasks}
    remarks = source.remarks
    for task in tasks:
        task.words = tracker_words(task)
        if task.state == "open":
            context = "\n\n".join(filter(None, (with_parents(task, by_id), remarks)))
            task.item = plan_item(task.line, _text(task, unsent), NOT_TEXT.sub("\ufffd", context), path)
        elif task.state == "finished":
            task.after = []  # a closed blocker passes on no order
    for task in tasks:
        task.title = as_title(task.item.text)
    unusual = [task for task in tasks if not (name == "beads" and task.is_group)]  # every plan of beads has epics
    return Reading(name, [*tasks, *outside], left_out(unusual) + warnings)


def _text(task: Task, unsent: Container[str]) -> str:
    if not (own := _description(task)):
        raise plan_error(task.line, "starts a task without a title or a description", "give it one")
    listed = "\n".join(map(_as_item, task.parts))
    extras = _paragraphs(task.record, *_extras(task, unsent), "notes", "id")
    return "\n\n".join(filter(None, (own, listed and f"Subtasks:\n{listed}", extras)))


def _extras(task: Task, unsent: Container[str]) -> list[str]:
    shown = {field.key for field in (*title_fields(task.fields), *part_fields(task.fields))}
    return [key for key in task.record if key not in unsent and key not in shown]


def _as_item(part: Task) -> str:
    if part.state != "open" and part.status.progress is not Progress.UNKNOWN:
        return f"- [x] {part.title or _description(part)} ({part.status.word or 'done'})"
    if part.record.keys() == {"text"}:
        return f"- [ ] {part.record.prose('text')}"
    extras = _extras(part, _UNSENT_OF_SUBTASKS) + (["status"] if part.state != "open" else [])
    texts = (_description(part), _paragraphs(part.record, *extras), "\n".join(map(_as_item, part.parts)))
    return "- [ ] " + textwrap.indent("\n\n".join(filter(None, texts)), "  ").lstrip()


def _description(task: Task) -> str:
    title = "".join(task.record.text(field.key) for field in title_fields(task.fields))
    return f"{' '.join(title.split())}\n\n{_paragraphs(task.record, *_CONTENT)}".strip()


def _paragraphs(record: Record, *keys: str) -> str:
    paragraphs = []
    for key in keys:
        if text := record.prose(key):
            label = _CONTENT.get(key, key[:1].upper() + key[1:])
            gap = "\n" if "\n" in text or text.startswith("- ") else " "
            paragraphs.append(f"{label}:{gap}{text}" if label else text)
    return "\n\n".join(paragraphs)
