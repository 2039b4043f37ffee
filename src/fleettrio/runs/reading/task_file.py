"""Read a file of tasks: a Markdown list, plain lines or JSON. A file whose tasks are unclear is refused."""

from __future__ import annotations

import contextlib
import csv
import functools
import hashlib
import itertools
import json
import re
import textwrap
import unicodedata
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from fleettrio._util.answers import shorten
from fleettrio._util.usertext import UnreadableText, decode_text, strip_invisible
from fleettrio.errors import USAGE, FleetTrioError
from fleettrio.schema.runs import MAX_TASKS, MAX_TEXT, NewTask

__all__ = (
    "CONTEXT",
    "JSON_FORM",
    "OMITTED",
    "Item",
    "Keys",
    "Layout",
    "TaskFile",
    "TaskFileError",
    "as_title",
    "check_limits",
    "decode_file",
    "is_json",
    "is_record",
    "json_text",
    "read_items",
    "read_layout",
    "read_line",
    "read_list",
    "whole_title",
    "without_below",
)

_LIST_FORM = 'start each task with "- ", as in "- Fix the parser.", and indent its other lines'
JSON_FORM = 'give each task as {"text": "..."}, or as {"title": "...", "body": "..."}'
CONTEXT = "\n\nContext from the list of tasks:\n"
"""Separates a task's own text from what it shares with others."""
OMITTED = "\n[The rest of the context is omitted.]"
_BELOW = "\n\nFurther down in the file:\n"
"""Starts the part of the context that does not identify a task."""
_MAX_TITLE = 200
_MAX_TITLE_LINES = 8
_MIN_WRAP_COLUMN = 60
_MAX_LINES = 250_000
_BOX = r"(?:\[\s?[xX✓✔-]?\s?\](?![(\[])|[☐☑☒✅]\ufe0f?)"
_ITEM = re.compile(rf" *(?:(?:[-*+•◦▪–—]|\(?\d{{1,9}}[.)])(?:\s+|$|(?={_BOX}))|(?={_BOX}))({_BOX})?\s*")
_HEADING = re.compile(r"(#+)(?:\s+|$)")
_LABEL = re.compile(r"(?:\S+ ){0,2}\S+:\**|\*\*(?:\S+ ){0,2}\w+\*\*")
"""A few words that act as a heading of the lowest level."""
_RULE = re.compile(r"([-*_=])(?: *\1){2,}")
_FENCE = re.compile(r"`{3,}(?=[^`]*$)|~{3,}")
_FRONT_MATTER = re.compile(r"\A---\n[a-z_-]+:.*\n(?:(?:[\w-]+:| ).*\n)*---\n")
_SENTENCE_END = re.compile(r"[.!?。！？][\"'”’)`*]*$")
_OPEN_END = re.compile(r"(?:[,\\，、]| (?:an|and|but|not|never|don['’]t|of|or|the|to|with|without|unless|except))$")
_NEXT_SENTENCE = re.compile(r"(?<=\w\w[.!?]) (?=[A-Z])")
_NEW_BLOCK = re.compile(rf"$|{_ITEM.pattern}|{_FENCE.pattern}|[#>|]|[*_]*(?:\w+ ){{0,2}}\w+[*_]*:[*_]*(?: |$)")
"""The start of a line that cannot continue a sentence, such as `After: 1`."""
_VERB = re.compile(
    r"(?:Add|Build|Bump|Change|Check|Clean|Convert|Create|Delete|Document|Drop|Explain|Find|Fix|Implement|Improve"
    r"|Investigate|List|Make|Merge|Move|Read|Refactor|Remove|Rename|Replace|Review|Rewrite|Run|Split|Summari[sz]e|Test"
    r"|Translate|Update|Upgrade|Write) "
)
"""Typical openings of a task, which distinguish it from a continued sentence."""
_ORDER = re.compile(rf"##+ +(?:\d+[.)] )?{_VERB.pattern}")
_COLUMN_NAME = re.compile(r'(?i)"?(?:id|tasks?|titles?|todo|text|description)"?')
_NOT_PLAIN = {
    r"\s": "is indented, but belongs to no list item",
    r"#+[^\d#]": "may be a heading, a comment or a task",
    r">|//|<[!?]|[\w-]+ = \S+$": "does not look like a task",
    r".*:$": "introduces the lines below it",
    r"\||.*\t|[-:|,; ]+$": "looks like part of a table",
}


