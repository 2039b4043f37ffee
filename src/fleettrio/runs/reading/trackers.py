"""Read the JSON files of Task Master, beads and Ralph."""

from __future__ import annotations

import math
import re
import textwrap
from collections.abc import Iterator

from fleettrio.runs.reading.graph import (
    Entry,
    Reading,
    State,
    in_sequence,
    named,
    plan_error,
    plan_item,
    within_limits,
    words_of,
)
from fleettrio.runs.reading.json_records import Record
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
_KNOWN = frozenset({"id", "title", "priority", "passes", "status", "dependsOn", "subtasks", "notes", *_CONTENT})
_PROGRESS = re.compile(r"<info added on [^<>]*>.*", re.DOTALL)
"""The progress notes that Task Master appends to a task's details."""


def read_tracker(records: list[Record], path: str) -> Reading | None:
    """Return the plan that JSON objects are, or None if they have no tracker's keys. Raises `TaskFileError`."""
    foreign = [record for record in records if "text" not in record and "body" not in record]
    if any("issue_type" in record and "id" in record for record in foreign):
        return _beads(records, path)
    if any("passes" in record for record in foreign):
        return _ralph(records, "", path)
    if len(records) != 1 or not foreign:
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


def _has_records(parent: Record, key: str, fields: set[str]) -> bool:
    """Return whether `key` is a list in which an object has one of the fields."""
    value = parent.get(key)
    return isinstance(value, list) and any(isinstance(each, Record) and fields & each.keys() for each in value)


def _task_master(root: Record, path: str) -> Reading | None:
    tags = {name: tag for name, tag in root.items() if isinstance(tag, Record) and "tasks" in tag}
    if not tags and _has_records(root, "tasks", {"status", "dependencies", "details", "testStrategy", "subtasks"}):
        tags = {"master": root}
    if not tags:
        return None
    tags = {name: tag for name, tag in tags.items() if tag["tasks"]} or tags  # a new project has an empty `master`
    if "master" not in tags and len(tags) > 1:
        problem = f"starts a file with several tags, and no task in master: {named([*map(repr, tags)])}"
        raise plan_error(root.line, problem, "copy one tag to a file of its own")
    tag = tags.pop("master") if "master" in tags else tags.popitem()[1]
    reading = Reading("taskmaster")
    if others := [repr(name) for name, other in tags.items() if other["tasks"]]:
        reading.warnings.append(f"only the tag master is read, and not {named(others)}")
    records = tag.records("tasks")
    ids = {record.text("id") for record in records}
    entries = within_limits(_entry(record, _state(record), "", path) for record in records)
    for record, entry in _open(records, entries):
        names = record.ids("dependencies")
        parents = [name.partition(".")[0] for name in names if name not in ids]  # 3.2 is a subtask of 3
        entry.after = [name for name in names if name in ids] + [name for name in parents if name != entry.id]
    _name_postponed(records, reading.warnings)
    reading.entries = without_absent(entries, reading.warnings)
    return reading


def _beads(records: list[Record], path: str) -> Reading:
    reading = Reading("beads")
    records = [record for record in records if record.get("_type", "issue") == "issue"]
    entries = within_limits(_entry(record, _state_of_bead(record), "", path) for record in records)
    _name_postponed(records, reading.warnings)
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
    entries = within_limits(_story(record, context, path) for record in records)
    for record, entry in _open(records, entries):
        entry.after = record.ids("dependsOn")
    reading.entries = without_absent(entries, reading.warnings) if is_declared else in_sequence(entries)
    return reading


def _story(record: Record, context: str, path: str) -> Entry:
    passes = record.get("passes", _state(record) == "finished")
    if not isinstance(passes, bool | None):
        raise record.invalid("passes", "true or false")
    extras = [key for key in record if key not in _KNOWN]  # people add fields of their own to this format
    return _entry(record, "finished" if passes else "open", context, path, *extras)


def _priority(record: Record) -> float:
    text = record.text("priority").lower()
    if number := re.fullmatch(r"p?(-?\d+(?:\.\d+)?)", text):
        return float(number[1])
    return {"critical": 0, "high": 1, "medium": 2, "low": 3}.get(text, math.inf)


def _state(record: Record) -> State:
    status = record.text("status").lower().replace("_", "-").replace(" ", "-")
    return "open" if status in _OPEN else "finished" if status in _FINISHED else "postponed"


def _state_of_bead(record: Record) -> State:
    state = _state(record)
    return "postponed" if state == "open" and record.text("issue_type") in ("epic", "agent") else state


def _open(records: list[Record], entries: list[Entry]) -> Iterator[tuple[Record, Entry]]:
    return ((record, entry) for record, entry in zip(records, entries, strict=True) if entry.state == "open")


def _name_postponed(records: list[Record], warnings: list[str]) -> None:
    if names := [
        f"{record.text('id')} ({record.text('status')})" for record in records if _state(record) == "postponed"
    ]:
        warnings.append(f"left out, because of their status: {named(names)}")


def _entry(record: Record, state: State, context: str, path: str, *extras: str) -> Entry:
    subtasks = _subtasks(record)
    fields = (each.prose(key) for each in (record, *subtasks) for key in ("title", *_CONTENT) if key in each)
    words = words_of("\n".join(_PROGRESS.sub("", text) for text in fields))
    if state != "open":
        return Entry(Item(record.line, ""), "", words, state, record.text("id"))
    if not (own := _description(record)):
        raise plan_error(record.line, "starts a task without a title or a description", "give it one")
    listed = "\n".join(map(_as_item, subtasks))
    parts = (own, listed and f"Subtasks:\n{listed}", _paragraphs(record, *extras, "notes", "id"))
    item = plan_item(record.line, "\n\n".join(filter(None, parts)), context, path)
    return Entry(item, as_title(own), words, state, record.text("id"))


def _subtasks(record: Record) -> list[Record]:
    value = record.get("subtasks")
    if isinstance(value, list) and all(isinstance(each, str) for each in value):
        return [Record({"title": each}, record.line) for each in value]
    return record.records("subtasks")


def _as_item(subtask: Record) -> str:
    if _state(subtask) != "open":
        return f"- [x] {subtask.text('title')} ({subtask.text('status')})"
    return "- [ ] " + textwrap.indent(_description(subtask), "  ").lstrip()


def _description(record: Record) -> str:
    title = " ".join(record.text("title").split())
    return f"{title}\n\n{_paragraphs(record, *_CONTENT)}".strip()


def _paragraphs(record: Record, *keys: str) -> str:
    paragraphs = []
    for key in keys:
        if text := record.prose(key):
            label = _CONTENT.get(key, key[:1].upper() + key[1:])
            gap = "\n" if "\n" in text or text.startswith("- ") else " "
            paragraphs.append(f"{label}:{gap}{text}" if label else text)
    return "\n\n".join(paragraphs)
