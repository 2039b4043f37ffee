"""Parse the lines of the daemon's log, and format them. A log is untrusted, so all output is escaped."""

import contextlib
import datetime as dt
import json
import re
from collections.abc import Iterable, Iterator
from typing import NamedTuple

import msgspec

from fleettrio._util.usertext import escaped

LEVELS = ("debug", "info", "warning", "error")
_CONSOLE_LINE = re.compile(r"\d{4}-\d\d-\d\dT\S+ \[(\w+) *\] ")
_CONSOLE_ID = re.compile(r" (trace_id|msg_id)=([0-9a-f-]+)")
_BARE_VALUE = re.compile(r'[^\s"=]+')
_DECODER = msgspec.json.Decoder(dict[str, object])


class Entry(NamedTuple):
    """One line of the log. `level` and the ids are empty if the line has none."""

    line: str
    record: dict[str, object] | None = None
    """The fields, if the line is a JSON record."""
    level: str = ""
    trace_id: str = ""
    msg_id: str = ""


def parse_lines(lines: Iterable[bytes]) -> Iterator[Entry]:
    """Parse JSON records, console-format records and other text.

    The console format puts a traceback below its record, so text that follows such a record inherits its ids.
    """
    ids: dict[str, str] = {}
    for data in lines:
        line = data.decode(errors="backslashreplace").removesuffix("\r")
        if record := _decode(line):
            ids = {}
            yield Entry(line, record, *(_string(record, key) for key in ("level", "trace_id", "msg_id")))
            continue
        if console := _CONSOLE_LINE.match(line):
            ids = dict(_CONSOLE_ID.findall(line))
        yield Entry(line, None, console[1] if console else "", **ids)


def _decode(line: str) -> dict[str, object] | None:
    try:
        record = _DECODER.decode(line)
    except msgspec.DecodeError, RecursionError:
        return None
    return record if _string(record, "event") else None


def _string(record: dict[str, object], key: str) -> str:
    return value if isinstance(value := record.get(key), str) else ""


def format_json(entry: Entry) -> str:
    """Return the record as one line of ASCII. Any other line becomes `{"text": LINE}`."""
    with contextlib.suppress(RecursionError):
        if entry.record:
            return json.dumps(entry.record)
    return json.dumps({"text": entry.line})


def format_text(entry: Entry) -> str:
    """Return a record as `TIME LEVEL PART: EVENT KEY=VALUE…` above its traceback, and any other line as it is."""
    with contextlib.suppress(RecursionError):
        if entry.record:
            return "\n".join(map(escaped, _record_lines(dict(entry.record))))
    return escaped(entry.line)


def _record_lines(fields: dict[str, object]) -> list[str]:
    at, level, part, event, traceback = (
        str(fields.pop(key, "")) for key in ("timestamp", "level", "part", "event", "exception")
    )
    with contextlib.suppress(ValueError, OverflowError):
        at = f"{dt.datetime.fromisoformat(at).astimezone():%Y-%m-%d %H:%M:%S.%f}"[:-3]
    pairs = [f"{key}={_format_value(value)}" for key, value in fields.items() if value != ""]
    heading = " ".join([at, f"{level:7}", f"{part}: {event}" if part else event, *pairs]).lstrip()
    return [heading, *(f"    {line}" for line in traceback.split("\n") if line)]


def _format_value(value: object) -> str:
    return value if isinstance(value, str) and _BARE_VALUE.fullmatch(value) else json.dumps(value, ensure_ascii=False)
