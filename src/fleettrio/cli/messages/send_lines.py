"""`send --lines`: send one message per JSON input line and print one JSON result for each.

Available lines are sent as a batch, without waiting for more input. An invalid line does not affect the others.
"""

from __future__ import annotations

import base64
import codecs
from collections.abc import Iterator
from typing import Any, BinaryIO

import msgspec

from fleettrio.cli.common.body import warn_unless_utf8
from fleettrio.cli.common.interrupts import deferred_interrupt
from fleettrio.cli.common.output import note, write_json
from fleettrio.client.batch import MAX_BYTES, MAX_MESSAGES, not_sent
from fleettrio.client.connection import REQUEST_LIMIT, CallFailed, Client, ConnectionLost
from fleettrio.config.decoding import describe_error
from fleettrio.errors import UNKNOWN, USAGE, worst_code
from fleettrio.schema import NotSent, Send, SendMany, Sent, SentMany, SentStatus

__all__ = ("FAILURE_HINT", "LineResult", "bad_line", "parse_line", "read_batches", "send_lines")

FAILURE_HINT = "run `fleettrio show ID` to see why a message failed and how to retry it"
_CHUNK = 256 * 1024
_EXAMPLE = '{"to": "worker@beta", "text": "please review"}'


class LineResult(msgspec.Struct, omit_defaults=True):
    """The output for one input line. Line numbers start at 1."""

    line: int
    messages: list[SentStatus] = []
    error: NotSent | None = None
    warnings: list[str] = []
    replies: list[dict[str, object]] | None = None
    """Present only if the command waits."""


class _Outcomes:
    """Prints each line's result and collects the exit codes."""

    def __init__(self) -> None:
        self.codes: set[int] = set()
        self.has_failed = False
        """Whether any message was created but then failed."""

    def report(self, number: int, sent: Sent) -> None:
        write_json(msgspec.json.encode(LineResult(number, sent.messages, sent.error, sent.warnings)))
        if sent.error:
            self.codes.add(sent.error.exit_code)
        codes = {message.exit_code for message in sent.messages}
        self.codes |= codes
        self.has_failed = self.has_failed or any(codes)


def send_lines(client: Client, stream: BinaryIO) -> int:
    """Send every line of `stream` and return the exit code of the worst outcome.

    Raise `ConnectionLost` if the daemon disconnects or the user interrupts while a batch is in flight. The lines of
    that batch are reported as unknown, and later lines are not sent.
    """
    outcomes = _Outcomes()
    for lines in read_batches(stream):
        batch: list[tuple[int, Send]] = []
        bytes_left = 0
        for number, line in lines:
            try:
                request, size = parse_line(line)
            except ValueError as problem:
                _send(client, batch, outcomes)
                batch = []
                outcomes.report(number, bad_line(str(problem)))
                continue
            warn_unless_utf8(request.body, f"the body on line {number}", can_attach=True)
            if len(batch) == MAX_MESSAGES or size > bytes_left:
                _send(client, batch, outcomes)
                batch, bytes_left = [], MAX_BYTES
            batch.append((number, request))
            bytes_left -= size
        _send(client, batch, outcomes)
    if outcomes.has_failed:
        note(FAILURE_HINT)
    return worst_code(outcomes.codes)


def _send(client: Client, batch: list[tuple[int, Send]], outcomes: _Outcomes) -> None:
    """Send a batch and report each line's result."""
    if not batch:
        return
    try:
        sent: SentMany = client.call("send_many", SendMany([request for _, request in batch]))
    except CallFailed as problem:
        refused = not_sent(problem, problem.reason)
        for number, _ in batch:
            outcomes.report(number, refused)
        return
    except (ConnectionLost, KeyboardInterrupt) as problem:
        cause = str(problem) or "interrupted before the daemon responded"
        text, hint = f"the message may or may not have been sent: {cause}", "check with `fleettrio inbox --sent`"
        for number, _ in batch:
            outcomes.report(number, Sent(error=NotSent("unknown", text, hint, UNKNOWN)))
        last = batch[-1][0]
        lost = ConnectionLost(
            f"nothing after line {last} was sent; the outcome of the last {len(batch)} is unknown", hint=hint
        )
        lost.exit_code = UNKNOWN
        raise lost from None
    with deferred_interrupt():
        for (number, _), result in zip(batch, sent.results, strict=True):
            outcomes.report(number, result)