class TaskFileError(FleetTrioError):
    """The file cannot be used. The message names the `line`, unless that is 0, but not the file."""

    exit_code = USAGE

    def __init__(self, line: int, problem: str, hint: str = _LIST_FORM) -> None:
        super().__init__(f"line {line} {problem}" if line else problem, hint=hint)
        self.line = line


class TaskFile(NamedTuple):
    """The open tasks, and the keys of the ticked ones."""

    tasks: list[NewTask]
    ticked: list[str]
    format: str = "list"
    warnings: Sequence[str] = ()
    """Complete phrases, without the file's name."""


class _Line(NamedTuple):
    number: int
    text: str
    is_code: bool

    @property
    def indent(self) -> int:
        return len(self.text) - len(self.text.lstrip())

    @property
    def marker(self) -> re.Match[str] | None:
        return None if self.is_code or _RULE.fullmatch(self.text.strip()) else _ITEM.match(self.text)


class Item(NamedTuple):
    """A task, and the number of its first line."""

    line: int
    text: str
    context: str = ""
    is_ticked: bool = False
    below: str = ""

    @property
    def body(self) -> str:
        """The text with its context, and with as much of `below` as fits in a task."""
        start = f"{self.text}{CONTEXT}{self.context}".rstrip() + _BELOW
        if self.below and len(start) + len(self.below) <= MAX_TEXT:
            return start + self.below
        if self.below and (room := MAX_TEXT - len(start) - len(OMITTED)) >= 0:
            return start + self.below[:room] + OMITTED
        return self.text + f"{CONTEXT}{self.context}" * bool(self.context)

    @property
    def title(self) -> str:
        return as_title(self.text)

    @property
    def words(self) -> str:
        """The text without its layout, which identifies the item."""
        lines = without_below(self.text).split("\n")  # JSON from `--dry-run` has the context in its text
        words = " ".join(_without_marker(line.strip()) for line in lines).split()
        return unicodedata.normalize("NFC", " ".join(words))


class Layout(NamedTuple):
    """The items of a list, or the plain lines that are tasks."""

    items: list[Item]
    is_list: bool = False


class Keys:
    """The keys of a file's items, which must be taken in the order of the file."""

    def __init__(self) -> None:
        self._seen = Counter[str]()

    def take(self, words: str) -> str:
        digest = hashlib.sha256(words.encode()).hexdigest()[:24]
        self._seen[digest] += 1
        return f"{digest}-{self._seen[digest]}"


@dataclass
class _Section:
    level: int
    lines: list[str]
    has_items: bool = False

    @functools.cached_property
    def _joined(self) -> tuple[str, list[int]]:
        return "\n".join(self.lines), [0, *itertools.accumulate(len(line) + 1 for line in self.lines)]

    def after(self, count: int) -> str:
        """Return as much as a task can hold of what follows `count` lines. The section must have ended."""
        text, starts = self._joined
        return text[starts[count] : starts[count] + MAX_TEXT]


def read_list(source: str) -> TaskFile:
    """Return the tasks of a decoded file. Raises `TaskFileError`.

    A key depends only on the words of its item, and on how many equal items precede it.
    """
    found = TaskFile([], [])
    keys = Keys()
    for item in read_items(source):
        if not item.is_ticked:
            check_limits(item, len(found.tasks))
            found.tasks.append(NewTask(item.title, item.body, keys.take(item.words)))
        elif len(item.text) <= 2 * MAX_TEXT:  # a longer one was never a task in any layout
            found.ticked.append(keys.take(item.words))
    return found


def read_items(source: str) -> Iterator[Item]:
    """Return the items of a decoded file on demand. They may end after the first that `check_limits` refuses."""
    items = _json_items(source) if is_json(source) else _items(source, is_for_send=False)[0]
    if _COLUMN_NAME.fullmatch(source.strip()):  # for `send`, one word may be a script's input
        raise TaskFileError(next(items).line, "looks like part of a table")
    return items


