"""Parse JSON or JSON Lines so that each object knows its line, and check the types of its fields."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator

from fleettrio.runs.reading.graph import plan_error
from fleettrio.runs.reading.task_file import TaskFileError

__all__ = ("Record", "read_values")

_UP_TO_BRACE = re.compile(r'[^"{}]*(?:"[^"\\]*(?:\\.[^"\\]*)*"[^"{}]*)*[{}]')


class Record(dict[str, object]):
    """A JSON object. Its methods treat null as absent, and raise `TaskFileError` for a wrong type."""

    __slots__ = ("line",)
    line: int

    def text(self, key: str) -> str:
        """Return a string or a number as text."""
        return self._as_text(key, self.get(key), "text or a number")

    def ids(self, key: str) -> list[str]:
        """Return one id, or a list of them, as text."""
        value = self.get(key)
        values = value if isinstance(value, list) else [value]
        return [text for each in values if (text := self._as_text(key, each, "a list of ids"))]

    def records(self, key: str) -> list[Record]:
        """Return a list of objects."""
        value = self.get(key)
        if value is None:
            return []
        if not isinstance(value, list) or not all(isinstance(each, Record) for each in value):
            raise self.invalid(key, "a list of objects")
        return value

    def part(self, fields: dict[str, object]) -> Record:
        """Return the object that a plain value in this one stands for."""
        record = Record(fields)
        record.line = self.line
        return record

    def invalid(self, key: str, expected: str) -> TaskFileError:
        """Return the error for a field."""
        return plan_error(self.line, f"starts an object whose {key[:80]!r} is not {expected}", "correct that")

    def _as_text(self, key: str, value: object, expected: str) -> str:
        if isinstance(value, bool | list | dict) or re.search(r"[\0\ud800-\udfff]", str(value)):
            raise self.invalid(key, expected)
        return "" if value is None else str(value).strip()


def read_values(source: str) -> list[object]:
    """Return the values of a text, with the elements in place of each top-level array. Raises `TaskFileError`."""
    lines = _lines_of_objects(source)

    def located(fields: dict[str, object]) -> Record:
        record = Record(fields)
        record.line = next(lines)
        return record

    decode = json.JSONDecoder(object_hook=located, parse_float=str).raw_decode  # the id 1.10 is not 1.1
    values: list[object] = []
    position = 0
    while start := re.compile(r"\S").search(source, position):
        try:
            value, position = decode(source, start.start())
        except (ValueError, RecursionError) as error:
            line = getattr(error, "lineno", source.count("\n", 0, start.start()) + 1)
            raise TaskFileError(line, "is not valid JSON", "correct it, or export the file again") from None
        values += value if isinstance(value, list) else [value]
    return values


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
