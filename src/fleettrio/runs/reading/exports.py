"""Read tasks from JSON, JSON Lines or CSV: a tracker's plan, or else a task for each open record."""

import csv
import itertools
import re
from collections.abc import Collection, Iterable, Iterator
from pathlib import Path

from fleettrio.runs.reading.graph import Entry, Reading, State, named, plan_item, warning, within_limits
from fleettrio.runs.reading.json_records import NOT_TEXT, Record, read_records
from fleettrio.runs.reading.task_file import Item, TaskFileError, Unclear
from fleettrio.runs.reading.trackers import LEFT_OUT, read_tracker, state_of, tracker_words, without_absent
from fleettrio.schema.runs import MAX_TASKS, MAX_TEXT

_JSON = re.compile(r'\s*(?:\{\s*["\'“}]|\[\s*(?:[{"]|\]\s*\Z))')
_LISTS = {"tasks", "issues", "todos", "items", "cards", "tickets", "data", "results", "records", "nodes", "edges"}
_TITLES = (
    "title",
    "summary",
    "task",
    "task name",
    "todo",
    "to do",
    "subject",
    "content",
    "action item",
    "name",
    "issue",
    "story",
)
_DETAILS = ("description", "desc", "details", "notes")
_STATUSES = ("status", "state", "task status", "progress")
_BLOCKERS = ("blocked by", "depends on", "dependencies")
_DONE = r"done|completed?|finished|checked|closed|cancell?ed|archived|passes|[✓✔✅]"
_FLAG = re.compile(rf"(?:is |due |date )?(?:{_DONE})(?: at| on| date)?")
_YES = re.compile(r"(?i)true|yes|[xy1✓✔✅☑]\ufe0f?|.*(?:\d{4}|\d[-/.]\w+[-/.]\d).*")
"""A tick, or the date of one."""
_INNER = ("fields", "properties", "node", "content")
_NOISE = re.compile(r"self|id|colou?r|.+ (?:urls?|id)")
_MARKUP = re.compile(r"(?:[-*+•> ]|#+|\d+[.)]|\[[ xX]?\]) |\||```|~~~|---|===")
_COLUMN = re.compile(r"#?|[^\W\d][\w ()/#.?'%&-]{0,40}")


def read_data(source: str, path: str, file: Path | None, *, as_list: bool) -> Reading | None:
    """Return the tasks of a decoded file, or None if it is no table or JSON. Raises `TaskFileError`."""
    if not _JSON.match(source):
        return (header := _header(source)) and _read_list(_table(source, *header), path, as_list)
    rest = read_records(source)
    head = [*itertools.islice(rest, MAX_TASKS + 1)]  # a file past the limits is refused before it is all parsed
    try:
        if not as_list and (reading := read_tracker(head, rest, path, file)):
            return reading
        return _read_list(_task_records(head, rest), path, as_list)
    except RecursionError:
        raise TaskFileError(0, "its JSON is nested too deeply", "export the file again") from None


def is_table(source: str) -> bool:
    """Return whether a text is CSV or TSV with a header."""
    return not _JSON.match(source) and _header(source) is not None


def _task_records(head: list[Record], rest: Iterator[Record]) -> Iterable[Record]:
    """Return the top-level records, or those inside a single object. Raises `Unclear` if they are no tasks."""
    unclear = Unclear(0, "its JSON is not one list of records with a title", "give each task a title")
    if len(head) == 1 and not _own_text(head[0]):
        lists = [*_lists(head[0])]
        known = [records for key, records in lists if key in _LISTS]
        others = [records for key, records in lists if key not in _LISTS and "name" not in records[0]]
        if known and not others:
            columns = {each.get("id"): each.get("name") for key, records in lists if key == "lists" for each in records}
            for card in known[0] if columns else ():  # a card's status in Trello is its column
                card["status"] = columns.get(card.text("idList"))
            shared = {f"{key} of the file": value for key, value in head[0].items() if _is_remark(key, value)}
            return (Record(shared | record, record.line) for record in itertools.chain(*known))
        if others or not _is_task(_fields(head[0]).keys() - {"description"}):
            if len(lists) == 1:
                return lists[0][1]
            raise unclear
    if head and not any(_is_task(_fields(record)) for record in head):
        raise unclear
    return itertools.chain(head, rest)


def _is_remark(key: str, value: object) -> bool:
    """Return whether a field beside the list of tasks is text that they need. `--dry-run` prints a `format`."""
    return key != "format" and isinstance(value[0] if isinstance(value, list) and value else value, str)


def _lists(parent: Record) -> Iterator[tuple[str, list[Record]]]:
    """Yield the lists of tasks in an object, with their names."""
    for key, value in parent.items():
        if isinstance(value, Record):
            yield from _lists(value)
        elif isinstance(value, list):
            names = _fields(value[0]).keys() if value and isinstance(value[0], Record) else set()
            if (not value or _is_task(names)) if _name(key) in _LISTS else _is_task(names - {"description"}):
                yield _name(key), parent.records(key)