def check_limits(item: Item, earlier: int) -> None:
    """Refuse an open item that is too long, or that is one too many after `earlier` others."""
    if len(item.body) > MAX_TEXT:
        problem = f"starts a task of more than {MAX_TEXT:,} characters, with its context"
        raise TaskFileError(item.line, problem, "commit the details as a file, and name that in the task")
    if earlier == MAX_TASKS:
        raise TaskFileError(0, f"it has more than {MAX_TASKS:,} tasks", "split it into several files")


def without_below(body: str) -> str:
    """Return the body of an item as if it had no text below it."""
    start, found, _ = body.partition(_BELOW)
    return start.removesuffix(CONTEXT.rstrip()) if found else body


def as_title(text: str) -> str:
    """Return the title of `text`, at a length that suits a table."""
    return shorten(whole_title(text), _MAX_TITLE)


def whole_title(text: str) -> str:
    """Return the first line of `text` and, if that was wrapped, the rest of its last sentence."""
    above, *lines = (" ".join(line.split()) for line in text.split("\n", _MAX_TITLE_LINES)[:_MAX_TITLE_LINES])
    parts = [above]
    for line in lines:
        is_full = len(above) + len(line.partition(" ")[0]) >= _MIN_WRAP_COLUMN
        is_wrapped = _OPEN_END.search(above) or (is_full and not line[:1].isupper())
        if _SENTENCE_END.search(above) or above.endswith(":") or not is_wrapped or _NEW_BLOCK.match(line):
            break
        above = _NEXT_SENTENCE.split(line, 1)[0]
        parts.append(above)
    return " ".join(parts)


def is_json(source: str) -> bool:
    """Return whether a decoded file is meant as JSON or JSON Lines."""
    return bool(re.match(r'\s*(?:\{\s*["\'“}]|\[\s*(?:[{"]|\]\s*\Z))', source))


def read_layout(text: str) -> Layout:
    """Return the items of a text that is not JSON, for `send`. Raises `TaskFileError`."""
    items, is_list = _items(_normalise(text), is_for_send=True)
    return Layout([*items], is_list)


def _items(text: str, *, is_for_send: bool) -> tuple[Iterator[Item], bool]:
    """Return the items, and whether they are a list. Each is built on demand, so a caller can stop at its limits."""
    lines = list(_lines(text))
    if not any(line.marker for line in lines):
        return _plain_items(lines), False
    _check_headings(lines)
    return _list_items(_blocks(lines), is_for_send=is_for_send), True


def read_line(number: int, text: str, above: str) -> bool:
    """Return whether a further line of a stream of plain lines is a task. Raises `TaskFileError`."""
    text = _normalise(text).rstrip()
    line = _Line(number, text, is_code=bool(_FENCE.match(text)))
    if line.marker:
        raise TaskFileError(number, "starts a list below plain lines")
    if _is_skipped(text):
        return False
    _check_plain(line, "" if _is_skipped(above) else above.strip())
    return True


def is_record(text: str) -> bool:
    """Return whether a line is whole data: JSON, or a table's row that has a number or path, and so is no header."""
    if text.startswith(("{", "[")):
        with contextlib.suppress(ValueError, RecursionError):
            return bool(json.loads(text))
    cells = [cell.strip('"') for cell in re.split(r"[\t,;]", text)]
    if len(cells) < 2 or text.count('"') % 2 or _ITEM.match(text) or text.startswith(("#", "{", "[")):
        return False
    return any(cell.isdecimal() or (" " not in cell and re.search(r"\w[./]\w", cell)) for cell in cells)


def decode_file(data: bytes) -> str:
    """Return the text of a file, with newlines as its only line endings. Raises `TaskFileError`."""
    if max(data.count(b"\n"), data.count(b"\r")) > _MAX_LINES:
        raise TaskFileError(0, f"it has more than {_MAX_LINES:,} lines", "split it into several files")
    try:
        return _normalise(decode_text(data))
    except UnreadableText as error:
        raise TaskFileError(0, str(error), "") from None


