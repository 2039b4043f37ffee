"""Find the tasks in the input of `send --each`, with the reader of `run`, and give each its key.

Rules:
1. Plain lines, and records for a script such as JSON Lines, are sent as they are, under keys made of their text.
2. A file, or a pipe that ends promptly, is checked as a whole before anything is sent. A slower pipe of plain lines is
   sent as it comes, up to its first unclear line.
3. A list item is identified by its words. The daemon refuses a key with another text, so an item that was sent before
   keeps the text that it had then.
"""

import collections
import math
import re
import select
import time
from collections.abc import Iterable, Iterator, Mapping
from typing import BinaryIO, NamedTuple

from fleettrio.cli.common.output import note
from fleettrio.cli.messages.batch_summary import name_lines
from fleettrio.cli.messages.line_input import body_limit, decode_line, is_file, read_batches
from fleettrio.cli.messages.task_layout import Layout, is_record, read_layout, read_line
from fleettrio.client.line_keys import LineKeys
from fleettrio.limits import MAX_POLL_S
from fleettrio.runs.reading.task_file import Item, TaskFileError, without_below

_PROMPT_S = 1.0
"""How long after its first line a pipe may end, and still be read as a whole."""
_MAX_HEAD_BYTES = 1024 * 1024
"""A pipe that has more is not awaited, because it may be endless."""
_INVISIBLE = "\ufeff\u200b\x1a"
"""A byte order mark where files were joined, a zero-width space, and the end of a DOS file."""
_JSON_DOCUMENT = re.compile(r'\[\s*(?:\{.*|".*,|\])?|\{\s*(?:".*[,{\[])?')
"""The first line of an array of objects, or of a value that has several lines."""
_JSON_HINT = "put each item on a line with `jq -rc '.[]'`, or send a list of messages with --lines"
_LITERAL_HINT = "to send every line as it is, add --literal"


class KeyedTask(NamedTuple):
    key: str
    body: bytes


Tasks = list[tuple[int, KeyedTask | ValueError]]
"""Line numbers, each with its task or the reason that it cannot be sent."""


