"""Parse JSON or JSON Lines so that each object knows its line."""

import json
import re
from collections.abc import Iterator

from fleettrio.runs.reading.records.fields import Meaning, meaning_of
from fleettrio.runs.reading.records.record import Record, as_record
from fleettrio.runs.reading.task_file import TaskFileError, Unclear

_START = re.compile(r'\s*(?:\{\s*["\'“}]|\[\s*(?:[{"]|\]\s*\Z))')
_UP_TO_BRACE = re.compile(r'(?:[^"{}]++|"(?:[^"\\]++|\\.)*+")*+[{}]')
_BETWEEN_VALUES = re.compile(r"\s*(?:(?P<end>\[\s*\])|(?P<element>\[\s*))?")
_BETWEEN_ELEMENTS = re.compile(r"\s*(?:(?P<end>\])|(?P<element>,\s*)|(?P<error>))")


def is_json(source: str) -> bool:
    """Return whether a text starts like an object, or like an array of objects or strings."""
    return bool(_START.match(source))


def read_json(source: str) -> Iterator[Record]:
    """Yield the top-level objects and the elements of top-level arrays. Raises `TaskFileError`."""
    lines = _lines_of_objects(source)
    # Floats stay text, since 1.10 may be an id.
    decoder = json.JSONDecoder(object_pairs_hook=lambda pairs: _record(pairs, next(lines)), parse_float=str)
    start, end, line, between = 0, 0, 1, _BETWEEN_VALUES
    while (gap := between.match(source, end)) and (gap.end() < len(source) or gap.lastgroup in ("element", "error")):
        line += source.count("\n", start, gap.end())
        start = end = gap.end()
        between = _BETWEEN_ELEMENTS if gap.lastgroup == "element" else _BETWEEN_VALUES
        if gap.lastgroup == "end":
            continue
        try:
            if gap.lastgroup == "error":
                raise ValueError("no comma")
            value, end = decoder.raw_decode(source, start)
        except (ValueError, RecursionError) as error:
            hint = "correct it, or export the file again"
            raise TaskFileError(getattr(error, "lineno", line), "is not valid JSON", hint) from None
        yield as_record(value, line)


def _record(pairs: list[tuple[str, object]], line: int) -> Record:
    record = Record(dict(pairs), line)
    for key, value in pairs if len(record) < len(pairs) else ():
        if value != record[key] and meaning_of(key) not in (Meaning.OTHER, Meaning.DETAILS):
            raise Unclear(line, f"starts an object that repeats the key {key[:80]!r}", "remove one of them")
    return record


def _lines_of_objects(source: str) -> Iterator[int]:
    """Yield the first line of each object, in the order in which the objects end."""
    opened: list[int] = []
    line = 1
    for found in _UP_TO_BRACE.finditer(source):
        line += found[0].count("\n")
        if found[0].endswith("{"):
            opened.append(line)
        else:
            yield opened.pop()
