"""`send --lines`: send one message per JSON input line and print one JSON result for each.

Available lines are sent as a batch, without waiting for more input. An invalid line does not affect the others.
"""

import base64
import math
import os
import re
from typing import Any, BinaryIO

import msgspec

from fleettrio.cli.common.body import warn_unless_utf8
from fleettrio.cli.common.interrupts import deferred_interrupt
from fleettrio.cli.common.output import write_json
from fleettrio.cli.common.paths import expand_home, reportable_directory
from fleettrio.cli.messages.batch_summary import Repeat, Summary, print_bad_lines
from fleettrio.cli.messages.json_input import read_messages
from fleettrio.cli.messages.line_input import body_limit, decode_line, is_file, scan
from fleettrio.client.batch import MAX_BYTES, MAX_MESSAGES, not_sent
from fleettrio.client.connection import CallFailed, Client, ConnectionLost
from fleettrio.client.lifetimes import outlast
from fleettrio.client.projects import keep_in_project
from fleettrio.config.decoding import describe_error
from fleettrio.errors import UNKNOWN, USAGE, FleetTrioError, worst_code
from fleettrio.schema import NotSent, Send, SendMany, Sent, SentMany, SentStatus

_EXAMPLE = '{"to": "worker@beta", "text": "please review"}'
_OPTIONAL = frozenset(Send.__struct_fields__) - {"to", "body"}
_HINT = f"expected a line such as {_EXAMPLE}, with any of these keys: {', '.join(sorted(_OPTIONAL - {'files'}))}"


class LineResult(msgspec.Struct, omit_defaults=True):
    """The output for one input line. Line numbers start at 1."""

    line: int
    messages: list[SentStatus] = []
    error: NotSent | None = None
    warnings: list[str] = []
    replies: list[dict[str, object]] | None = None
    """Present only if the command waits."""
    task: str = ""
    """The text of the line, for `--each`."""
    earlier_ts: int = 0
    """If an earlier run of the batch sent the line, the time at which it did."""


def _report(summary: Summary, number: int, sent: Sent) -> None:
    write_json(msgspec.json.encode(LineResult(number, sent.messages, sent.error, sent.warnings)))
    code = sent.error.exit_code if sent.error else worst_code({status.exit_code for status in sent.messages})
    summary.add(number, code, sent.messages, sent.error)


def check_file(stream: BinaryIO) -> None:
    """If the input is a file, name the lines that are too long or not text, before any is sent."""
    if not is_file(stream):
        return
    problems, limit = list[tuple[int, str]](), body_limit()
    for number, line in scan(stream, read_messages):
        try:
            _check_size(line)
            decode_line(line, MAX_BYTES)
            if len(line) > limit and len(parse_line(line).body) > limit:
                problems.append((number, f"the body exceeds this host's limit of {limit} bytes"))
        except ValueError as problem:
            problems.append((number, str(problem)))
    if problems:
        print_bad_lines(problems, "only the other lines are sent")


def send_lines(client: Client, stream: BinaryIO, repeat: Repeat, *, rerun_failed: bool) -> int:
    """Send every line of `stream` and return the exit code of the worst outcome.

    Raise `ConnectionLost` if the daemon disconnects or the user interrupts while a batch is in flight. The lines of
    that batch are reported as unknown, and later lines are not sent.
    """
    summary = Summary()
    for lines in read_messages(stream):
        batch: list[tuple[int, Send]] = []
        bytes_left = 0
        for number, line in lines:
            try:
                request = parse_line(line, rerun_failed=rerun_failed)
            except ValueError as problem:
                _send(client, batch, summary)
                batch = []
                _report(summary, number, bad_line(problem))
                continue
            keep_in_project(request)
            warn_unless_utf8(request.body, f"the body on line {number}", can_attach=True)
            outlast(request, 0.0, in_batch=True)
            if not request.key:
                summary.has_keys = False
            size = len(msgspec.json.encode(request)) + 1
            if len(batch) == MAX_MESSAGES or size > bytes_left:
                _send(client, batch, summary)
                batch, bytes_left = [], MAX_BYTES
            batch.append((number, request))
            bytes_left -= size
        _send(client, batch, summary)
    summary.print_hints(repeat)
    return summary.exit_code


