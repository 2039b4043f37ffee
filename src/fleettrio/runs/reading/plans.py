"""Read a plan or a list of tasks, in whichever format it has."""

from __future__ import annotations

import re

from fleettrio.runs.reading.documents import read_document
from fleettrio.runs.reading.graph import Reading, assemble
from fleettrio.runs.reading.json_records import read_records
from fleettrio.runs.reading.lists import read_flat, read_json_list, read_marked_list
from fleettrio.runs.reading.task_file import TaskFile, decode_file, is_json, read_list
from fleettrio.runs.reading.trackers import read_tracker

__all__ = ("read_plan",)

_PLAN_KEYS = re.compile(r'"(?:tasks|issue_type|userStories|passes|after|blockedBy)"\s*:')
"""Without these, JSON is a flat list, which is refused for its size before it is all parsed."""


def read_plan(data: bytes, path: str = "", *, as_list: bool = False, in_order: bool = False) -> TaskFile:
    """Return the tasks of a file, predecessors first. Raises `TaskFileError`.

    `path` is where the model finds the plan, if it can. A task's `after` has its direct predecessors, and the nearest
    open tasks behind the finished ones. `ticked` also has the records that are left out for now.
    """
    source = decode_file(data)
    reading = None if as_list else _recognise(source, path)
    if reading is None and not in_order:
        return read_list(source)
    return assemble(reading or read_flat(source), in_order=in_order)


def _recognise(source: str, path: str) -> Reading | None:
    if not is_json(source):
        return read_document(source, path) or read_marked_list(source)
    records = read_records(source) if _PLAN_KEYS.search(source) else []
    return read_tracker(records, path) or read_json_list(records)
