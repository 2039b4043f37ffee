"""Read the JSON files of Task Master, beads and Ralph."""

import contextlib
import graphlib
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
from fleettrio.runs.reading.graph import (
    Entry,
    Reading,
    State,
    in_sequence,
    named,
    plan_error,
    plan_item,
    warning,
    within_limits,
    words_of,
)
from fleettrio.runs.reading.json_records import Record
from fleettrio.runs.reading.task_file import Item, as_title

LEFT_OUT = "left out, because of their status or type:"
_OPEN = re.compile(
    r"|open(ed)?|reopened|new|pending|todo|backlog|ready|(not|un)?started|inprogress|doing|active"
    r"|selectedfordevelopment|notdone|incomplete|planned|needsaction|false|no?|\d\d?|-|☐"
)
_FINISHED = re.compile(
    r"done|completed?|finished|review|cancell?ed|closed|resolved|merged|duplicate|wont(do|fix)|tombstone|100"
)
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
_BOOKKEEPING = _KNOWN | {"dependencies", "complexity", "recommendedSubtasks", "expansionPrompt", "updatedAt"}
_PROGRESS = re.compile(r"<info added on [^<>]*>.*", re.DOTALL)
"""The progress notes that Task Master appends to a task's details."""
_GROUPS = ("epic", "molecule")
_NOT_WORK = (*_GROUPS, "gate", "merge-request", "message", "agent", "role", "rig")
_FAILURE = re.compile(r"(?i)fail|reject|won'?t ?fix|cancel|abandon|abort|block|error|timeout")
_HELD = 1
"""In a set of beads as bits, stands for all that no task of the run can finish."""


def read_tracker(head: list[Record], rest: Iterable[Record], path: str, file: Path | None) -> Reading | None:
    """Return the plan that JSON objects are, or None if those of `head` have no tracker's keys."""
    foreign = [record for record in head if not record.keys() & {"text", "body", "iid"}]
    if any("issue_type" in record and "id" in record for record in foreign):
        return _beads(itertools.chain(head, rest), path)
    if any("passes" in record for record in foreign):
        return _ralph([*head, *rest], "", path)
    if len(head) != 1 or not foreign:
        return None
    root = head[0]
    for key in root:
        if key == "userStories" or _has_records(root, key, {"passes"}):
            return _ralph(root.records(key), _paragraphs(root, "project", "name", "title", "description"), path)
    tags = {name: tag for name, tag in root.items() if isinstance(tag, Record) and "tasks" in tag}
    if not tags and _has_records(root, "tasks", {"status", "dependencies", "details", "testStrategy", "subtasks"}):
        tags = {"master": root}
    is_known = (not tag["tasks"] or _has_records(tag, "tasks", {"title", *_CONTENT}) for tag in tags.values())
    return _task_master(tags, root.line, path, file) if any(is_known) else None


def state_of(status: str, *, has_links: bool = True) -> State:
    """Return what a status means. `blocked` is open only if the record says what it waits for."""
    status = re.sub(r"[\W_]", "", status.lower()) or status
    if _OPEN.fullmatch(status) or (status == "blocked" and has_links):
        return "open"
    return "finished" if _FINISHED.fullmatch(status) else "postponed"


def tracker_words(record: Record) -> str:
    """Return what identifies a tracker's record."""
    fields = (each.prose(key) for each in (record, *_subtasks(record)) for key in ("title", *_CONTENT) if key in each)
    return words_of("\n".join(_PROGRESS.sub("", text) for text in fields))


def without_absent(entries: list[Entry], warnings: list[str]) -> list[Entry]:
    """Remove the dependencies on ids that no entry has, and warn about them."""
    known = {entry.id for entry in entries}
    absent = []
    for entry in entries:
        absent += [f"{name} (before {entry.id})" for name in entry.after if name not in known]
        entry.after = [name for name in entry.after if name in known]
    warnings += warning("taken as finished, because the file does not have them:", absent)
    return entries


def _has_records(parent: Record, key: str, fields: set[str]) -> bool:
    """Return whether `key` is a list in which an object has one of the fields."""
    value = parent.get(key)
    return isinstance(value, list) and any(isinstance(each, Record) and fields & each.keys() for each in value)


