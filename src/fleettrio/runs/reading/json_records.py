"""Parse JSON or JSON Lines so that each object knows its line, and check the types of its fields."""

import json
import re
from collections.abc import Iterator

from fleettrio.runs.reading.graph import plan_error
from fleettrio.runs.reading.task_file import TaskFileError

NOT_TEXT = re.compile(r"[\0\ud800-\udfff]")
_UP_TO_BRACE = re.compile(r'(?:[^"{}]++|"(?:[^"\\]++|\\.)*+")*+[{}]')
_BETWEEN_VALUES = re.compile(r"\s*(?:(?P<end>\[\s*\])|(?P<element>\[\s*))?")
_BETWEEN_ELEMENTS = re.compile(r"\s*(?:(?P<end>\])|(?P<element>,\s*)|(?P<error>))")


class Record(dict[str, object]):
    """A JSON object. Its methods treat null as absent, and raise `TaskFileError` for a wrong type."""

    __slots__ = ("line",)

    def __init__(self, fields: dict[str, object], line: int) -> None:
        super().__init__(fields)
        self.line = line

    def text(self, key: str) -> str:
        """Return a string or a number as text."""
        return self._checked(key, self.get(key), "text or a number").strip()

    def prose(self, key: str) -> str:
        """Return a field of any type as text, with a line for each element of a list."""
        value = self.get(key) or ""
        text = "\n".join(f"- {_shown(each)}" for each in value) if isinstance(value, list) else _shown(value)
        return self._checked(key, text and key + text, "valid text").removeprefix(key)

    def ids(self, key: str) -> list[str]:
        """Return a list of ids, or a text with commas between them, as a list of texts."""
        values = value if isinstance(value := self.get(key), list) else self.text(key).split(",")
        return [text for each in values if (text := self._checked(key, each, "a list of ids").strip())]

    def records(self, key: str) -> list[Record]:
        value = self.get(key) or []
        if not isinstance(value, list) or not all(isinstance(each, Record) for each in value):
            raise self.invalid(key, "a list of objects")
        return value

    def invalid(self, key: str, expected: str) -> TaskFileError:
        return plan_error(self.line, f"starts an object whose {key[:80]!r} is not {expected}", "correct that")

    def _checked(self, key: str, value: object, expected: str) -> str:
        if isinstance(value, bool | list | dict) or NOT_TEXT.search(str(value)):
            raise self.invalid(key, expected)
        return "" if value is None else str(value)


def read_records(source: str) -> Iterator[Record]:
    """Yield the top-level objects and the elements of top-level arrays. A string becomes an object's `text`."""
    lines = _lines_of_objects(source)
    decoder = json.JSONDecoder(object_hook=lambda fields: Record(fields, next(lines)), parse_float=str)  # 1.10 is an id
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
        yield value if isinstance(value, Record) else Record({"text": value} if isinstance(value, str) else {}, line)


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
