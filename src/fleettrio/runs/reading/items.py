"""Cut Markdown into the top-level items of its lists, and give each the text around it. Functions raise `Unclear`."""

import functools
import itertools
import re
import textwrap
from collections.abc import Container, Iterable, Iterator
from dataclasses import dataclass
from typing import NamedTuple

from fleettrio.runs.reading.marks import is_struck, without_mark
from fleettrio.runs.reading.outline import Outline
from fleettrio.runs.reading.plain_lines import RULE
from fleettrio.runs.reading.task_file import ITEM, VERB, Item, Unclear, is_wrapped
from fleettrio.schema.runs import MAX_TEXT

LABEL_LEVEL = 7
_LABEL = re.compile(r"(?:\S+ ){0,2}\S+:\**|\*\*(?:\S+ ){0,2}\w+\*\*")
"""A few words that act as a heading of the lowest level."""
_DISABLED = re.compile(r"# *(?:[-*+] |\d+[.)] .*\.$)")
_ORDER = re.compile(rf"##+ +(?:\d+[.)] )?{VERB.pattern}")
_NO_ITEM = "may be a task, but is not an item of the list"


class Line(NamedTuple):
    """A line outside comments. `level` is that of a heading, and `is_open` is None without a checkbox."""

    number: int
    text: str
    is_code: bool = False
    marker: re.Match[str] | None = None
    level: int = 0
    is_open: bool | None = None

    @property
    def indent(self) -> int:
        return len(self.text) - len(self.text.lstrip())


Block = list[Line]
"""A top-level item, or any other line alone."""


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


def read_blocks(outline: Outline) -> list[Block]:
    """Return the blocks of a text, or none if it has no item. An item behind a `#` is skipped."""
    if outline.unclosed is not None:
        raise Unclear(outline.unclosed + 1, "opens a block that never ends", "close that fence or comment")
    lines = [*_lines(outline)]
    if not any(line.marker for line in lines):
        return []
    blocks: list[Block] = []
    is_item = False
    for above, line in itertools.pairwise([Line(0, ""), *lines]):
        if is_item and _continues(blocks[-1][0], above, line):
            blocks[-1].append(line)
            continue
        if not line.is_code and not line.marker and re.match(r"(?:[-+•]|\d+[.)])[^\W\d]", line.text):
            raise Unclear(line.number, "has no space after its list marker")
        if line.marker and not is_item and above.text and not (above.level or above.text.endswith((":", "--", "=="))):
            if line.indent > above.indent + 1:
                raise Unclear(above.number, "has items below it, and may be a task or a heading")
            if not above.is_code and line.is_open is None:
                hint = 'start it with "- " if it is a task, or put an empty line below it if it is context'
                raise Unclear(above.number, _NO_ITEM, hint)
        if line.text.endswith(":") and not line.is_code and VERB.match(line.text) and VERB.match(above.text):
            raise Unclear(above.number, _NO_ITEM)
        blocks.append([line])
        is_item = bool(line.marker or _is_disabled(line))
    blocks = [block for block in blocks if not _is_disabled(block[0])]
    _check_headings([first for first, *_ in blocks if first.text])
    return blocks


def with_context(blocks: list[Block], context: Container[int] = (), *, for_ticked: bool = False) -> Iterator[Item]:
    """Yield each item on demand. Those whose line is in `context` count as prose, and are given as ticked."""
    sections = [_Section(0, [])]
    found = []
    for block in blocks:
        first = block[0]
        if first.marker:
            found.append((block, first.marker, [(section, len(section.lines)) for section in sections]))
        if first.marker and first.number not in context:
            for section in sections:
                section.has_items = True
        elif first.level:
            _end_sections(sections, first.level)
            sections.append(_Section(first.level, [first.text]))
        elif (first.is_code or not RULE.fullmatch(first.text)) and (first.text or sections[-1].lines[-1:] != [""]):
            sections[-1].lines += (line.text for line in block)
    _end_sections(sections, 1)
    for block, marker, places in found:
        item = _item(block, marker)
        if item.text and (item.line in context or (item.is_ticked and not for_ticked)):
            yield item._replace(is_ticked=True)
        elif item.text:
            above = _join(line for section, count in places for line in section.lines[:count])
            yield item._replace(context=above, below=_join(section.after(count) for section, count in reversed(places)))


def _lines(outline: Outline) -> Iterator[Line]:
    levels = {heading.at: heading.level for heading in outline.headings}
    boxes = {box.at: box.is_open for box in outline.boxes}
    for at, text in enumerate(outline.lines):
        if text is not None:
            is_start = at - 1 not in outline.code  # an item may open a fence
            is_quoted = at in outline.quoted or (at in outline.code and not is_start) or RULE.fullmatch(text.strip())
            marker = None if is_quoted or at in levels else ITEM.match(text)
            is_code = at in outline.code and not marker
            level = levels.get(at, LABEL_LEVEL if not (is_code or marker) and _LABEL.fullmatch(text) else 0)
            yield Line(at + 1, text, is_code, marker, level, boxes.get(at))


def _item(block: Block, marker: re.Match[str]) -> Item:
    first, *rest = block
    title = first.text[marker.end() :]
    struck = re.fullmatch(r"~~(.+)~~", title)
    is_marked = "✅" in marker[0] or (title.endswith(("✅", ")", "]")) and without_mark(title) != title)
    boxes = {line.is_open for line in rest if line.marker}
    is_ticked = (is_marked or boxes == {False}) if first.is_open is None else not first.is_open
    is_ticked |= bool(struck) or is_struck(title)
    body = textwrap.dedent("\n".join(line.text for line in rest))
    return Item(first.number, f"{struck[1] if struck else title}\n{body}".strip(), is_ticked=is_ticked)


def _join(lines: Iterable[str]) -> str:
    return re.sub(r"\n\n\n+", "\n\n", "\n".join(lines)).strip()


def _check_headings(lines: list[Line]) -> None:
    """Refuse a list whose headings seem to be the tasks, if one has no item. Nobody would be given that task."""
    orders = [at for at, line in enumerate(lines) if line.level and _ORDER.match(line.text)]
    for at in orders:
        end = next((end for end in range(at + 1, len(lines)) if 0 < lines[end].level <= lines[at].level), len(lines))
        if not any(line.marker for line in lines[at + 1 : end]) and (len(orders) > 1 or end == at + 1):
            raise Unclear(lines[at].number, "may be a task, but is a heading without items")


def _end_sections(sections: list[_Section], level: int) -> None:
    """End the sections at or under `level`. One that has only prose, such as a set of rules, stays as context."""
    while sections[-1].level >= level:
        ended = sections.pop()
        if not ended.has_items and any(ended.lines[1:]):
            sections[-1].lines += ended.lines


def _is_disabled(line: Line) -> bool:
    return not line.is_code and bool(_DISABLED.match(line.text))


def _continues(first: Line, above: Line, line: Line) -> bool:
    """Return whether `line` belongs to the item that starts at `first`."""
    if line.is_code or not line.text or line.indent > first.indent + bool(line.marker):
        return True
    if line.marker or not above.text or line.level or _is_disabled(line) or RULE.fullmatch(line.text):
        return False
    if is_wrapped(above.text, line.text):
        return True
    if first.is_open is None or VERB.match(line.text):
        raise Unclear(line.number, "may be a task, or part of the item above it")
    return first.is_open