def _task_master(tags: dict[str, Record], line: int, path: str, file: Path | None) -> Reading:
    filled = [name for name, tag in tags.items() if tag["tasks"]] or [*tags]  # a new project has an empty `master`
    default = filled[0] if len(filled) == 1 else "master"
    current = name if (name := _current_tag(file)) in tags and name != "master" else default
    if current == "master" and current not in filled:
        problem = f"starts a file with several tags, and no task in master: {named([*map(repr, filled)])}"
        raise plan_error(line, problem, "choose one with `task-master use-tag`")
    records = tags[current].records("tasks")
    entries = within_limits(_entry(record, _state(record), "", path, _BOOKKEEPING) for record in records)
    others = [repr(name) for name in filled if name != current and tags[name]["tasks"]]
    warnings = warning(f"only the tag {current!r} is read, and not", others) + _left_out(records)
    _order_tasks([pair for pair in zip(records, entries, strict=True) if pair[1].state == "open"], entries, warnings)
    if current != default and default in tags:  # a stored run may have these
        entries += [Entry(Item(0, ""), "", tracker_words(each), "postponed") for each in tags[default].records("tasks")]
    return Reading("taskmaster", without_absent(entries, warnings), warnings)


def _current_tag(file: Path | None) -> str:
    with contextlib.suppress(OSError, ValueError, LookupError, TypeError):  # Task Master ignores a damaged file too
        return str(json.loads(read_regular(file.parent / "../state.json", 2**20))["currentTag"]) if file else ""
    return ""


def _order_tasks(tasks: list[tuple[Record, Entry]], entries: list[Entry], warnings: list[str]) -> None:
    """Put each task after its own dependencies and, if they form no cycle, after those of its open subtasks."""
    ids = {entry.id for entry in entries}
    after = {}
    for record, entry in tasks:
        names = [name for key in ("dependencies", "dependsOn", "depends_on", "after") for name in record.ids(key)]
        parents = [name.partition(".")[0] for name in names if name not in ids]  # 3.2 is a subtask of 3
        entry.after = [name for name in names if name in ids] + [name for name in parents if name != entry.id]
        siblings = {each.text("id") for each in _subtasks(record)}
        names = [name for each in _subtasks(record) if _state(each) == "open" for name in each.ids("dependencies")]
        parents = [name.partition(".")[0] for name in names if name not in siblings]
        after[entry.id] = [*dict.fromkeys([*entry.after, *(name for name in parents if name != entry.id)])]
    try:
        graphlib.TopologicalSorter(after).prepare()
    except graphlib.CycleError as error:
        warnings += warning("subtasks set no order, because these tasks would wait for each other:", error.args[1][1:])
        return
    for _, entry in tasks:
        entry.after = after[entry.id]


def _beads(source: Iterable[Record], path: str) -> Reading:
    issues, copies = itertools.tee(record for record in source if record.get("_type", "issue") == "issue")
    entries = within_limits(_entry(record, _state_of_bead(record), "", path, record) for record in issues)
    records = [*copies]
    live = {entry.id: record for record, entry in zip(records, entries, strict=True) if entry.state != "finished"}
    tasks = [entry for entry in entries if entry.state == "open"]
    bits = {entry.id: 2 << n for n, entry in enumerate(tasks)}
    waits, causes = _waits(records, live, bits)
    for entry in tasks:
        entry.after = [name for name in _links(live[entry.id], "blocks") if name in bits or name not in live]
        if entry.id in causes:
            entry.state = "postponed"
        else:
            entry.after += [name for name, bit in bits.items() if waits[entry.id] & bit]
    held = [f"{name} ({causes[name]})" for name in bits if name in causes]
    unordered = [name for name in bits if live[name].get("dependency_count") and not live[name].get("dependencies")]
    warnings = _left_out(records) + warning("left out, because they are not ready:", held)
    warnings += warning("`bd export` includes dependencies, but this file omits those of", unordered)
    return Reading("beads", without_absent(entries, warnings), warnings)