def _send(client: Client, batch: list[tuple[int, Send]], summary: Summary) -> None:
    """Send a batch and report each line's result."""
    if not batch:
        return
    try:
        sent: SentMany = client.call("send_many", SendMany([request for _, request in batch]))
    except CallFailed as problem:
        refused = not_sent(problem, problem.reason)
        for number, _ in batch:
            _report(summary, number, refused)
        return
    except (ConnectionLost, KeyboardInterrupt) as problem:
        cause = str(problem) or "interrupted before the daemon responded"
        text, hint = f"the message may or may not have been sent: {cause}", "check with `fleettrio inbox --sent`"
        for number, _ in batch:
            _report(summary, number, Sent(error=NotSent("unknown", text, hint, UNKNOWN)))
        last = batch[-1][0]
        lost = ConnectionLost(
            f"nothing after line {last} was sent; the outcome of the last {len(batch)} is unknown", hint=hint
        )
        lost.exit_code = UNKNOWN
        raise lost from None
    with deferred_interrupt():
        for (number, _), result in zip(batch, sent.results, strict=True):
            _report(summary, number, result)


def bad_line(problem: ValueError, *, is_text: bool = False) -> Sent:
    """Return the result of a line that was refused here."""
    hint = "" if is_text else _HINT
    return Sent(error=NotSent("bad-line", str(problem), hint, USAGE))


def parse_line(line: bytes, *, rerun_failed: bool = False) -> Send:
    """Parse a line into a request. Raise `ValueError` if the line is invalid."""
    _check_size(line)
    try:
        fields = msgspec.json.decode(line)
    except msgspec.ValidationError:  # JSON has no bounds for numbers
        raise ValueError("a number is out of range") from None
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as problem:
        if isinstance(problem, UnicodeDecodeError) or b"\0" in line:  # NUL bytes indicate UTF-16
            raise ValueError("the line is not UTF-8; convert the input, or put exact bytes in `body`") from None
        raise ValueError(f"invalid JSON: {_syntax_error(line, str(problem))}") from None
    if not isinstance(fields, dict):
        raise ValueError("expected a JSON object")
    try:
        request = msgspec.convert(_to_params(fields), Send, strict=False)  # tables export 5 as 5.0 or "5"
    except msgspec.ValidationError as problem:
        raise ValueError(describe_error(problem)) from None
    if not math.isfinite((request.expires_s or 0) + request.after_s + request.remind_s):
        raise ValueError("a number is out of range")
    if request.cwd or request.paths or request.on_stale == "drop":
        request.cwd = _absolute(request.cwd)
    if request.directory:
        request.directory = _absolute(request.directory)
    if request.expires_s is not None and request.expires_s <= 0:
        raise ValueError("expires_s: must be greater than 0")
    if rerun_failed and request.rerun_failed is msgspec.UNSET:
        request.rerun_failed = True
    if request.rerun_failed and not request.key:
        raise ValueError("key: a rerun needs the key with which the line was first sent")
    return request


def _check_size(line: bytes) -> None:
    if len(line) <= MAX_BYTES:
        return
    if line.startswith(b"["):
        raise ValueError(f"the array exceeds {MAX_BYTES} bytes; put each item on its own line with `jq -c '.[]'`")
    raise ValueError(f"the line exceeds {MAX_BYTES} bytes; send its content with `fleettrio send --attach FILE`")


def _syntax_error(value: bytes, message: str) -> str:
    """Replace the offset in msgspec's message with the text there and, in a value of several lines, its line."""
    message = message.removeprefix("JSON is malformed: ")
    if not (found := re.fullmatch(r"(.*) \(byte (\d+)\)", message)):
        return message
    offset = int(found[2])
    line = value.count(b"\n", 0, offset) + 1
    text = value[offset : offset + 20].partition(b"\n")[0].decode(errors="ignore")
    return f"{found[1]} at {text!r}" + (f", on line {line} of this value" if b"\n" in value else "")


def _absolute(folder: str) -> str:
    """Resolve a folder against this command's directory, which the daemon does not know."""
    if os.path.isabs(folder := expand_home(folder)):
        return folder
    try:
        return os.path.realpath(os.path.join(reportable_directory(required=True), folder))
    except FleetTrioError as problem:
        raise ValueError(f"{problem}; give an absolute `cwd`") from None


def _to_params(fields: dict[str, Any]) -> dict[str, Any]:
    """Convert a line's fields to `Send` parameters. Raise `ValueError` for an invalid `to`, `text` or `body`."""
    fields = {
        key: value for key, value in fields.items() if value is not None and (value != "" or key not in _OPTIONAL)
    }
    if fields.keys() & {"attach", "attach_git", "files"}:
        raise ValueError("a line cannot have attachments; send them with `fleettrio send --attach FILE`")
    params = {key: value for key, value in fields.items() if key != "text"}
    if type(number := params.get("key")) in (int, float):  # a column of ids
        params["key"] = str(number).removesuffix(".0")
    if isinstance(params.get("paths"), str):
        params["paths"] = [params["paths"]]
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
