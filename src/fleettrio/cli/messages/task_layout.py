"""Tell how the input of `send --each` is laid out. Functions raise `TaskFileError` for a line that is unclear."""

import contextlib
import json
import re
from typing import NamedTuple

from fleettrio.runs.reading.exports import is_table
from fleettrio.runs.reading.plain_lines import is_task, plain_items
from fleettrio.runs.reading.task_file import ITEM, VERB, Item, Unclear, normalise
lazy from fleettrio.runs.reading.items import Block, read_blocks, with_context
lazy from fleettrio.runs.reading.outline import read_outline


class Layout(NamedTuple):
    """The items of a list, or the plain lines that are tasks."""

    items: list[Item]
    is_list: bool = False


def read_layout(text: str) -> Layout:
    """Return the items of a text that is not JSON."""
    outline = read_outline(text := normalise(text), is_list=True)
    if blocks := read_blocks(outline):
        _check_end(blocks)
        return Layout([*with_context(blocks, for_ticked=True)], is_list=True)  # it tells equal items apart
    if is_table(text) and not text.strip().isalpha():  # one word may be a script's input
        raise Unclear(next(n for n, line in enumerate(text.split("\n"), 1) if line), "looks like part of a table")
    return Layout([*plain_items(outline.lines)])


def read_line(number: int, text: str, above: str) -> bool:
    """Return whether a further line of a stream of plain lines is a task."""
    return is_task(number, normalise(text).rstrip(), above)


def is_record(text: str) -> bool:
    """Return whether a line is whole data: JSON, or a table's row that has a number or path, and so is no header."""
    if text.startswith(("{", "[")):
        with contextlib.suppress(ValueError, RecursionError):
            return bool(json.loads(text))
    cells = [cell.strip('"') for cell in re.split(r"[\t,;]", text)]
    if len(cells) < 2 or text.count('"') % 2 or ITEM.match(text) or text.startswith(("#", "{", "[")):
        return False
    return any(cell.isdecimal() or (" " not in cell and re.search(r"\w[./]\w", cell)) for cell in cells)


def _check_end(blocks: list[Block]) -> None:
    """Refuse prose that starts like a task, below the last item and in its section."""
    end = max(at for at, block in enumerate(blocks) if block[0].marker)
    for line, *_ in blocks[end + 1 :]:
        if line.level:
            return
        if not line.is_code and VERB.match(line.text):
            hint = 'start it with "- " if it is a task, or put a heading above it if it is context'
            raise Unclear(line.number, "may be a task, but is not an item of the list", hint)