def _waits(
    records: list[Record], live: dict[str, Record], bits: dict[str, int]
) -> tuple[dict[str, int], dict[str, str]]:
    """Return the tasks that each unfinished bead waits for, as bits, and the cause for each that cannot start."""
    parents = {name: _links(record, "parent-child") for name, record in live.items()}
    try:
        order = [name for name in graphlib.TopologicalSorter(parents).static_order() if name in live]
    except graphlib.CycleError as error:
        raise plan_error(
            live[error.args[1][0]].line, "starts a bead that is its own ancestor", "correct that"
        ) from None
    below = {parent: 0 for record in records for parent in _links(record, "parent-child")}
    work = {}  # what a bead stands for as a blocker
    for name in reversed(order):
        is_group = live[name].text("issue_type") in _GROUPS and _state(live[name]) == "open"
        work[name] = below.get(name, _HELD) if is_group else bits.get(name, _HELD)
        for parent in parents[name]:
            below[parent] |= work[name] | below.get(name, 0)
    failed = {each.text("id") for each in records if _FAILURE.search(each.text("close_reason"))} - live.keys()
    waits: dict[str, int] = {}
    causes = {}
    for name in order:
        record = live[name]
        found = [(_HELD, "deferred")] if _is_deferred(record) else []
        found += [(work.get(other, 0), f"after {other}") for other in _links(record, "blocks")]
        found += [(below.get(other, 0), f"after {other}") for other in _links(record, "waits-for")]
        found += [(_HELD, f"if {other} fails") for other in _links(record, "conditional-blocks") if other not in failed]
        # An epic is often blocked by its own children, who do not inherit that.
        found += [(waits.get(other, 0) & (~below[other] | _HELD), f"part of {other}") for other in parents[name]]
        waits[name] = 0
        for awaited, cause in found:
            waits[name] |= awaited
            if awaited & (_HELD | bits.get(name, 0)):
                causes[name] = cause
    return waits, causes


def _links(bead: Record, kind: str) -> list[str]:
    links = (link for link in bead.records("dependencies") if kind in (link.get("type"), link.get("dependency_type")))
    return [link.text("depends_on_id") or link.text("id") for link in links]


def _is_deferred(bead: Record) -> bool:
    try:
        is_later = (until := bead.text("defer_until")) and datetime.fromisoformat(until).timestamp() > time.time()
    except ValueError:
        raise bead.invalid("defer_until", "a time") from None
    return bool(is_later or bead.get("is_template") or bead.text("status") == "deferred")


def _state_of_bead(bead: Record) -> State:
    state = "finished" if bead.text("status") == "pinned" else _state(bead)  # which blocks nothing
    is_work = bead.text("issue_type") not in _NOT_WORK and not any(
        map(bead.get, ("pinned", "ephemeral", "is_template"))
    )
    return "postponed" if state == "open" and not is_work else state


def _ralph(records: list[Record], context: str, path: str) -> Reading:
    is_declared = any(record.get("dependsOn") is not None for record in records)
    if not is_declared:
        records = sorted(records, key=_priority)
    entries = within_limits(_story(record, context, path) for record in records)
    warnings: list[str] = []
    return Reading("ralph", without_absent(entries, warnings) if is_declared else in_sequence(entries), warnings)


def _story(record: Record, context: str, path: str) -> Entry:
    passes = record.get("passes", _state(record) == "finished")
    if not isinstance(passes, bool | None):
        raise record.invalid("passes", "true or false")
    entry = _entry(record, "finished" if passes else "open", context, path, _KNOWN)
    entry.after = [] if passes else record.ids("dependsOn")
    return entry


def _priority(record: Record) -> float:
    text = record.text("priority").lower()
    if number := re.fullmatch(r"p?(-?\d+(?:\.\d+)?)", text):
        return float(number[1])
    return {"critical": 0, "high": 1, "medium": 2, "low": 3}.get(text, math.inf)


def _state(record: Record) -> State:
    is_done = any(record.get(key) is True for key in ("done", "completed"))
    return "finished" if is_done else state_of(record.text("status"), has_links=bool(record.get("dependencies")))


def _left_out(records: list[Record]) -> list[str]:
    return warning(
        LEFT_OUT, [f"{each.text('id')} ({each['status']})" for each in records if _state(each) == "postponed"]
    )


def _entry(record: Record, state: State, context: str, path: str, unsent: Container[str]) -> Entry:
    """Return a record as an entry. People add fields of their own, which the agent gets unless they are `unsent`."""
    if state != "open":
        return Entry(Item(record.line, ""), "", tracker_words(record), state, record.text("id"))
    if not (own := _description(record)):
        raise plan_error(record.line, "starts a task without a title or a description", "give it one")
    listed = "\n".join(map(_as_item, _subtasks(record)))
    extras = [key for key in record if key not in unsent]
    parts = (own, listed and f"Subtasks:\n{listed}", _paragraphs(record, *extras, "notes", "id"))
    item = plan_item(record.line, "\n\n".join(filter(None, parts)), context, path)
    return Entry(item, as_title(own), tracker_words(record), state, record.text("id"))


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