def bad_line(message: str) -> Sent:
    hint = f"expected a line such as {_EXAMPLE}; see `fleettrio send --help` for other keys"
    return Sent(error=NotSent("bad-line", message, hint, USAGE))


def parse_line(line: bytes) -> tuple[Send, int]:
    """Parse a line into a request and its encoded size. Raise `ValueError` if the line is invalid."""
    if len(line) > MAX_BYTES:
        raise ValueError(f"the line exceeds {MAX_BYTES} bytes; send its content with `fleettrio send --attach FILE`")
    try:
        fields = msgspec.json.decode(line)
    except msgspec.ValidationError:  # JSON has no bounds for numbers
        raise ValueError("a number is out of range") from None
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as problem:
        if isinstance(problem, UnicodeDecodeError) or b"\0" in line:  # NUL bytes indicate UTF-16
            raise ValueError("the line is not UTF-8; convert the input, or put exact bytes in `body`") from None
        raise ValueError(f"invalid JSON: {str(problem).removeprefix('JSON is malformed: ')}") from None
    if not isinstance(fields, dict):
        raise ValueError("expected a JSON object")
    try:
        request = msgspec.convert(_to_params(fields), Send)
    except msgspec.ValidationError as problem:
        raise ValueError(describe_error(problem)) from None
    if request.expires_s is not None and request.expires_s <= 0:
        raise ValueError("expires_s: must be greater than 0")
    return request, len(msgspec.json.encode(request)) + 1


def _to_params(fields: dict[str, Any]) -> dict[str, Any]:
    """Convert a line's fields to `Send` parameters. Raise `ValueError` for an invalid `to`, `text` or `body`."""
    if fields.keys() & {"attach", "attach_git", "files"}:
        raise ValueError("a line cannot have attachments; send them with `fleettrio send --attach FILE`")
    params = {key: value for key, value in fields.items() if key != "text"}
    to = params.get("to", [])
    if not isinstance(to, str | list):
        raise ValueError("to: must be a name or a list of names")
    if isinstance(to, str):
        params["to"] = to = [name for part in to.split(",") if (name := part.strip())]
    if not to:
        raise ValueError("to: at least one recipient is required")
    if ("text" in fields) is ("body" in fields):
        raise ValueError(f"exactly one of `text` and `body` is required, but the keys are: {', '.join(fields)[:200]}")
    name = "text" if "text" in fields else "body"
    if not isinstance(content := fields[name], str):
        raise ValueError(f"{name}: must be a string")
    if not content:
        raise ValueError(f"{name}: must not be empty")
    if name == "text":
        params["body"] = base64.b64encode(content.encode("utf-8", "surrogatepass")).decode()
    return params


def read_batches(stream: BinaryIO) -> Iterator[list[tuple[int, bytes]]]:
    """Yield batches of numbered lines as input becomes available, skipping blank lines."""
    number, rest, is_open = 0, bytearray(), True
    while is_open:
        data = stream.read1(_CHUNK)  # type: ignore[attr-defined]  # all buffered streams have read1
        is_open = bool(data)
        *lines, start = (data or b"\n").split(b"\n")
        if lines:
            lines[0] = bytes(rest) + lines[0]
            rest.clear()
        if lines and not number:
            lines[0] = lines[0].removeprefix(codecs.BOM_UTF8)
        rest += start[: REQUEST_LIMIT - len(rest)]  # bound memory use; a line this long is rejected anyway
        yield [(number + offset, line) for offset, line in enumerate(lines, 1) if line.strip()]
        number += len(lines)