def _normalise(text: str) -> str:
    if "\0" in text or text.startswith("{\\rtf"):
        raise TaskFileError(0, "it is not plain text", "save the file as UTF-8 text")
    text = re.sub(r"\x1b\[[0-9;]*[mK]", "", text)  # colours
    return re.sub(r"(?m)^[\ufeff\u200b]+", "", re.sub(r"(?<!\r)\r*\n|\r", "\n", text)).removesuffix("\x1a")


def _without_marker(text: str) -> str:
    return text[marker.end() :] if (marker := _ITEM.match(text)) else text


def _lines(text: str) -> Iterator[_Line]:
    """Yield the lines outside front matter and HTML comments. Outside code, indentation becomes spaces."""
    text = _FRONT_MATTER.sub(lambda found: "\n" * found[0].count("\n"), textwrap.dedent(text))
    closer = ""
    opened_at = 0
    for number, raw in enumerate(text.split("\n"), 1):
        content = raw.strip() if strip_invisible(raw) else ""
        opened_at = opened_at if closer else number
        if closer == "-->" or (not closer and content.startswith("<!--")):
            _, end, content = (part.strip() for part in content.partition("-->"))
            closer = "" if end else "-->"
            if not content:
                continue
        if closer:
            closer = "" if content.startswith(closer) and not content.strip(closer) else closer
            yield _Line(number, raw.rstrip(), is_code=True)
        elif fence := _FENCE.match(_without_marker(content)):
            closer = fence[0]
            yield _Line(number, raw.rstrip(), is_code=content.startswith(closer))
        else:
            indent = len(raw[: len(raw) - len(raw.lstrip())].expandtabs(4))
            yield _Line(number, (" " * indent + content).rstrip(), is_code=False)
    if closer:
        raise TaskFileError(opened_at, "opens a block that never ends", f"close it with {closer}")


def _list_items(blocks: Iterator[list[_Line]], *, is_for_send: bool) -> Iterator[Item]:
    for item, places in _placed_items(blocks, is_for_send=is_for_send):
        if item.is_ticked and not is_for_send:  # `send` tells equal items apart by their context
            yield item
        else:
            above = _join(line for section, count in places for line in section.lines[:count])
            below = _join(section.after(count) for section, count in reversed(places))
            yield item._replace(context=above, below=below)


def _placed_items(blocks: Iterator[list[_Line]], *, is_for_send: bool) -> list[tuple[Item, list[tuple[_Section, int]]]]:
    """Return each item with its sections, and the number of their lines above it."""
    sections = [_Section(0, [])]
    found = []
    stray = open_items = 0
    for first, *rest in blocks:
        if marker := first.marker:
            for section in sections:
                section.has_items = True
            if (item := _item(first, marker, rest)).text:
                found.append((item, [(section, len(section.lines)) for section in sections]))
                open_items += not item.is_ticked
                stray = 0
            if open_items > MAX_TASKS and not is_for_send:
                break
        elif level := _level(first):
            _end_sections(sections, level)
            sections.append(_Section(level, [first.text]))
        elif first.is_code or not _RULE.fullmatch(first.text):
            if first.text or sections[-1].lines[-1:] != [""]:
                sections[-1].lines.append(first.text)
            if is_for_send and sections[-1].has_items and not first.is_code and _VERB.match(first.text):
                stray = stray or first.number
    if stray:  # `run` takes it as context, and has a preview that shows this
        hint = 'start it with "- " if it is a task, or put a heading above it if it is context'
        raise TaskFileError(stray, "may be a task, but is not an item of the list", hint)
    _end_sections(sections, 1)
    return found


def _item(first: _Line, marker: re.Match[str], rest: list[_Line]) -> Item:
    body = textwrap.dedent("\n".join(line.text for line in rest))
    title = first.text[marker.end() :]
    struck = re.fullmatch(r"~~(.+)~~", title)
    is_ticked = bool(struck or (marker[1] or "").strip("[]☐\ufe0f").strip())
    return Item(first.number, f"{struck[1] if struck else title}\n{body}".strip(), is_ticked=is_ticked)


