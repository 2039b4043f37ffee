"""`send --each`: send one task for each line of plain text, and wait for the answers.

Every line has a key. Without `--key`, the batch gets a random one. `saved_keys` keeps it until all
results have been printed, so the same command continues an unfinished batch, but repeats a finished one.
"""

from __future__ import annotations

import contextlib
import functools
import re
import sys
from collections.abc import Callable, Sequence
from typing import Any, BinaryIO

import click
import msgspec

from fleettrio._util.versions import predates
from fleettrio.cli.common.connect import connect
from fleettrio.cli.common.paths import reportable_directory
from fleettrio.cli.messages.batch import Input, Runner
from fleettrio.cli.messages.batch_summary import Repeat, print_bad_lines
from fleettrio.cli.messages.line_input import body_limit, decode_line, is_file, read_batches, scan
from fleettrio.cli.messages.reruns import checked_rerun
from fleettrio.cli.messages.saved_keys import forget_batch, key_for_file, new_key
from fleettrio.client.connection import Client
from fleettrio.client.earlier_send import adapt
from fleettrio.client.line_keys import MAX_PREFIX, LineKeys
from fleettrio.errors import USAGE
from fleettrio.schema import Send
from fleettrio.schema.keys import OpenKeys, OpenTask

__all__ = ("send_each",)

_INVISIBLE = "\ufeff\u200b\x1a"
"""A byte order mark where files were joined, a zero-width space, and the end of a DOS file."""
_JSON_START = re.compile(rb'\{|\[|\[\s*(?:\{|[{"].*,)')
"""The first line of an object or array that has several."""
_JSON_ARRAY = re.compile(rb'\[\s*(?:".*"|\{.*\})\s*\]')
_IS_JSON = (
    "the input of --each is a JSON document, not one task on each line; "
    "convert a list of texts with `jq -r '.[]'`, or send a list of messages with --lines"
)


def send_each(
    path: str,
    fields: dict[str, Any],
    arguments: Sequence[str],
    *,
    key: str,
    until: str,
    timeout_s: float,
    as_json: bool,
) -> int:
    """Send the lines of `path` with these fields of `Send`, print the results and return the exit code.

    `arguments` are those of the command, without `--rerun-failed`.
    """
    if fields.get("rerun_failed") and not key:
        raise click.UsageError("--rerun-failed needs the --key of the batch, which its first run has printed")
    if len(key) > MAX_PREFIX:
        raise click.UsageError(f"with --each, --key can have at most {MAX_PREFIX} characters")
    template, limit = Send(body=b"", **fields), body_limit()
    with contextlib.ExitStack() as files:
        stream = sys.stdin.buffer if path == "-" else files.enter_context(open(path, "rb"))
        if is_file(stream) and not _check_file(stream, limit):
            return USAGE
        with connect() as client:
            welcome = client.welcome
            template.directory = reportable_directory(required=False)
            adapt(template, welcome.version)
            has_file = path != "-" and is_file(stream)
            if not key:
                open_tasks = functools.partial(_open_tasks, client)
                key = key_for_file(path, welcome.gid, template.to, open_tasks) if has_file else new_key()
                arguments = [*arguments, "--key", key]
            if template.rerun_failed:
                stream = files.enter_context(checked_rerun(client, stream, read_batches, _parser(template, key, limit)))
            earlier = _open_tasks(client, key)
        repeat = Repeat(arguments, " < FILE" * (path == "-"))
        source = Input(stream, _parser(template, key, limit), until, repeat, is_text=True, earlier=earlier)
        runner = Runner(timeout_s, welcome, source, as_json=as_json or not sys.stdout.isatty())
        code = runner.run()
    if has_file and runner.is_complete:
        forget_batch(key)
    return code


def _parser(template: Send, key: str, limit: int) -> Callable[[bytes], Send | None]:
    """Return the function that makes the requests for one pass over the lines."""
    keys, is_first = LineKeys(key), True

    def parse(line: bytes) -> Send | None:
        nonlocal is_first
        body = _task_of(line, limit, is_first=is_first)
        is_first &= not body
        return msgspec.structs.replace(template, body=body, key=keys.next(body)) if body else None

    return parse


def _task_of(line: bytes, limit: int, *, is_first: bool) -> bytes:
    """Return a line without the blanks around it. Raise `ValueError` if it cannot be sent."""
    task = decode_line(line, limit).strip().strip(_INVISIBLE).strip().encode()
    if is_first and _JSON_START.fullmatch(task):
        raise click.UsageError(_IS_JSON)
    return task


def _check_file(file: BinaryIO, limit: int) -> bool:
    """Print the lines that cannot be sent, and return whether there are none."""
    problems, count, last = list[tuple[int, str]](), 0, b""
    for number, line in scan(file, read_batches):
        try:
            if task := _task_of(line, limit, is_first=not count):
                count, last = count + 1, task
        except ValueError as problem:
            problems.append((number, str(problem)))
    if problems:
        print_bad_lines(problems, "nothing was sent; correct the file, and run the command again")
    elif count == 1 and _JSON_ARRAY.fullmatch(last):
        raise click.UsageError(_IS_JSON)
    elif not count:
        raise click.UsageError("the file for --each has no tasks; write one on each line")
    return not problems


def _open_tasks(client: Client, key: str) -> list[OpenTask]:
    return [] if predates(client.welcome.version, "0.4") else client.call("open_keys", OpenKeys(key)).tasks
