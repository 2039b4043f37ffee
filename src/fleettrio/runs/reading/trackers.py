"""Read the JSON files of Task Master, beads and Ralph."""

from __future__ import annotations

import json
import math
import re
import textwrap
from collections.abc import Iterator

from fleettrio.runs.reading.graph import Entry, Reading, State, in_sequence, named, plan_error, plan_item
from fleettrio.runs.reading.json_values import Record
from fleettrio.runs.reading.task_file import Item, as_title

__all__ = ("read_tracker", "without_absent")

_OPEN = frozenset({"", "pending", "open", "in-progress", "blocked"})
_FINISHED = frozenset({"done", "completed", "review", "cancelled", "closed", "tombstone"})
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
_BOOKKEEPING = frozenset({"id", "title", "priority", "passes", "status", "dependsOn", "subtasks", "notes", *_CONTENT})
_PROGRESS = re.compile(r"<info added on [^<>]*>.*", re.DOTALL)
"""What Task Master appends to the details while someone works on a task."""


def read_tracker(values: list[object], path: str) -> Reading | None:
    """Return the plan that JSON values are, or None if they have no tracker's keys. Raises `TaskFileError`."""
    records = [value for value in values if isinstance(value, Record)]
    if not records or len(records) < len(values):
        return None
    if any("issue_type" in record and "id" in record for record in records):
        return _beads(records, path)
    if any("passes" in record for record in records):
        return _ralph(records, "", path)
    if len(records) > 1:
        return None
    root = records[0]
    for key in root:
        if key == "userStories" or _has_records(root, key, {"passes"}):
            return _ralph(root.records(key), _paragraphs(root, "project", "name", "title", "description"), path)
    return _task_master(root, path)


def without_absent(entries: list[Entry], warnings: list[str]) -> list[Entry]:
    """Remove the dependencies on ids that no entry has, and warn about them."""
    known = {entry.id for entry in entries}
    absent = []
    for entry in entries:
        absent += [f"{name} (before {entry.id})" for name in entry.after if name not in known]
        entry.after = [name for name in entry.after if name in known]
    if absent:
        warnings.append(f"taken as finished, because the file does not have them: {named(absent)}")
    return entries


def _has_records(parent: object, key: str, fields: set[str]) -> bool:
    """Return whether `key` is a list in which an object has one of the fields."""
    value = parent.get(key) if isinstance(parent, Record) else None
    return isinstance(value, list) and any(isinstance(each, Record) and fields & each.keys() for each in value)


def _task_master(root: Record, path: str) -> Reading | None:
    tags = {name: tag for name, tag in root.items() if isinstance(tag, Record) and "tasks" in tag}
    if not tags and _has_records(root, "tasks", {"status", "dependencies", "details", "testStrategy", "subtasks"}):
        tags = {"master": root}
    if not tags:
        return None
    if "master" not in tags and len(tags) > 1:
        problem = f"starts a file with several tags, of which none is master: {named([*map(repr, tags)])}"
        raise plan_error(root.line, problem, "copy one tag to a file of its own")
    tag = tags.pop("master") if "master" in tags else tags.popitem()[1]
    reading = Reading("taskmaster")
    if others := [repr(name) for name, other in tags.items() if other["tasks"]]:
        reading.warnings.append(f"only the tag master is read, and not {named(others)}")
    records = tag.records("tasks")
    ids = {record.text("id") for record in records}
    entries = [_entry(record, _state(record), "", path) for record in records]
    for record, entry in _open(records, entries):
        names = record.ids("dependencies")
        parents = [name.partition(".")[0] for name in names if name not in ids]  # 3.2 is a subtask of 3
        entry.after = [name for name in names if name in ids] + [name for name in parents if name != entry.id]
    _name_postponed(entries, reading.warnings)
    reading.entries = without_absent(entries, reading.warnings)
    return reading


def _beads(records: list[Record], path: str) -> Reading:
    reading = Reading("beads")
    records = [record for record in records if record.get("_type", "issue") == "issue"]
    entries = [_entry(record, _state(record), "", path) for record in records]
    _name_postponed(entries, reading.warnings)
    for record, entry in _open(records, entries):
        if record.text("issue_type") in ("epic", "agent"):
            entry.state = "postponed"
    unordered = []
    for record, entry in _open(records, entries):
        links = record.records("dependencies")
        blockers = [link for link in links if (link.text("type") or link.text("dependency_type")) == "blocks"]
        entry.after = [link.text("depends_on_id") or link.text("id") for link in blockers]
        if record.get("dependency_count") and not links:
            unordered.append(entry.id)
    if unordered:
        reading.warnings.append(f"the file omits the dependencies of {named(unordered)}; `bd export` includes them")
    reading.entries = without_absent(entries, reading.warnings)
    return reading