def _join(lines: Iterator[str]) -> str:
    return re.sub(r"\n\n\n+", "\n\n", "\n".join(lines)).strip()


def _check_headings(lines: list[_Line]) -> None:
    """Refuse a list whose headings seem to be the tasks, if one has no item. Nobody would be given that task."""
    lines = [line for line in lines if line.text and not _is_disabled(line)]
    for above, line in itertools.pairwise(lines):
        is_order = line.number == above.number + 1 and line.text.endswith(":") and _VERB.match(line.text)
        if is_order and not line.is_code and _VERB.match(above.text):
            raise TaskFileError(above.number, "may be a task, but is not an item of the list")
    orders = [at for at, line in enumerate(lines) if not line.is_code and _ORDER.match(line.text)]
    for at in orders:
        level = _level(lines[at])
        end = next((later for later in range(at + 1, len(lines)) if 0 < _level(lines[later]) <= level), len(lines))
        if not any(line.marker for line in lines[at + 1 : end]) and (len(orders) > 1 or end == at + 1):
            raise TaskFileError(lines[at].number, "may be a task, but is a heading without items")


def _level(line: _Line) -> int:
    """Return the level of a heading, or 0 for any other line."""
    if line.is_code:
        return 0
    return len(heading[1]) if (heading := _HEADING.match(line.text)) else 7 * bool(_LABEL.fullmatch(line.text))


def _end_sections(sections: list[_Section], level: int) -> None:
    """End the sections at or under `level`. One that has only prose, such as a set of rules, stays as context."""
    while sections[-1].level >= level:
        ended = sections.pop()
        if not ended.has_items and any(ended.lines[1:]):
            sections[-1].lines += ended.lines


def _blocks(lines: list[_Line]) -> Iterator[list[_Line]]:
    """Yield the lines of each top-level item together, and every other line alone. Skip items behind a `#`."""
    block: list[_Line] = []
    is_item = False
    for above, line in itertools.pairwise([_Line(0, "", is_code=False), *lines]):
        if is_item and _continues(block[0], above, line):
            block.append(line)
            continue
        if not line.is_code and not line.marker and re.match(r"(?:[-+•]|\d+[.)])[^\W\d]", line.text):
            raise TaskFileError(line.number, "has no space after its list marker")
        is_under_prose = not is_item and above.text and not (_level(above) or above.text.endswith((":", "--", "==")))
        if line.marker and is_under_prose and line.indent > above.indent + 1:
            raise TaskFileError(above.number, "has items below it, and may be a task or a heading")
        if line.marker and is_under_prose and not above.is_code:
            hint = 'start it with "- " if it is a task, or put an empty line below it if it is context'
            raise TaskFileError(above.number, "may be a task, but is not an item of the list", hint)
        if block and not _is_disabled(block[0]):
            yield block
        block = [line]
        is_item = bool(line.marker) or _is_disabled(line)
    if not _is_disabled(block[0]):
        yield block


def _is_disabled(line: _Line) -> bool:
    return not line.is_code and bool(re.match(r"# *(?:[-*+] |\d+[.)] .*\.$)", line.text))


def _continues(first: _Line, above: _Line, line: _Line) -> bool:
    """Return whether `line` belongs to the item that starts at `first`."""
    if line.is_code or not line.text or line.indent > first.indent + bool(line.marker):
        return True
    if line.marker or not above.text or _level(line) or _is_disabled(line) or _RULE.fullmatch(line.text):
        return False
    if _is_wrapped(above.text, line.text):
        return True
    raise TaskFileError(line.number, "may be a task, or part of the item above it")


def _is_wrapped(above: str, text: str) -> bool:
    """Return whether `text` seems to continue a sentence of the line above it."""
    if _SENTENCE_END.search(above):
        return False
    if _OPEN_END.search(above):
        return True
    if _VERB.match(text) or (text[0].isupper() and text.split(maxsplit=1)[0] == above.split(maxsplit=1)[0]):
        return False
    signs = (
        text[0].islower() and not _without_marker(above)[:1].islower(),
        bool(_SENTENCE_END.search(text)),
        len(above) >= 55,
    )
    return sum(signs) >= 2


