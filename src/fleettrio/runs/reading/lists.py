"""Read the order that a list declares: `After:` lines, or in JSON `after` and the `blockedBy` of `gh`."""

from __future__ import annotations

import re
from collections.abc import Iterator

from fleettrio.runs.reading.graph import Entry, Reading, named, within_limits
from fleettrio.runs.reading.json_records import Record
from fleettrio.runs.reading.outline import MARKER, read_outline
from fleettrio.runs.reading.task_file import JSON_FORM, Item, TaskFileError, json_text, read_items
from fleettrio.runs.reading.trackers import without_absent

__all__ = ("read_flat", "read_json_list", "read_marked_list")

_AFTER = re.compile(rf"(?i)\s*(?:{MARKER}\s+)?[*_]*After[*_]*:[*_]*(.*)")
_POSITION = re.compile(r"#?(\d{1,9})\.?")
_ISSUE_FIELDS = ("url", "id", "number")
"""What identifies an issue, best first: a blocker may be in another repository."""


def read_flat(source: str) -> Reading:
    """Return the items of a file, without any order that it declares."""
    return Reading("list", map(_entry, read_items(source)))


def read_marked_list(source: str) -> Reading | None:
    """Return the items of a text with `After:` lines, or None if it has none."""
    if not re.search(r"(?i)after[*_]*:", source):
        return None
    reading = Reading("list")
    reading.entries = _marked_entries(read_items(source), reading.warnings)
    return reading


def read_json_list(records: list[Record]) -> Reading | None:
    """Return JSON objects as tasks, or None if they are a flat list. Raises `TaskFileError`."""
    if len(records) == 1 and "tasks" in records[0] and not json_text(records[0]):  # as `--dry-run` prints them
        records = records[0].records("tasks")
    elif not any(record.get("after") or _blockers(record) for record in records):
        return None
    entries = within_limits(map(_json_entry, records))
    reading = Reading("list", entries)
    if any(map(_blockers, records)):
        reading.entries = without_absent(_link_issues(records, entries), reading.warnings)
    for record, entry in zip(records, entries, strict=True):
        entry.after = [*entry.after, *record.ids("after")]
    return reading


def _json_entry(record: Record) -> Entry:
    if not (text := json_text(record)):
        raise TaskFileError(record.line, "has no valid text or title", JSON_FORM)
    entry = _entry(Item(record.line, text))
    entry.id = record.text("id") or record.text("n")
    return entry


def _entry(item: Item) -> Entry:
    return Entry(item, item.title, item.words, "finished" if item.is_ticked else "open")


def _marked_entries(items: Iterator[Item], warnings: list[str]) -> Iterator[Entry]:
    unclear = []
    for position, item in enumerate(items, 1):
        lines = item.text.split("\n")
        marks = {at: found[1] for at, line in enumerate(lines) if (found := _AFTER.match(line))}
        code = read_outline(item.text).code if marks else set()
        after: list[str] = []
        for at in sorted(marks.keys() - code):
            words = [word for word in re.split(r"[\s,;*_]+", marks[at]) if word not in ("", "and")]
            numbers = [str(int(found[1])) for word in words if (found := _POSITION.fullmatch(word))]
            if at and numbers and len(numbers) == len(words):
                after += numbers
                lines[at] = ""
            elif re.search(r"\d", marks[at]):
                unclear.append(str(item.line))
        entry = _entry(item)
        entry.words = Item(item.line, "\n".join(lines)).words
        entry.id = str(position)
        entry.after = after
        yield entry
    if unclear:
        form = 'an indented line such as "After: 1, 4"'
        warnings.append(f'"After:" in the task at line {named(unclear)} sets no order, which needs {form}')


def _link_issues(records: list[Record], entries: list[Entry]) -> list[Entry]:
    """Link the issues that `gh` has listed. Return them, and a postponed entry for each other open blocker."""
    for record, entry in zip(records, entries, strict=True):
        entry.id = _name(record, "number", "id", "n", "url")
    known = {
        (key, record.text(key)): entry.id
        for record, entry in zip(records, entries, strict=True)
        for key in _ISSUE_FIELDS
    }
    fields = [key for key in _ISSUE_FIELDS if key in records[0]]
    unlisted: dict[str, Entry] = {}
    for record, entry in zip(records, entries, strict=True):
        after = []
        for blocker in _blockers(record):
            state = blocker.text("state").lower()
            key = next((key for key in fields if key in blocker), "")
            name = known.get((key, blocker.text(key))) or _name(blocker, "url", "number", "id")
            if state == "open" and (key, blocker.text(key)) not in known:
                unlisted[name] = Entry(Item(blocker.line, ""), name, name, "postponed", name)
            if state != "closed":
                after.append(name)
        entry.after = after
    return [*entries, *unlisted.values()]


def _blockers(record: Record) -> list[Record]:
    value = record.get("blockedBy")
    if isinstance(value, Record):
        return value.records("nodes")
    if isinstance(value, list) and all(isinstance(each, Record) for each in value):
        return value
    return [Record({"number": name, "id": name}, record.line) for name in record.ids("blockedBy")]


def _name(record: Record, *keys: str) -> str:
    return next(filter(None, map(record.text, keys)), f"line {record.line}")
