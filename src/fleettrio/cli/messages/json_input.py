"""Split the input of `send --lines` into messages: JSON lines, indented objects, or arrays of objects.

A message has the number of the line on which it starts. The items of an array are numbered on from its first line, so
in a file with one array, the number is the item's position.
"""

import codecs
import re
from collections.abc import Iterator
from typing import BinaryIO

import msgspec

from fleettrio.cli.messages.line_input import read_batches
from fleettrio.client.batch import MAX_BYTES

_STRING = re.compile(rb'"(?:[^"\\]+|\\.)*+"?')
_OPENING = re.compile(rb"\[\s*(?:\{.*)?|\{(?:.*[,\[])?")
"""The first line of a value that may go on. Any other invalid line is reported at once, and alone."""


def read_messages(stream: BinaryIO) -> Iterator[list[tuple[int, bytes]]]:
    """Yield the numbered messages that each read completes. Anything invalid is passed on, for the parser to report."""
    last = 0
    for values in _read_values(stream):
        batch = []
        for start, value in values:
            for item in _items(value):
                last = max(start, last + 1)
                batch.append((last, item))
        yield batch


def _read_values(stream: BinaryIO) -> Iterator[list[tuple[int, bytes]]]:
    """Join the lines of each value that has several."""
    value, start, end, depth = bytearray(), 0, 0, 0
    for lines in read_batches(stream):
        values = []
        for number, raw in lines:
            line = raw.removeprefix(codecs.BOM_UTF8).strip()  # files that were joined have further marks
            if value.startswith(b"{") and raw.startswith(b"{"):  # the previous object was cut short
                values.append((start, bytes(value)))
                value.clear()
            if not value:
                start, end, depth = number, number, 0
                if (line.startswith(b"{") and line.endswith(b"}")) or not _OPENING.fullmatch(line):
                    if line:
                        values.append((number, line))
                    continue
            if len(value) <= MAX_BYTES:
                value += b"\n" * min(number - end, MAX_BYTES) + line
            bare, end = _STRING.sub(b"", line), number
            depth += bare.count(b"{") + bare.count(b"[") - bare.count(b"}") - bare.count(b"]")
            if depth <= 0 or len(line) > MAX_BYTES:
                values.append((start, bytes(value)))
                value.clear()
        yield values
    if value:
        yield [(start, bytes(value))]


def _items(value: bytes) -> list[bytes]:
    """Return the items of a valid array, or else the value itself."""
    if value.startswith(b"[") and len(value) <= MAX_BYTES:
        try:
            return [bytes(item) for item in msgspec.json.decode(value, type=list[msgspec.Raw])]
        except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
            pass
    return [value]