def _plain_items(lines: list[_Line]) -> Iterator[Item]:
    lines = [line for line in lines if not _is_skipped(line.text)]
    has_header = len(lines) > 1 and _COLUMN_NAME.fullmatch(lines[0].text)
    if has_header or _is_table([line.text[:1_000] for line in lines[:20]]):
        raise TaskFileError(lines[0].number, "looks like part of a table")
    for above, line in itertools.pairwise([_Line(0, "", is_code=False), *lines]):
        _check_plain(line, above.text.strip() if line.number == above.number + 1 else "")
        yield Item(line.number, line.text.strip())


def _is_skipped(text: str) -> bool:
    return not text or bool(re.match(r"\s*(?:#\s|#+$)", text) or _RULE.fullmatch(text))


def _check_plain(line: _Line, above: str) -> None:
    text = line.text if line.indent > 1 else line.text.removeprefix(" ")  # one space is a slip, not an indent
    if line.is_code or text.startswith(('{"', '[{"')):
        raise TaskFileError(line.number, "starts code or JSON that belongs to no list item")
    for pattern, problem in _NOT_PLAIN.items():
        if re.match(pattern, text):
            raise TaskFileError(line.number, problem)
    if above and _is_wrapped(above, text):
        raise TaskFileError(line.number, "seems to continue the line above it")


def _is_table(lines: list[str]) -> bool:
    """Return whether the lines have equally many cells, or are a lone header, and the first is no sentence."""
    for delimiter in ",;|" * bool(lines):
        header, *rows = csv.reader(lines, delimiter=delimiter)
        is_prose = f"{delimiter} " in lines[0] and any(len(cell.split()) > 1 for cell in header)
        is_regular = 2 * sum(len(row) >= len(header) for row in rows) > len(rows)
        is_lone_header = not rows and any(_COLUMN_NAME.fullmatch(cell.strip()) for cell in header)
        if len(header) > 1 and not is_prose and (is_regular or is_lone_header):
            return True
    return False


def _json_items(text: str) -> Iterator[Item]:
    position = 0
    line = 1
    while start := re.compile(r"\S").search(text, position):
        line += text.count("\n", position, start.start())
        position = start.end()
        try:
            for number, (entry, end) in enumerate(_json_entries(text, start.start()), 1):
                if not (task := json_text(entry)):
                    subject = f"starts an array whose item {number} " * (start[0] == "[")
                    raise TaskFileError(line, f"{subject}has no valid text or title", JSON_FORM)
                position = end
                yield Item(line, task)
        except (ValueError, RecursionError) as error:
            raise TaskFileError(getattr(error, "lineno", line), "is not valid JSON", JSON_FORM) from None
        if start[0] == "[":
            position = text.index("]", position) + 1
        line += text.count("\n", start.start(), position)


def _json_entries(text: str, position: int) -> Iterator[tuple[object, int]]:
    """Yield the value at `position`, or each element if it is an array, with the position of its end."""
    decode = json.JSONDecoder().raw_decode
    if text[position] != "[":
        yield decode(text, position)
        return
    position += 1
    separator = re.compile(r"\s*")
    while not re.compile(r"\s*\]").match(text, position):
        if not (gap := separator.match(text, position)):
            raise json.JSONDecodeError("no comma", text, len(text) - len(text[position:].lstrip()))
        entry, position = decode(text, gap.end())
        yield entry, position
        separator = re.compile(r"\s*,\s*")


def json_text(entry: object) -> str:
    """Return the task that a JSON value describes, or an empty string if it is none."""
    parts = [entry.get(key) or "" for key in ("title", "body", "text")] if isinstance(entry, dict) else [entry]
    texts = [part.replace("\r\n", "\n").strip() for part in parts if isinstance(part, str)]
    if len(texts) < len(parts) or re.search(r"[\0\ud800-\udfff]", "".join(texts)):
        return ""
    title = " ".join(texts[0].removesuffix("…").split())
    if " ".join(texts[-1].split()).startswith(title) and not any(texts[1:-1]):  # as after `--dry-run`
        return texts[-1]
    return "\n\n".join(filter(None, texts))
