"""Decide which items of a list are tasks, and read the order that its `After:` lines declare."""

from __future__ import annotations

import itertools
import re
from collections.abc import Iterable, Iterator

from fleettrio.runs.reading.graph import Entry, Reading, State, named
from fleettrio.runs.reading.items import Block, read_blocks, with_context
from fleettrio.runs.reading.outline import MARKER, Outline, without_mark
from fleettrio.runs.reading.plain_lines import RULE, plain_items
from fleettrio.runs.reading.task_file import VERB, Item, TaskFileError, Unclear

__all__ = ("has_order", "read_list")

_AFTER = re.compile(rf"(?i)\s*(?:{MARKER}\s+)?[*_]*After[*_]*:(.*)")
_POSITIONS = re.compile(r"(?:[\s,;*_]|and\b|#?\d{1,9}\.?(?![^\s,;*_]))*+")
_NO_WORK = re.compile(
    r"(?i)\W*(?:out.of.scope|non.?goals|not (?:doing|in scope)|won.?t (?:do|fix)|(?:acceptance|success) criteria"
    r"|definition of done|(?:done|completed)\W*$)"
)
"""The headings whose items nobody is to do, even if they have checkboxes."""
_PROSE = re.compile(
    r"(?i)\W*(?:notes?|context|background|current state|goals?|requirements|constraints|rules|risks|assumptions"
    r"|considerations|references|(?:open )?questions|verification|test plan)\W*$"
)
"""The headings whose items alone do not make a file a list of tasks."""
_YAML = re.compile(r"(?m)^ *- [a-z_]+:(?: .*)?\n +[a-z_]+:(?: |$)")


def has_order(outline: Outline) -> bool:
    """Return whether an indented `After:` line names other items."""
    lines = (line for at, line in enumerate(outline.lines) if line and line[0] == " " and at not in outline.code)
    return any(map(_positions, lines))


def read_list(outline: Outline, *, as_list: bool) -> Reading:
    """Return the items or lines that are tasks. With `as_list`, all are. Raises `TaskFileError`, such as `Unclear`."""
    if not (blocks := read_blocks(outline)):
        items = [*plain_items(outline.lines)]
        if not as_list and _is_prose(items):
            raise Unclear(0, "it is not one open task on each line")
        return Reading("list", (Entry(item, item.title, item.words) for item in items), reason="one for each line")
    points = {block[0].number: block for block in blocks if block[0].marker}
    tasks = [*points.values()] if as_list else _tasks(outline, blocks)
    context = points.keys() - {block[0].number for block in tasks}
    reason = "one for each " + ("open checkbox" if not as_list and _boxes(*tasks) else "item")
    warnings = outline.unread({line.number - 1 for block in tasks for line in block})
    entries = (_entry(item, points[item.line], item.line in context) for item in with_context(blocks, context))
    return Reading("list", entries if as_list else _in_order(entries, points, warnings), warnings, reason)


def _tasks(outline: Outline, blocks: list[Block]) -> list[Block]:
    """Return the items of the lists that have a checkbox, or else those of the only list."""
    has_boxes = any(_boxes(block) for block in blocks if block[0].marker)
    lists = [(items, above) for items, above in _lists(blocks) if has_boxes == bool(_boxes(*items))]
    work = [each for each in lists if _boxes(*each[0]) == {False} or not any(map(_NO_WORK.match, each[1]))]
    tasks = [block for items, _ in work for block in items]
    if has_order(outline):
        return tasks
    if not has_boxes and (len(lists) > 1 or _YAML.search(outline.text(0, len(outline.lines)))):
        raise Unclear(0, "it has no checkboxes, and is not one plain list")
    is_divided = len(outline.headings) > 1 or "html_block" in outline.quoted.values()
    has_orders = any(VERB.match(line.text, line.marker.end()) for line, *_ in tasks if line.marker)
    is_minor = 2 * _size(tasks) < _size(block for block in blocks if not block[0].level)
    is_aside = all(any(map(_PROSE.match, above)) for _, above in work)
    if is_aside or (is_minor and (is_divided or not (has_boxes or has_orders))):
        raise Unclear(0, "most of it is no list of tasks")
    return tasks


def _lists(blocks: list[Block]) -> Iterator[tuple[list[Block], list[str]]]:
    """Yield the items of each list, and the headings of its sections."""
    headings: dict[int, str] = {}
    has_text = (block for block in blocks if block[0].text and not RULE.fullmatch(block[0].text))
    for kind, group in itertools.groupby(has_text, lambda block: _kind(block[0].marker)):
        if kind:
            yield [*group], [*headings.values()]
        for line, *_ in () if kind else (block for block in group if block[0].level):
            headings = {level: text for level, text in headings.items() if level < line.level} | {line.level: line.text}


def _kind(marker: re.Match[str] | None) -> str:
    return "" if not marker else "numbers" if any(map(str.isdigit, marker[0])) else "bullets"


def _boxes(*blocks: Block) -> set[bool]:
    """Return whether the checkboxes are open."""
    return {line.is_open for block in blocks for line in block if line.is_open is not None}


def _size(blocks: Iterable[Block]) -> int:
    return sum(any(map(str.isalnum, line.text)) for block in blocks for line in block)


def _is_prose(items: list[Item]) -> bool:
    """Return whether the lines are paragraphs or markup, or some of them are marked as finished."""
    has_gaps = bool(items) and items[-1].line - items[0].line >= len(items)
    for text in (item.text for item in items):
        is_paragraph = has_gaps and re.search(r"\w\w[.!?] +\w|。\w", text) and not VERB.match(text)
        if is_paragraph or re.match(r"x \d{4}-|DONE\b|</?\w+>", text) or without_mark(text) != text:
            return True
    return False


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
            unclear += [str(entry.item.line)] * (not after and any(map(str.isdigit, line.text)))
        if entry.after:
            first, *rest = entry.item.text.split("\n")
            entry.words = Item(0, "\n".join([first, *(text for text in rest if not _positions(text))])).words
        yield entry
    if unclear:
        form = 'an indented line such as "After: 1, 4"'
        warnings.append(f'"After:" in the task at line {named(unclear)} sets no order, which needs {form}')
