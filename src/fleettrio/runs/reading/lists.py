"""Decide which items of a list are tasks, and read the order that its numbers or `After:` lines state."""

import contextlib
import itertools
import re
from collections.abc import Container, Iterable, Iterator
from typing import NamedTuple

from fleettrio.runs.reading.graph import Entry, Reading, State, named, warning
from fleettrio.runs.reading.items import LABEL_LEVEL, Block, Line, read_blocks, with_context
from fleettrio.runs.reading.labels import labelled_sections
from fleettrio.runs.reading.marks import ASIDE, NO_WORK, without_mark
from fleettrio.runs.reading.outline import MARKER, Outline
from fleettrio.runs.reading.plain_lines import RULE, plain_items
from fleettrio.runs.reading.task_file import VERB, Item, TaskFileError, Unclear

_AFTER = re.compile(rf"(?i)\s*(?:{MARKER}\s+)?[*_]*After[*_]*:(.*)")
_POSITIONS = re.compile(r"(?:[\s,;*_]|and\b|#?\d{1,9}\.?(?![^\s,;*_]))*")
_COUNTERS = (
    r"\d{1,2}(?:\\?[.):]|(?:\.\d+)+\.?| [-–—])[*_]* ",
    r"\d{1,2}[.、)][^\W\d]",
    r"[a-z][.)] ",
    r"(?:step|phase) #?\d+\b",
    r"(?:step|task)(?: #?\d+)?[*_]*:",  # Conductor's `Task:` has no number
)
_NUMBER = re.compile(rf"(?i)[*_]*(?:{'|'.join(_COUNTERS)})")
"""What counts an item, apart from its marker."""
_CHAINED = "; --as-list drops the order"
_YAML = re.compile(r"(?m)^ *- [a-z_]+:(?: .*)?\n +[a-z_]+:(?: |$)|^[a-z_]+: .*\n[a-z_]+:$")
_NO_LINE = re.compile(r"x \d{4}-|DONE\b|</?\w+>|(?:name|title|goal|description): ")


class _List(NamedTuple):
    items: list[Block]
    boxes: set[bool]
    is_barred: bool
    """Whether a heading above it says that it is no work."""
    is_aside: bool


def has_order(outline: Outline) -> bool:
    """Return whether an indented `After:` line names other items."""
    lines = (line for at, line in enumerate(outline.lines) if line and line[0] == " " and at not in outline.code)
    return any(map(_positions, lines))


def read_list(outline: Outline, *, as_list: bool) -> Reading:
    """Return the items or lines that are tasks. With `as_list`, all are. Raises `TaskFileError`, such as `Unclear`."""
    if not (blocks := read_blocks(outline)):
        return _read_lines(outline, as_list=as_list)
    points = {block[0].number: block for block in blocks if block[0].marker}
    warnings: list[str] = []
    lists = [*_lists(blocks)]
    tasks = [*points.values()] if as_list else _tasks(outline, blocks, lists, warnings)
    context = points.keys() - {block[0].number for block in tasks}
    reason = "one per " + ("checkbox" if not as_list and _boxes(*tasks) else "item")
    sent = _lines(block for block in tasks if _boxes(block) != {False})
    warnings += outline.check_boxes(sent, _lines(block for each in lists if each.is_barred for block in each.items))
    entries = (_entry(item, points[item.line], item.line in context) for item in with_context(blocks, context))
    if as_list:
        return Reading("list", entries, warnings, reason)
    declared = _in_order(entries, points, warnings)
    if not has_order(outline) and len(steps := _steps(outline, tasks)) > 1:
        return Reading("list", _chained(declared, steps), warnings, reason + _CHAINED)
    return Reading("list", declared, warnings, reason)


def _read_lines(outline: Outline, *, as_list: bool) -> Reading:
    items = plain_items(outline.lines) if as_list else _plain_lines(outline)
    entries = (Entry(item, item.title, item.words) for item in items)
    steps = set() if as_list else {item.line for item in items if _NUMBER.match(item.text)}
    if len(steps) > 1:
        return Reading("list", _chained(entries, steps), reason="one per line" + _CHAINED)
    return Reading("list", entries, reason="one per line")


def _steps(outline: Outline, tasks: list[Block]) -> set[int]:
    """Return the line numbers of the items that are numbered, or that stand under a heading such as `Phase 1`."""
    phases = (each for each in labelled_sections(outline) if each.kind != "number")
    in_phase = {at for phase in phases for at in range(phase.start, phase.end)}
    return {first.number for first, *_ in tasks if _is_numbered(first) or first.number - 1 in in_phase}


def _is_numbered(line: Line) -> bool:
    return _kind(line.marker) == "numbers" or bool(line.marker and _NUMBER.match(line.text, line.marker.end()))


def _chained(entries: Iterable[Entry], steps: Container[int]) -> Iterator[Entry]:
    """Make each entry that starts at one of these lines follow the one before."""
    after: list[str] = []
    for position, entry in enumerate(entries, 1):
        entry.id = str(position)
        if entry.item.line in steps:
            entry.after, after = after, [entry.id]
        yield entry


def _lines(blocks: Iterable[Block]) -> set[int]:
    return {line.number - 1 for block in blocks for line in block}


