"""Restate what is particular to one tool's export in the fields that all formats share."""

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator

from fleettrio.runs.reading.records.fields import Fields, plain, unwrapped
from fleettrio.runs.reading.records.record import Record
from fleettrio.runs.reading.records.tasks import scalar

_LEVELLED_TITLE = re.compile(r"Title (\d)")
_AZURE_LINKS = {
    "System.LinkTypes.Dependency-Reverse": "blocked by",
    "System.LinkTypes.Dependency-Forward": "blocks",
    "System.LinkTypes.Hierarchy-Reverse": "parent",
    "System.LinkTypes.Hierarchy-Forward": "children",
}


def without_board(root: Record) -> Record:
    """Return the cards of a Trello board with their columns and checklists. Any other object is unchanged."""
    if not (isinstance(root.get("cards"), list) and isinstance(root.get("lists"), list)):
        return root
    columns = {column.text("id"): column for column in root.records("lists")}
    items = defaultdict[str, list[Record]](list)
    for checklist in root.records("checklists"):
        items[checklist.text("idCard")] += checklist.records("checkItems")
    cards = []
    for card in root.records("cards"):
        column = columns.get(card.text("idList"), Record({}, 0))
        added = {"list name": column.get("name"), "archived": column.get("closed"), "checklist": items[card.text("id")]}
        cards.append(Record(card | added, card.line))
    return Record({"name": root.get("name"), "desc": root.get("desc"), "cards": cards}, root.line)


def restated(records: Iterable[Record]) -> Iterator[Record]:
    """Yield the records of a list, with the fields of Jira, Linear, Azure DevOps and Todoist restated."""
    return _with_parents(map(_with_links, _with_notes(records)))


def _with_links(record: Record) -> Record:
    """Return a record with its typed links as fields, and with the category of its status."""
    fields = dict(Fields(record).all)
    added = defaultdict[str, list[object]](list)
    for link in _objects(fields.get("issuelinks")):  # Jira
        side = "inward" if "inwardIssue" in link else "outward"
        if isinstance(kind := link.get("type"), Record):
            added[kind.text(side) or f"{side} issue link {kind.text('name')}"].append(link.get(f"{side}Issue"))
    for link in _objects(fields.get("relations")):
        if name := _AZURE_LINKS.get(scalar(link.get("rel"))):
            added[name].append(link.text("url").rpartition("/")[2])
        elif link.get("type") == "blocks" and "relatedIssue" in link:  # Linear
            added["blocks"].append(link["relatedIssue"])
    for link in _objects(fields.get("inverseRelations")):
        if link.get("type") == "blocks" and "issue" in link:
            added["blocked by"].append(link["issue"])
    known: dict[str, object] = {**added}
    if isinstance(status := fields.get("status") or fields.get("state"), Record):
        category = status.get("statusCategory") or status.get("type")
        if word := scalar(category.get("key") if isinstance(category, Record) else category):
            known["status category"] = word
    found = Record(record | known, record.line) if known else record
    if "content" in record and "project_id" in record:  # Todoist's `order` is only that on the screen
        return Record({key: value for key, value in found.items() if key != "order"}, record.line)
    return found


def _objects(value: object) -> list[Record]:
    value = unwrapped(value)
    return [each for each in value if isinstance(each, Record)] if isinstance(value, list) else []


def _with_notes(records: Iterable[Record]) -> Iterator[Record]:
    """Give each task of Todoist's table the section above it and the notes below it, which are rows too."""
    section = ""
    task = None
    notes: list[str] = []
    for record in records:
        kind = scalar(record.get("TYPE")) if "CONTENT" in record else ""
        if kind == "section":
            section = record.text("CONTENT")
        elif kind == "note":
            notes.append(record.text("CONTENT"))
        elif kind != "meta":
            if task is not None:
                yield task
            task, notes = record, []
            if kind:
                task = Record(record | {"section": section, "comments": notes}, record.line)
    if task is not None:
        yield task


def _with_parents(records: Iterable[Record]) -> Iterator[Record]:
    """Give each row of an outline its parent. Todoist has an `INDENT`, and Azure DevOps a title for each level."""
    above: list[tuple[int, str]] = []
    for record in records:
        titles = {key: found[1] for key in record if (found := _LEVELLED_TITLE.fullmatch(key)) and plain(record[key])}
        depths = (scalar(record.get(key)) for key in ("INDENT", "Indent", "indent", "Outline Level"))
        depth = next(filter(None, (*titles.values(), *depths)), "")
        if not (depth.isdecimal() and len(depth) < 3):
            yield record
            continue
        while above and above[-1][0] >= int(depth):
            above.pop()
        name = f"row {record.line}"
        fields = {"Title" if key in titles else key: value for key, value in record.items() if key.lower() != "indent"}
        yield Record(fields | {"slug": name, "part of": above[-1][1] if above else ""}, record.line)
        above.append((int(depth), name))