def _read_list(source: Iterable[Record], path: str, as_list: bool) -> Reading:
    records, copies = itertools.tee(source)
    unknown: list[str] = []
    entries = within_limits(_entry(record, path, unknown, as_list) for record in records)
    warnings = warning(LEFT_OUT, unknown)
    return Reading("list", entries if as_list else _linked([*map(_fields, copies)], entries, warnings), warnings)


def _entry(record: Record, path: str, unknown: list[str], as_list: bool) -> Entry:
    fields = {key: _plain(value).strip() for key, value in _fields(record).items() if key not in ("n", "after")}
    flags = [fields.pop(key) for key in [*fields] if _FLAG.fullmatch(key)]
    statuses = [fields.pop(key, "") for key in _STATUSES]
    is_reopened = any(status and state_of(status) == "open" for status in statuses)  # whatever the dates say
    statuses += ["done" if _YES.fullmatch(flag) else flag for flag in flags if not (is_reopened and flag[:1].isdigit())]
    statuses += [kind for key in ("issue type", "issuetype", "type") if (kind := fields.get(key, "")).lower() == "epic"]
    states = {state_of(status, has_links=any(map(fields.get, _BLOCKERS))): status for status in statuses}
    state: State = "finished" if "finished" in states else "postponed" if "postponed" in states else "open"
    unknown += [f"line {record.line} ({states[state]})"] if state == "postponed" else []
    title = next((fields.pop(key) for key in _TITLES if key in fields), "")
    own = _own_text({"title": title, "body": fields.pop("body", ""), "text": fields.pop("text", "")})
    item = Item(record.line, "\n\n".join(filter(None, [own, *(fields.pop(key, "") for key in _DETAILS)])))
    if not item.text or NOT_TEXT.search(item.text):
        raise TaskFileError(record.line, "has no valid text or title", "give each task a title")
    words = Item(item.line, _own_text(record) or own or item.text).words
    if "iid" in record and "issue_type" in record and not as_list:  # stored runs have these keys for GitLab's issues
        words = tracker_words(record)
    context = NOT_TEXT.sub("\ufffd", "\n".join(f"{key}: {text}" for key, text in fields.items() if text))
    if state == "open" and (context or len(item.text) > MAX_TEXT):
        item = plan_item(item.line, item.text, context, path if len(item.text + context) > MAX_TEXT else "")
    return Entry(item, item.title, words, state)


def _own_text(fields: dict[str, object]) -> str:
    """Return the `title`, `body` and `text` of a record, which identify it."""
    title, body, text = (_plain(fields.get(key)).strip() for key in ("title", "body", "text"))
    is_repeated = not body and " ".join(text.split()).startswith(" ".join(title.removesuffix("…").split()))
    return text if is_repeated else "\n\n".join(filter(None, (title, body, text)))  # `--dry-run` repeats the title


def _is_task(names: Collection[str]) -> bool:
    """Return whether a record with these fields is a task. Many other things have a `name`."""
    has_more = any(name in (*_DETAILS, *_STATUSES) or _FLAG.fullmatch(name) for name in names)
    return any(name in (*_TITLES, "body", "text", "description") and (name != "name" or has_more) for name in names)


def _name(key: str) -> str:
    return re.sub(r"(?<=[a-z])(?=[A-Z])|[\W_]+", " ", key).strip().lower() or key


def _fields(record: Record) -> Record:
    """Return a record's fields by their plain names, including those that an API puts one level down."""
    inner = next((each for each in map(record.get, _INNER) if isinstance(each, Record)), Record({}, 0))
    fields = {_name(key): value for key, value in (inner | record).items() if value is not inner}
    names = {
        key: each.get("name", each) for key in (*_STATUSES, "issuetype") if isinstance(each := fields.get(key), Record)
    }
    return Record(fields | names, record.line)


def _plain(value: object) -> str:
    """Return the text of a value. The rich text of Jira and Notion consists of objects with a `type`."""
    if isinstance(value, list):
        is_inline = any(isinstance(each, Record) and each.get("type") == "text" for each in value)
        return ("" if is_inline else "\n").join(map(_plain, value))
    if not isinstance(value, Record):
        return str(value or "").replace("\r\n", "\n")
    if (kind := str(value.get("type"))) in value or ("type" in value and "content" in value):
        return _plain(value.get(kind) or value.get("content"))
    texts = {key: text for key, each in value.items() if not _NOISE.fullmatch(_name(key)) and (text := _plain(each))}
    if kind == "hardBreak":
        return "\n"
    return "; ".join(f"{key}: {text}" if len(texts) > 1 else text for key, text in texts.items())