class TaskInput:
    """The input of one command. Call `read_head`, and then `batches`."""

    def __init__(self, stream: BinaryIO, *, is_literal: bool) -> None:
        self._stream = stream
        self._is_literal = is_literal
        self._batches = read_batches(stream)
        self._limit = body_limit()
        self._lines: dict[int, str] = {}
        self._size = 0
        self._has_records = False
        self.layout = Layout([])
        self.problems: dict[int, ValueError] = {}
        """The lines of the head that are too long or not text."""
        self.has_ended = False

    def read_head(self, deadline: float, *, needs_all: bool) -> None:
        """Read as much as shows the layout, until the monotonic `deadline` at most. Raises `TaskFileError`."""
        if needs_all or is_file(self._stream):
            self._read_until(math.inf)
        while not self.has_ended and self._is_ready(deadline):
            if self._read_until(min(deadline, time.monotonic() + _PROMPT_S), self._size + _MAX_HEAD_BYTES):
                break
            if not self._is_plain():
                note(f"waiting for the end of the input, which is not one task on each line; {_LITERAL_HINT}")
                if not self._read_until(deadline):
                    raise TaskFileError(0, "the input did not end in time; nothing was sent", _LITERAL_HINT)
            elif self.layout.items or self.problems:
                return
        try:
            self.layout = self._read_layout()
        except TaskFileError as error:
            hint = "; ".join(filter(None, (error.hint, _LITERAL_HINT)))
            raise TaskFileError(0, f"{error}; nothing was sent", hint) from None

    def batches(self, prefix: str, earlier: Mapping[str, bytes]) -> Iterator[Tasks]:
        """Yield the tasks of the head, and then those of each further read.

        For a list, `earlier` has the keys that were used before, each with its body if that was kept.
        """
        if self.layout.is_list:
            yield self._list_tasks(prefix, earlier)
            return
        keys = LineKeys(prefix)
        tasks = {item.line: _line_task(self._lines[item.line], keys) for item in self.layout.items}
        _note_skipped(self._lines.keys() - tasks.keys(), "a comment or separator")
        yield sorted([*tasks.items(), *self.problems.items()])
        for batch in self._batches:
            lines, problems = self._decode(batch)
            found: Tasks = [*problems.items()]
            for number, line in lines.items():
                try:
                    if self._is_task(number, line):
                        found.append((number, _line_task(line, keys)))
                    else:
                        _note_skipped([number], "a comment or separator")
                except TaskFileError as error:
                    self.has_ended = True
                    yield [*found, (number, ValueError(f"{error}, so the rest is not read; {_LITERAL_HINT}"))]
                    return
            yield found

    def _is_ready(self, deadline: float) -> bool:
        while not select.select([self._stream], [], [], min(MAX_POLL_S, max(0.0, deadline - time.monotonic())))[0]:
            if time.monotonic() >= deadline:
                return False
        return True

    def _read_until(self, deadline: float, max_bytes: float = math.inf) -> bool:
        """Add to the head, and return whether the input has ended."""
        while self._size < max_bytes and self._is_ready(deadline):
            if (batch := next(self._batches, None)) is None:
                self.has_ended = True
                break
            lines, problems = self._decode(batch)
            self._lines |= lines
            self.problems |= problems
            self._size += sum(len(line) for _, line in batch)
        return self.has_ended

    def _decode(self, batch: Iterable[tuple[int, bytes]]) -> tuple[dict[int, str], dict[int, ValueError]]:
        lines = {}
        problems = {}
        for number, data in batch:
            try:
                if _trim(line := decode_line(data, self._limit)):
                    lines[number] = line
            except ValueError as problem:
                problems[number] = ValueError(str(problem))  # a traceback would keep the line in memory
        return lines, problems

    def _is_plain(self) -> bool:
        try:
            self.layout = self._read_layout()
        except TaskFileError:
            return False
        return not self.layout.is_list

    def _read_layout(self) -> Layout:
        items = [Item(number, _trim(line)) for number, line in self._lines.items()]
        if self._is_literal or not items:
            return Layout(items)
        is_one_array = self.has_ended and len(items) == 1 and re.fullmatch(r'\[\s*".*\]', items[0].text)
        if is_one_array or _JSON_DOCUMENT.fullmatch(items[0].text):
            raise TaskFileError(items[0].line, "starts a JSON document, not one task on each line", _JSON_HINT)
        self._has_records = all(is_record(item.text) for item in items)
        if self._has_records:
            return Layout(items)
        return read_layout("\n".join(self._lines.get(number, "") for number in range(1, items[-1].line + 1)))

    def _is_task(self, number: int, line: str) -> bool:
        """Judge a line that follows the head. Raises `TaskFileError`."""
        above = self._lines.get(number - 1, "")
        self._lines = {number: line}
        return self._is_literal or (self._has_records and is_record(_trim(line))) or read_line(number, line, above)

    def _list_tasks(self, prefix: str, earlier: Mapping[str, bytes]) -> Tasks:
        items = self.layout.items
        line_keys = LineKeys(prefix)
        as_lines = {number: _line_task(line, line_keys) for number, line in self._lines.items()}
        numbers = [*as_lines]
        positions = {number: position for position, number in enumerate(numbers)}
        tasks: Tasks = []
        changed = []
        for item, key in zip(items, _item_keys(items, prefix, earlier), strict=True):
            if item.is_ticked:
                continue
            start = positions[item.line]
            own = numbers[start : start + sum(bool(line.strip()) for line in item.text.split("\n"))]
            if all(as_lines[number].key in earlier for number in own):  # sent by release 0.4.0, or with `--literal`
                tasks += [(number, as_lines[number]) for number in own]
                continue
            body = earlier.get(key) or item.body.encode()
            tasks.append((item.line, KeyedTask(key, body)))
            if body != item.body.encode():
                changed.append(item.line)
        _note_skipped([item.line for item in items if item.is_ticked], "ticked")
        if any(item.context or item.below for item in items):
            note("each item of the list is a task, with the headings and text around it as its context")
        if changed:
            note(f"{name_lines(changed)}: sent before with other context or layout; the new text needs another --key")
        return tasks


def _item_keys(items: list[Item], prefix: str, earlier: Mapping[str, bytes]) -> list[str]:
    """Return a key for each item. Of items with the same words, one with the same text above keeps its key."""
    keys = LineKeys(prefix)
    in_order = [keys.next(item.words.encode()) for item in items]
    texts = [without_below(item.body) for item in items]
    sent = {key: without_below(body.decode(errors="replace")) for key, body in earlier.items()}
    found = [key if sent.get(key) == text else "" for text, key in zip(texts, in_order, strict=True)]
    moved = collections.defaultdict[str, list[str]](list)
    for key in sorted(sent.keys() - found, reverse=True):
        moved[sent[key]].append(key)
    for position, text in enumerate(texts):
        if not found[position] and (same := moved[text]):
            found[position] = same.pop()
    taken = {"", *found}
    keys = LineKeys(prefix)
    for position in [position for position, key in enumerate(found) if not key]:
        while found[position] in taken:
            found[position] = keys.next(items[position].words.encode())
    return found


def _trim(line: str) -> str:
    return line.strip().strip(_INVISIBLE).strip()


def _line_task(line: str, keys: LineKeys) -> KeyedTask:
    body = _trim(line).encode()
    return KeyedTask(keys.next(body), body)


def _note_skipped(numbers: Iterable[int], why: str) -> None:
    if skipped := [*numbers]:
        note(f"skipping {name_lines(skipped)} ({why})")
