"""The line protocols of stream agents (`transports.stream`).

There are two dialects, both with one JSON object per line. `stream-json` is that of `claude -p --input-format
stream-json --output-format stream-json --verbose`. `lines` is for custom scripts:

    stdin   {"type": "message", "id": "9c41d2aa", "text": "the framed message"}
            {"type": "interrupt"}                         end the turn with an error; ignore it between turns
    stdout  {"type": "began"}                             the turn has started (optional)
            {"type": "result", "text": "final output"}    the turn has ended; `"error": true` marks a failure

`interrupt` is sent only in a turn whose `began` has `"interruptible": true`. All other output is ignored.

A failed result may give its cause as `"problem": TEXT`, and as `"outage": {"reason", "text", "until"}` if that would
fail any task (`core.model.outage`).
"""

import codecs
import json
import re
import secrets
import uuid
from collections.abc import Mapping
from typing import Any, Protocol

import msgspec

from fleettrio._util.answers import shorten
from fleettrio.core.model.outage import REASONS, Outage
from fleettrio.transports.base import Text, Turn
from fleettrio.transports.text.sanitise import error_line

SKIPPED = b"\0[skipped]\0"
"""Stands for the middle of an output line that is too long to read."""
_RESULT = re.compile(rb'"type"\s*:\s*"result"')
_TERMINAL_CODE = re.compile(rb"\x1b(?:[\]P_^X][^\x07\x1b]*(?:\x07|\x1b\\)|\[[0-?]*[ -/]*[@-~]|[ -/]*[0-~])|\x07")
"""A control string such as a window title, a control sequence, another escape sequence or a bell."""
_MAX_SUMMARY = 200
MAX_PROBLEM = 600


class TurnStarted(msgspec.Struct, frozen=True):
    """The program reported that a turn has started or is in progress."""

    is_interruptible: bool = False


class Dialect(Protocol):
    """The line protocol that a program uses on its standard input and output."""

    def encode(self, text: Text) -> bytes:
        """Encode a message as one input line."""

    def decode(self, event: Mapping[str, Any]) -> TurnStarted | Turn | None:
        """Interpret one parsed output line, returning None if it is irrelevant. Never raises."""

    def encode_interrupt(self) -> bytes:
        """Return the input line that asks the program to end its turn."""

    def describe(self, line: bytes) -> str:
        """Return what a person would want to read of one output line, if anything. Never raises."""


class _Lines:
    def encode(self, text: Text) -> bytes:
        asker = {"asker": text.asker} if text.asker else {}
        return encode_line({"type": "message", "id": text.short_id, "text": text.framed, **asker})

    def decode(self, event: Mapping[str, Any]) -> TurnStarted | Turn | None:
        match event.get("type"):
            case "began":
                return TurnStarted(event.get("interruptible") is True)
            case "result":
                problem, outage = _problem(event.get("problem")), outage_in(event)
                turn = _turn(event.get("text"), failed=event.get("error") or problem or outage)
                return msgspec.structs.replace(turn, detail=problem, outage=outage)
        return None

    def encode_interrupt(self) -> bytes:
        return encode_line({"type": "interrupt"})

    def describe(self, line: bytes) -> str:
        match parse_object(line):
            case {"type": "result", "text": str(text)}:
                return text
            case {"type": "began" | "result"}:
                return ""
        return line.decode("utf-8", "replace")


class _StreamJson:
    def encode(self, text: Text) -> bytes:
        content = [{"type": "text", "text": text.framed}]
        message = {"role": "user", "content": content}
        return encode_line({"type": "user", "message": message, "uuid": str(uuid.uuid4())})  # its result repeats that

    def decode(self, event: Mapping[str, Any]) -> TurnStarted | Turn | None:
        match event.get("type"):
            case "result" if event.get("is_error"):
                errors = found if isinstance(found := event.get("errors"), list) else ()
                return Turn(None, "error", _problem(event.get("result") or "; ".join(map(str, errors))))
            case "result":
                return _turn(event.get("result"), failed=False)
            case "system" | "assistant" | "user" | "stream_event":
                return TurnStarted()
        return None

    def encode_interrupt(self) -> bytes:
        request = {"subtype": "interrupt"}
        return encode_line({"type": "control_request", "request_id": secrets.token_hex(8), "request": request})

    def describe(self, line: bytes) -> str:
        match parse_object(line):
            case {"type": "assistant" | "user", "message": {"content": list(blocks)}}:
                return "\n".join(filter(None, map(_describe_block, blocks)))
            case {"type": _}:
                return ""
        return line.decode("utf-8", "replace")


def _describe_block(block: object) -> str:
    match block:
        case {"type": "text", "text": str(text)}:
            return text
        case {"type": "tool_use", "name": str(name), "input": arguments}:
            return f"[{name}] {shorten(json.dumps(arguments, ensure_ascii=False), _MAX_SUMMARY)}"
        case {"type": "tool_result", "content": str(text)}:
            return f"  -> {shorten(text, _MAX_SUMMARY)}"
    return ""


LINES: Dialect = _Lines()
STREAM_JSON: Dialect = _StreamJson()


def dialect_of(name: str) -> Dialect:
    """Return the dialect selected by the `stream` key of a harness file."""
    return STREAM_JSON if name == "stream-json" else LINES


def encode_line(message: object) -> bytes:
    return json.dumps(message, ensure_ascii=False).encode() + b"\n"


def parse_object(line: bytes) -> dict[str, Any]:
    """Parse a line as a JSON object, tolerating lone surrogates and terminal codes. Return {} for anything else."""
    try:
        event = json.loads(strip_terminal_codes(line))
    except ValueError, RecursionError:
        return {}
    return event if isinstance(event, dict) else {}


def strip_terminal_codes(line: bytes) -> bytes:
    """Remove what a program's plugins write for a terminal. Valid JSON contains none of it."""
    line = line.removeprefix(codecs.BOM_UTF8)
    return _TERMINAL_CODE.sub(b"", line) if b"\x1b" in line or b"\x07" in line else line


def oversized_result(line: bytes) -> Turn | None:
    """Return a failed turn if `line` is a result whose middle was skipped."""
    if SKIPPED in line and _RESULT.search(line):
        return Turn(None, "error", "its result is too long to read; ask for it as a file")
    return None


def outage_in(event: Mapping[str, Any]) -> Outage | None:
    """Return the outage that a line names, if it is valid."""
    try:
        outage = msgspec.convert(event["outage"], Outage)
    except KeyError, ValueError:
        return None
    return Outage(outage.reason, _problem(outage.text), outage.until) if outage.reason in REASONS else None


def _problem(text: object) -> str:
    return error_line(text, MAX_PROBLEM) if isinstance(text, str) else ""


def _turn(output: object, *, failed: object) -> Turn:
    text = output if isinstance(output, str) else ""
    is_malformed = output is not None and not isinstance(output, str)
    return Turn(text.encode("utf-8", "replace") or None, "error" if failed or is_malformed else "done")
