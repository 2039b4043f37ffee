"""Read a file of tasks. It is split only on evidence of where its tasks are, and is otherwise one task."""

import re
from pathlib import Path

from fleettrio.runs.reading.exports import read_data
from fleettrio.runs.reading.graph import Entry, Reading, assemble, plan_item, within_limits, words_of
from fleettrio.runs.reading.labels import by_headings, by_labels, by_tool
from fleettrio.runs.reading.lists import has_order, read_list
from fleettrio.runs.reading.outline import Outline, read_outline
from fleettrio.runs.reading.steps import read_steps
from fleettrio.runs.reading.task_file import ITEM, TaskFile, TaskFileError, Unclear, as_title, decode_file

_HEAD = re.compile(r"(?:.*\n){10000}(?=(?:.*\n){10000})")
"""The start of a file that takes long to parse."""
_STATUS = re.compile(r"""(?m)^[ \t-]*status:[ \t"']*(\w*).*""")
_TODOS = re.compile(r"(?m)^todos:(?! *(?:\[ *\]|null|~)? *\n+(?:\w|---))")
"""Cursor's key in the front matter, unless its value is empty."""
_WHOLE = "Do all that this document asks, except what it marks as finished, postponed or out of scope. Do not edit it."


def read_plan(
    data: bytes, path: str = "", *, file: Path | None = None, as_list: bool = False, in_order: bool = False
) -> TaskFile:
    """Return the tasks of a file, predecessors first. Raises `TaskFileError`.

    `path` is where the model finds the plan, if it can. A task's `after` has its direct predecessors, and the nearest
    open tasks behind the finished ones.
    """
    source = decode_file(data)
    try:
        reading = read_data(source, path, file, as_list=as_list)
    except Unclear as error:
        if as_list:
            raise
        reading = _document(Outline("", [*source.split("\n")]), path, str(error))
    if not reading and (head := _HEAD.match(source)):
        try:
            within_limits(_read_text(head[0], path, as_list=as_list, in_order=in_order).entries)
        except TaskFileError as error:
            if not error.line:  # too many tasks; any other error may come from the cut
                raise
    return assemble(reading or _read_text(source, path, as_list=as_list, in_order=in_order), in_order=in_order)


def _read_text(source: str, path: str, *, as_list: bool, in_order: bool) -> Reading:
    outline = read_outline(source, is_list=as_list)
    if as_list:
        return read_list(outline, as_list=True)
    if _TODOS.search(outline.matter):
        reading = _document(outline, path, "its front matter has todos")
        if in_order and by_headings(outline):  # only the todos say what is finished, and no heading need have them
            reading.warnings.append("--in-order makes steps of its headings only once you have removed its todos")
        return reading
    if steps := by_tool(outline):
        return read_steps(outline, steps, path)
    if has_order(outline):
        return read_list(outline, as_list=False)
    try:
        steps = by_labels(outline)
        return read_steps(outline, steps, path) if steps else read_list(outline, as_list=False)
    except Unclear as error:
        steps = by_headings(outline)
        if steps and in_order:
            return read_steps(outline, steps, path)
        has_items = any(ITEM.match(line or "") for line in outline.lines)
        option = "--in-order makes steps of its numbered headings" if steps else "--as-list makes its items tasks"
        return _document(outline, path, f"{error}; {option}" if steps or has_items else str(error))


def _document(outline: Outline, path: str, reason: str) -> Reading:
    body = "\n".join(line for line in outline.lines if line is not None)
    name = re.search(r"""(?m)^(?:name|title): *["']?(\w.*?)["']?$""", outline.matter)
    heading = next((heading.text for heading in outline.headings), "")
    statuses = {status.lower() for status in _STATUS.findall(outline.matter)}
    entry = Entry(
        plan_item(1, (outline.matter + body).strip(), _WHOLE, path),
        as_title(name[1] if name else heading or body.strip() or outline.matter),
        words_of(_STATUS.sub("", outline.matter) + body),
        "finished" if statuses and statuses <= {"completed", "done", "cancelled"} else "open",
    )
    return Reading("document", [entry] if entry.words else [], reason=f"the whole document, because {reason}")
