"""Read tasks from JSON, JSON Lines, CSV or YAML: a planning tool's plan, or else a task for each open record."""

import itertools
from collections.abc import Iterator
from pathlib import Path

from fleettrio.runs.reading.graph import Reading
from fleettrio.runs.reading.records.csv_syntax import find_header, read_table
from fleettrio.runs.reading.records.fields import is_task
from fleettrio.runs.reading.records.json_syntax import is_json, read_json
from fleettrio.runs.reading.records.record import Record
from fleettrio.runs.reading.records.yaml_syntax import may_be_yaml, read_yaml, top_records
from fleettrio.runs.reading.task_file import TaskFileError, Unclear
from fleettrio.schema.runs import MAX_TASKS
lazy from fleettrio.runs.reading.records.holders import TaskList, find_list
lazy from fleettrio.runs.reading.records.listing import read_list
lazy from fleettrio.runs.reading.records.tools import without_board
lazy from fleettrio.runs.reading.records.trackers import read_tracker


def read_data(source: str, path: str, file: Path | None, *, as_list: bool) -> Reading | None:
    """Return the tasks of a decoded file, or None if it has no records. Raises `TaskFileError`."""
    try:
        if is_json(source):
            return _read_objects(read_json(source), path, file, as_list=as_list)
        if documents := _yaml_documents(source, (file or Path(path)).suffix.lower()):
            return _read_objects(top_records(documents), path, file, as_list=as_list)
    except RecursionError:
        raise TaskFileError(0, "its JSON or YAML is nested too deeply", "export the file again") from None
    if header := find_header(source):
        return read_list(TaskList(read_table(source, *header)), path, as_list=as_list)
    return None


def is_table(source: str) -> bool:
    """Return whether a text is CSV or TSV with a header."""
    return not is_json(source) and find_header(source) is not None


def _read_objects(rest: Iterator[Record], path: str, file: Path | None, *, as_list: bool) -> Reading:
    head = [*itertools.islice(rest, MAX_TASKS + 1)]  # a file past the limits is refused before it is all parsed
    if not as_list and (reading := read_tracker(head, rest, path, file)):
        return reading
    if len(head) == 1:
        head = [without_board(head[0])]
    return read_list(find_list(head, rest), path, as_list=as_list)


def _yaml_documents(source: str, suffix: str) -> list[object]:
    """Return the documents of a file that is meant as YAML. Much Markdown is valid YAML too, and gives none."""
    if suffix in (".yaml", ".yml"):
        documents = read_yaml(source)
        return documents if any(map(_is_data, documents)) else []
    if suffix in (".md", ".markdown") or not may_be_yaml(source):
        return []
    try:
        documents = read_yaml(source)
    except Unclear:
        return []
    has_front_matter = source.startswith("---") and "\n---" in source
    return documents if not has_front_matter and any(map(_has_records, documents)) else []


def _is_data(document: object) -> bool:
    """Return whether a document is a mapping or a list of mappings. A list of sentences is read as Markdown."""
    return all(isinstance(each, Record) for each in (document if isinstance(document, list) else [document]))


def _has_records(value: object) -> bool:
    """Return whether a value has a task with several fields, which a list in Markdown does not give."""
    if not isinstance(value, Record | list):
        return False
    inside = [*value.values()] if isinstance(value, Record) else value
    is_found = any(isinstance(each, Record) and len(each) > 1 and is_task(each, is_listed=True) for each in inside)
    return is_found or any(map(_has_records, inside))