def _tasks(outline: Outline, blocks: list[Block], lists: list[_List], warnings: list[str]) -> list[Block]:
    """Return the items of the lists that have a checkbox, or else those of the only list."""
    has_boxes = any(each.boxes for each in lists)
    work = [each for each in lists if has_boxes == bool(each.boxes) and not each.is_barred]
    tasks = [block for each in work for block in each.items]
    others = [each.items[0][0] for each in lists if has_boxes and not (each.boxes or each.is_barred or each.is_aside)]
    warnings += warning("a list without checkboxes is only context, at line", [str(line.number) for line in others])
    if has_order(outline):
        return tasks
    if not has_boxes and (len(lists) > 1 or _YAML.search(outline.text(0, len(outline.lines)))):
        raise Unclear(0, "it has no checkboxes, and is not one plain list")
    if others and True not in _boxes(*tasks):
        raise Unclear(others[0].number, "starts a list without checkboxes, and no checkbox is open")
    size, total = _size(tasks), _size(block for block in blocks if not block[0].level)
    is_divided = len(outline.headings) > 1 or "html_block" in outline.quoted.values()
    is_plain = not (has_boxes or any(VERB.match(line.text, line.marker.end()) for line, *_ in tasks if line.marker))
    needed = (is_divided + is_plain) / 2  # either sign of a document asks for half of the text, and both for all
    if size < needed * total or all(each.is_aside for each in work):
        raise Unclear(0, "it is more than a list of tasks")
    return tasks


def _lists(blocks: list[Block]) -> Iterator[_List]:
    headings: dict[int, str] = {}
    has_text = (block for block in blocks if block[0].text and not RULE.fullmatch(block[0].text))
    for kind, group in itertools.groupby(has_text, lambda block: _kind(block[0].marker)):
        if kind:
            boxes = _boxes(*(items := [*group]))
            is_aside = any(map(ASIDE.match, headings.values()))
            is_barred = any(map(NO_WORK.match, headings.values())) or (is_aside and boxes == {False})
            yield _List(items, boxes, is_barred and any(_boxes(item) != {False} for item in items), is_aside)
            headings.pop(LABEL_LEVEL, None)
        else:
            for line in (line for line, *_ in group if line.level):
                headings = {level: text for level, text in headings.items() if level < line.level}
                headings[line.level] = line.text


def _kind(marker: re.Match[str] | None) -> str:
    return "" if not marker else "numbers" if any(map(str.isdigit, marker[0])) else "bullets"


def _boxes(*blocks: Block) -> set[bool]:
    """Return whether the checkboxes are open."""
    return {line.is_open for block in blocks for line in block if line.is_open is not None}


def _size(blocks: Iterable[Block]) -> int:
    return sum(any(map(str.isalnum, line.text)) for block in blocks for line in block)


def _plain_lines(outline: Outline) -> list[Item]:
    """Return the lines, unless they are paragraphs or markup, or some are marked as finished or excluded."""
    with contextlib.suppress(Unclear):
        items = [*plain_items(outline.lines)]
        texts = [item.text for item in items]
        sentences = [text for text in texts if text.endswith((".", "。")) and not VERB.match(text)]
        has_gaps = bool(items) and items[-1].line - items[0].line >= len(items)
        has_paragraph = any(re.search(r"\w\w[.!?] +\w|。\w", each) for each in sentences)
        is_prose = has_gaps and (has_paragraph or sentences == texts)
        has_marks = any(_NO_LINE.match(text) or without_mark(text) != text for text in texts)
        if not (is_prose or has_marks or any(NO_WORK.match(heading.text) for heading in outline.headings)):
            return items
    raise Unclear(0, "it has no list, and is not one task on each line")


def _positions(text: str) -> list[str]:
    found = _AFTER.match(text)
    return [str(int(n)) for n in re.findall(r"\d+", found[1])] if found and _POSITIONS.fullmatch(found[1]) else []


def _entry(item: Item, block: Block, is_context: bool) -> Entry:
    state: State = "context" if is_context else "finished" if item.is_ticked else "open"
    if state == "finished" and (box := next((line for line in block[1:] if line.is_open), None)):
        problem = f"has an open checkbox, but belongs to the finished item at line {item.line}"
        raise TaskFileError(box.number, problem, "tick it, or open that item again")
    return Entry(item, item.title, item.words, state)


def _in_order(entries: Iterable[Entry], points: dict[int, Block], warnings: list[str]) -> Iterator[Entry]:
    """Apply the `After:` lines, which are no part of a key."""
    unclear = []
    for position, entry in enumerate(entries, 1):
        entry.id = str(position)
        for line in (line for line in points[entry.item.line][1:] if not line.is_code and _AFTER.match(line.text)):
            entry.after = [*entry.after, *(after := _positions(line.text))]
            if not after and any(map(str.isdigit, line.text)):
                unclear.append(str(entry.item.line))
        if entry.after:
            first, *rest = entry.item.text.split("\n")
            entry.words = Item(0, "\n".join([first, *(text for text in rest if not _positions(text))])).words
        yield entry
    if unclear:
        form = 'an indented line such as "After: 1, 4"'
        warnings.append(f'"After:" in the task at line {named(unclear)} sets no order, which needs {form}')
