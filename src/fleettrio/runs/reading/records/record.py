"""The objects that every syntax is parsed into."""

import json
import re

from fleettrio.runs.reading.graph import plan_error
from fleettrio.runs.reading.task_file import TaskFileError

NOT_TEXT = re.compile(r"[\0\ud800-\udfff]")


class Record(dict[str, object]):
    """An object or a row, with its first line. Its methods treat null as absent, and raise for a wrong type."""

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


def as_record(value: object, line: int) -> Record:
    """Return an element of a list of tasks as a record. A string becomes its `text`."""
    if isinstance(value, Record):
        return value
    return Record({"text": value} if isinstance(value, str) else {}, line)


def _shown(value: object) -> str:
    return value.replace("\r\n", "\n").strip() if isinstance(value, str) else json.dumps(value, ensure_ascii=False)
