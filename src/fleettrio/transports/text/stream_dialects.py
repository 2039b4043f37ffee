"""The line protocols of stream agents (`transports.stream`).

There are two dialects, both with one JSON object per line. `stream-json` is that of `claude -p --input-format
stream-json --output-format stream-json --verbose`. `lines` is for custom scripts:

    stdin   {"type": "message", "id": "9c41d2aa", "text": "the framed message"}
            {"type": "interrupt"}                         end the turn with an error; ignore it between turns
    stdout  {"type": "began"}                             the turn has started (optional)
            {"type": "result", "text": "final output"}    the turn has ended; `"error": true` marks a failure

`interrupt` is sent only in a turn whose `began` has `"interruptible": true`. All other output is ignored.
"""

from __future__ import annotations

import json
import secrets
from typing import Any, Protocol

import msgspec

from fleettrio.transports.base import Text, Turn

__all__ = (
    "LINES",
    "MAX_RESULT_CHARS",
    "STREAM_JSON",
    "Dialect",
    "TurnStarted",
    "dialect_of",
    "encode_line",
    "parse_object",
)

MAX_RESULT_CHARS = 48 * 1024
"""Longer final output is cut from the front, because its end usually contains the conclusion."""
_MAX_SUMMARY = 200


class TurnStarted(msgspec.Struct, frozen=True):
    """The program reported that a turn has started or is in progress."""

    is_interruptible: bool = False


class Dialect(Protocol):
    """The line protocol that a program uses on its standard input and output."""

    def encode(self, text: Text) -> bytes:
        """Encode a message as one input line."""

    def decode(self, line: bytes) -> TurnStarted | Turn | None:
        """Parse one output line, returning None if it is irrelevant. Never raises."""

    def encode_interrupt(self) -> bytes:
        """Return the input line that asks the program to end its turn."""

    def describe(self, line: bytes) -> str:
        """Return what a person would want to read of one output line, if anything. Never raises."""


class _Lines:
    def encode(self, text: Text) -> bytes:
        return encode_line({"type": "message", "id": text.short_id, "text": text.framed})

    def decode(self, line: bytes) -> TurnStarted | Turn | None:
        event = parse_object(line)
        match event.get("type"):
            case "began":
                return TurnStarted(event.get("interruptible") is True)
            case "result":
                return _turn(event.get("text"), failed=event.get("error", False))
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
        return encode_line({"type": "user", "message": {"role": "user", "content": content}})

    def decode(self, line: bytes) -> TurnStarted | Turn | None:
        event = parse_object(line)
        match event.get("type"):
            case "result":
                return _turn(event.get("result"), failed=event.get("is_error", False))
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
            return f"[{name}] {json.dumps(arguments, ensure_ascii=False)[:_MAX_SUMMARY]}"
        case {"type": "tool_result", "content": str(text)}:
            return f"  -> {text[:_MAX_SUMMARY]}"
    return ""


LINES: Dialect = _Lines()
STREAM_JSON: Dialect = _StreamJson()


def dialect_of(name: str) -> Dialect:
    """Return the dialect selected by the `stream` key of a harness file."""
    return STREAM_JSON if name == "stream-json" else LINES


def encode_line(message: object) -> bytes:
    return json.dumps(message, ensure_ascii=False).encode() + b"\n"


def parse_object(line: bytes) -> dict[str, Any]:
    """Parse a line as a JSON object, tolerating lone surrogates. Return {} for anything else."""
    try:
        event = json.loads(line)
    except (ValueError, RecursionError):
        return {}
    return event if isinstance(event, dict) else {}


def _turn(output: object, *, failed: object) -> Turn:
    text = output if isinstance(output, str) else ""
    is_malformed = output is not None and not isinstance(output, str)
    return Turn(
        text[-MAX_RESULT_CHARS:].encode("utf-8", "replace") or None, "error" if failed or is_malformed else "done"
    )