def _ralph(records: list[Record], context: str, path: str) -> Reading:
    reading = Reading("ralph")
    is_declared = any(record.get("dependsOn") is not None for record in records)
    if not is_declared:
        records = sorted(records, key=_priority)
    entries = []
    for record in records:
        if not isinstance(record.get("passes"), bool | None):
            raise record.invalid("passes", "true or false")
        extras = [key for key in record if key not in _BOOKKEEPING]  # people add fields of their own to this format
        entries.append(_entry(record, "finished" if record.get("passes") else "open", context, path, *extras))
    for record, entry in _open(records, entries):
        entry.after = record.ids("dependsOn")
    reading.entries = without_absent(entries, reading.warnings) if is_declared else in_sequence(entries)
    return reading


def _priority(record: Record) -> float:
    text = record.text("priority").lower()
    if number := re.fullmatch(r"p?(-?\d+(?:\.\d+)?)", text):
        return float(number[1])
    return {"critical": 0, "high": 1, "medium": 2, "low": 3}.get(text, math.inf)


def _state(record: Record) -> State:
    status = record.text("status").lower().replace("_", "-").replace(" ", "-")
    return "open" if status in _OPEN else "finished" if status in _FINISHED else "postponed"


def _open(records: list[Record], entries: list[Entry]) -> Iterator[tuple[Record, Entry]]:
    return ((record, entry) for record, entry in zip(records, entries, strict=True) if entry.state == "open")


def _name_postponed(entries: list[Entry], warnings: list[str]) -> None:
    if names := [entry.id or entry.title for entry in entries if entry.state == "postponed"]:
        warnings.append(f"left out, because their status is neither open nor finished: {named(names)}")


def _entry(record: Record, state: State, context: str, path: str, *extras: str) -> Entry:
    title = " ".join(record.text("title").split())
    content = _paragraphs(record, *_CONTENT)
    subtasks = [*_subtasks(record)]

    words = "".join(_identity(record).split())
    if state != "open":
        return Entry(Item(record.line, ""), title, words, state, record.text("id"))
    if not title and not content:
        raise plan_error(record.line, "starts a task without a title or a description", "give it one")
    listed = "\n".join(
        f"- [{'x' if is_done else ' '}] {textwrap.indent(text, '  ').lstrip()}" for text, is_done in subtasks
    )
    texts = (title, content, listed and f"Subtasks:\n{listed}", _paragraphs(record, *extras, "notes"))
    text = "\n\n".join(filter(None, texts))
    return Entry(plan_item(record.line, text, context, path), as_title(text), words, state, record.text("id"))


def _subtasks(record: Record) -> Iterator[tuple[str, bool]]:
    """Yield the text of each subtask, and whether it is finished. The title is enough for one that is."""
    for subtask in _children(record):
        is_done = _state(subtask) == "finished"
        details = "" if is_done else _paragraphs(subtask, *_CONTENT)
        yield f"{subtask.text('title')}\n{details}".strip(), is_done


def _children(record: Record) -> list[Record]:
    value = record.get("subtasks")
    if isinstance(value, list) and all(isinstance(each, str) for each in value):
        return [record.part({"title": each}) for each in value]
    return record.records("subtasks")


def _identity(record: Record) -> str:
    fields = [
        _PROGRESS.sub("", _field(each, key)) for each in (record, *_children(record)) for key in ("title", *_CONTENT)
    ]
    return " ".join(fields)


def _paragraphs(record: Record, *keys: str) -> str:
    paragraphs = []
    for key in keys:
        if text := _field(record, key):
            label = _CONTENT.get(key, key.capitalize())
            paragraphs.append(f"{label}:\n{text}" if label else text)
    return "\n\n".join(paragraphs)


def _field(record: Record, key: str) -> str:
    """Return a field of any type as text."""
    value = record.get(key)
    if isinstance(value, list):
        text = "\n".join(f"- {_as_text(each)}" for each in value)
    else:
        text = "" if value is None else _as_text(value)
    if re.search(r"[\0\ud800-\udfff]", key + text):
        raise record.invalid(key, "valid text")
    return text


def _as_text(value: object) -> str:
    return value.replace("\r\n", "\n").strip() if isinstance(value, str) else json.dumps(value, ensure_ascii=False)