def _linked(records: list[Record], entries: list[Entry], warnings: list[str]) -> list[Entry]:
    """Apply `after` and `blockedBy`. Add a postponed entry for each open blocker that the file does not have."""
    has_blockers = any(map(_blockers, records))
    if not has_blockers and not any(record.get("after") for record in records):
        return entries
    number = ["number"] if has_blockers else []
    for record, entry in zip(records, entries, strict=True):
        entry.id = _id(record, *number, "id", "n", "url", "key", "task id", "issue key", "#")
    keys = [key for key in ("url", "id", "number") if key in records[0]]  # a blocker may be in another repository
    known = {(key, each.text(key)): entry.id for each, entry in zip(records, entries, strict=True) for key in keys}
    known |= {("", name): entry.id for entry in entries for name in (entry.title, entry.id)}
    unlisted = {}
    for record, entry in zip(records, entries, strict=True):
        for blocker in (each for each in _blockers(record) if each.text("state").lower() != "closed"):
            listed = next((known.get((key, blocker.text(key))) for key in keys if key in blocker), None)
            listed = listed or known.get(("", blocker.text("name")))
            entry.after = [*entry.after, name := listed or _id(blocker, "url", "number", "id")]
            if not listed and blocker.text("state").lower() == "open":
                unlisted[name] = Entry(Item(blocker.line, ""), name, name, "postponed", name)
    found = without_absent([*entries, *unlisted.values()], warnings)
    for record, entry in zip(records, entries, strict=True):
        entry.after = [*entry.after, *record.ids("after")]
    return found


def _blockers(record: Record) -> list[Record]:
    key = next(filter(record.get, _BLOCKERS), "")
    if isinstance(value := record.get(key), Record):
        return value.records("nodes")
    if isinstance(value, list) and all(isinstance(each, Record) for each in value):
        return value
    names = (name for each in record.ids(key) for name in re.findall(r"\w(?:[^,;\n]*\w)?", each))
    return [Record({"number": name, "id": name, "name": name}, record.line) for name in names if name.lower() != "none"]


def _id(record: Record, *keys: str) -> str:
    return next(filter(None, map(record.text, keys)), f"line {record.line}")


def _header(source: str) -> tuple[str, int] | None:
    """Return the separator of a table and the line of its header. One with a title column is preferred."""
    found = []
    for separator in "\t,;" if "--" in source[:100_000] else "\t,;|":  # not Markdown's tables
        rows = [*itertools.islice(_rows(source[:100_000], separator, is_strict=False), 30)]
        widest = 0
        for at, (line, cells) in enumerate(rows[:6]):
            if _MARKUP.match(cells[0]) and not cells[0].startswith("# "):  # an export may start with comments
                break
            names = [_name(cell) for cell in cells if cell.strip()]
            if len(names) > widest and _is_header(cells, names, [row for _, row in rows[at + 1 :]], is_first=not at):
                known = 1 + any(name in (*_STATUSES, *_DETAILS) for name in names) if _is_task(names) else 0
                found.append((-known, line, -(widest := len(names)), -len(cells), separator))
    return next(((separator, line) for _, line, _, _, separator in sorted(found)), None)


def _is_header(cells: list[str], names: list[str], below: list[list[str]], *, is_first: bool) -> bool:
    has_markup = any(_MARKUP.match(row[0]) for row in below)
    if len(names) == 1:
        headers = ("title", "id", "task", "tasks") if is_first else ("title",)
        return not has_markup and "".join(cells).strip().lower() in headers
    is_regular = 2 * sum(len(row) >= len(cells) for row in below) > len(below)
    is_spaced = any(cell.startswith(" ") for cell in cells[1:])
    if _is_task(names) and not is_spaced:
        return is_first or (is_regular and not has_markup)
    is_prose = is_spaced and (not is_first or (names[0] not in ("id", *_TITLES) and " " in "".join(names)))
    return is_regular and not (is_prose or has_markup) and all(_COLUMN.fullmatch(cell.strip()) for cell in cells)


def _table(source: str, separator: str, start: int) -> Iterator[Record]:
    """Yield the rows below the header. A repeated column has a line for each of its cells."""
    skipped = "\n" * (start - 1) + source.split("\n", start - 1)[-1]
    rows = ((line, [*map(str.strip, cells)]) for line, cells in _rows(skipped, separator, is_strict=True))
    header = next(rows)[1]
    names = [_name(cell) or "other" for cell in header]
    if not _is_task(names):
        problem = f"starts a table without a column of titles, among {named([*filter(None, header)])}"
        raise Unclear(start, problem, 'name the column that has the tasks "Title"')
    for line, cells in (row for row in rows if row[1] != header and {*row[1]} - {"", "FALSE"}):  # an unused checkbox
        if any(cells[len(header) :]):
            raise TaskFileError(line, "has more cells than the header", f"put quotes around a cell with {separator!r}")
        fields = dict.fromkeys(names, "")
        for name, cell in zip(names, cells, strict=False):
            fields[name] = f"{fields[name]}\n{cell}".strip()
        yield Record({**fields}, line)


def _rows(source: str, separator: str, *, is_strict: bool) -> Iterator[tuple[int, list[str]]]:
    """Yield the rows that are not empty, each with its first line."""
    lines = (found[1].rstrip(" ") + "\n" for found in re.finditer(r"([^\r\n]*)\r?\n?", source))
    reader = csv.reader(lines, delimiter=separator, skipinitialspace=is_strict, strict=is_strict)
    line = 1
    try:
        for cells in reader:
            if "".join(cells).strip(",; \t") and not cells[0].startswith("sep="):
                yield line, cells
            line = reader.line_num + 1
    except csv.Error as error:
        raise TaskFileError(line, f"is not valid CSV ({error})", "correct its quotes, or export it again") from None
