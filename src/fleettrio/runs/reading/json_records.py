"""Parse JSON or JSON Lines so that each object knows its line, and check the types of its fields."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator

from fleettrio.runs.reading.graph import plan_error
from fleettrio.runs.reading.task_file import TaskFileError

__all__ = ("Record", "read_records")

_NOT_TEXT = re.compile(r"[\0\ud800-\udfff]")
_UP_TO_BRACE = re.compile(r'[^"{}]*(?:"[^"\\]*(?:\\.[^"\\]*)*"[^"{}]*)*[{}]')


class Record(dict[str, object]):
    """A JSON object. Its methods treat null as absent, and raise `TaskFileError` for a wrong type."""

    __slots__ = ("line",)

    def __init__(self, fields: dict[str, object], line: int) -> None:
        super().__init__(fields)
        self.line = line

    def text(self, key: str) -> str:
        """Return a string or a number as text."""
        return self._as_text(key, self.get(key), "text or a number")

    def prose(self, key: str) -> str:
        """Return a field of any type as text, with a line for each element of a list."""
        value = self.get(key)
        if not value:
            return ""
        try:
            text = "\n".join(f"- {_shown(each)}" for each in value) if isinstance(value, list) else _shown(value)
        except RecursionError:
            raise self.invalid(key, "text") from None
        if _NOT_TEXT.search(key + text):
            raise self.invalid(key, "valid text")
        return text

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

    def invalid(self, key: str, expected: str) -> TaskFileError:
        """Return the error for a field."""
        return plan_error(self.line, f"starts an object whose {key[:80]!r} is not {expected}", "correct that")

    def _as_text(self, key: str, value: object, expected: str) -> str:
        if isinstance(value, bool | list | dict) or _NOT_TEXT.search(str(value)):
            raise self.invalid(key, expected)
        return "" if value is None else str(value).strip()


def read_records(source: str) -> list[Record]:
    """Return the top-level objects and the elements of top-level arrays. Any other value becomes an object's `text`."""
    lines = _lines_of_objects(source)
    decoder = json.JSONDecoder(object_hook=lambda fields: Record(fields, next(lines)), parse_float=str)  # 1.10 is an id
    records: list[Record] = []
    position = 0
    line = 1
    while start := re.compile(r"\S").search(source, position):
        line += source.count("\n", position, start.start())
        try:
            value, position = decoder.raw_decode(source, start.start())
        except (ValueError, RecursionError) as error:
            raise TaskFileError(
                getattr(error, "lineno", line), "is not valid JSON", "correct it, or export the file again"
            ) from None
        values = value if isinstance(value, list) else [value]
        records += [each if isinstance(each, Record) else Record({"text": each}, line) for each in values]
        line += source.count("\n", start.start(), position)
    return records


def _shown(value: object) -> str:
    return value.replace("\r\n", "\n").strip() if isinstance(value, str) else json.dumps(value, ensure_ascii=False)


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
