"""Parse YAML into the records that JSON gives. Only the parser's events are used, so no tag constructs anything."""

import re
from collections.abc import Iterator

lazy import yaml

from fleettrio.runs.reading.records.record import Record, as_record
from fleettrio.runs.reading.task_file import Unclear

_START = re.compile(r"(?:(?:[ \t]*#.*|[ \t]*|%YAML.*|--- *)\n)*+ *(?:- +(?:[a-z_][\w-]*|I[Dd]|Title|Name)|\w[\w-]*):\s")
_CONSTANTS = {"": None, "~": None, "null": None, "true": True, "false": False}
"""All other scalars stay text, so that the id 1.10 and the title "No" remain what they are."""
_MAX_DEPTH = 64
_MAX_REPEATED = 2**20
"""How many characters aliases may add to a file."""


def may_be_yaml(source: str) -> bool:
    """Return whether a text starts with a key, or with a list item whose key is unlike a label such as `Task:`."""
    return bool(_START.match(source))


def read_yaml(source: str) -> list[object]:
    """Return the documents of a file that are not empty. Raises `Unclear`."""
    loader = yaml.CSafeLoader if yaml.__with_libyaml__ else yaml.SafeLoader
    try:
        return [document for document in _Builder(yaml.parse(source, loader)).documents() if document is not None]
    except yaml.YAMLError as error:
        mark = getattr(error, "problem_mark", None)
        raise _invalid(mark.line + 1 if mark else 1, "is not valid YAML") from None


def top_records(documents: list[object]) -> Iterator[Record]:
    """Yield the documents that are mappings, and the elements of those that are lists."""
    for document in documents:
        for each in document if isinstance(document, list) else [document]:
            yield as_record(each, 1)


def _invalid(line: int, problem: str) -> Unclear:
    return Unclear(line, problem, "correct it")


class _Builder:
    def __init__(self, events: Iterator[yaml.Event]) -> None:
        self._events = events
        self._anchors: dict[str, tuple[object, int]] = {}
        """Each value with its size, as if its aliases were written out."""
        self._size = 0
        self._repeated = 0

    def documents(self) -> Iterator[object]:
        for event in self._events:
            if isinstance(event, yaml.NodeEvent):
                yield self._value(event, 0)

    def _value(self, event: yaml.NodeEvent, depth: int) -> object:
        line = event.start_mark.line + 1 if event.start_mark else 1
        if depth > _MAX_DEPTH:
            raise _invalid(line, "is nested too deeply")
        if isinstance(event, yaml.AliasEvent):
            return self._alias(str(event.anchor), line)
        start = self._size
        self._size += 1
        value: object
        if isinstance(event, yaml.ScalarEvent):
            self._size += len(event.value)
            value = event.value if event.style else _CONSTANTS.get(event.value.lower(), event.value)
        elif isinstance(event, yaml.SequenceStartEvent):
            value = [*self._elements(depth)]
        else:
            value = _mapping([*self._elements(depth)], line)
        if event.anchor:
            self._anchors[event.anchor] = value, self._size - start
        return value

    def _elements(self, depth: int) -> Iterator[object]:
        while isinstance(event := next(self._events), yaml.NodeEvent):
            yield self._value(event, depth + 1)

    def _alias(self, anchor: str, line: int) -> object:
        if anchor not in self._anchors:
            raise _invalid(line, "has an alias without an anchor above it")
        value, size = self._anchors[anchor]
        self._size += size
        self._repeated += size
        if self._repeated > _MAX_REPEATED:
            raise _invalid(line, f"has aliases that repeat more than {_MAX_REPEATED:,} characters")
        return value


def _mapping(elements: list[object], line: int) -> Record:
    merged: dict[str, object] = {}
    own: dict[str, object] = {}
    for key, value in zip(elements[::2], elements[1::2], strict=True):
        if isinstance(key, list | Record):
            raise _invalid(line, "starts a mapping with a key that is not text")
        if str(key) in own:  # a missing dash would otherwise hide a task
            raise _invalid(line, f"starts a mapping that repeats the key {str(key)[:80]!r}")
        if key != "<<":
            own[str(key)] = value
            continue
        for each in reversed(value) if isinstance(value, list) else [value]:
            merged |= as_record(each, line)
    return Record(merged | own, line)
