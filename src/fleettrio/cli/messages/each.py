"""`send --each`: send one task for each line or list item, and wait for the answers.

Every line has a key. Without `--key`, the batch gets a random one. `saved_keys` keeps it until all
results have been printed, so the same command continues an unfinished batch, but repeats a finished one.
"""

import contextlib
import functools
import sys
import time
from collections.abc import Sequence
from typing import Any

import click
import msgspec

from fleettrio.cli.common.connect import connect
from fleettrio.cli.common.paths import reportable_directory
from fleettrio.cli.messages.batch import Input, Requests, Runner
from fleettrio.cli.messages.batch_summary import Repeat, print_bad_lines
from fleettrio.cli.messages.line_input import is_file
from fleettrio.cli.messages.saved_keys import forget_batch, key_for_file, new_key
from fleettrio.cli.messages.task_input import KeyedTask, TaskInput, Tasks
from fleettrio.client.connection import CallFailed, Client
from fleettrio.client.earlier_runs import key_checks, require_known
from fleettrio.client.line_keys import MAX_PREFIX
from fleettrio.client.outdated import check_daemon
from fleettrio.errors import USAGE
from fleettrio.schema import BodyOf, Send
from fleettrio.schema.keys import OpenKeys, OpenTask


def send_each(
    path: str,
    fields: dict[str, Any],
    arguments: Sequence[str],
    *,
    key: str,
    until: str,
    timeout_s: float,
    is_literal: bool,
    as_json: bool,
) -> int:
    """Send the tasks of `path` with these fields of `Send`, print the results and return the exit code.

    `arguments` are those of the command, without `--rerun-failed`.
    """
    _check_key(key, is_rerun=bool(fields.get("rerun_failed")))
    template = Send(body=b"", **fields, directory=reportable_directory(required=False))
    with connect() as client:  # fail before any input is read
        check_daemon(client.welcome.version)
    with contextlib.ExitStack() as files:
        stream = sys.stdin.buffer if path == "-" else files.enter_context(open(path, "rb"))
        tasks = TaskInput(stream, is_literal=is_literal)
        deadline = time.monotonic() + timeout_s
        tasks.read_head(deadline, needs_all=bool(template.rerun_failed))
        if (is_file(stream) or tasks.layout.is_list) and not _check_whole(tasks):
            return USAGE
        has_file = path != "-" and is_file(stream)
        with connect(warns=False) as client:
            welcome = client.welcome
            if not key:
                open_tasks = functools.partial(_open_tasks, client)
                key = key_for_file(path, welcome.gid, template.to, open_tasks) if has_file else new_key()
                arguments = [*arguments, "--key", key]
            batches = tasks.batches(key, _earlier_bodies(client, key) if tasks.layout.is_list else {})
            head = next(batches)
            if template.rerun_failed:
                _require_earlier_run(client, head)
            earlier = _open_tasks(client, key)
        source = Input(
            stream,
            (_requests(template, batch) for batch in batches),
            until,
            Repeat(arguments, " < FILE" if path == "-" else ""),
            is_text=True,
            earlier=earlier,
            head=_requests(template, head),
            has_ended=lambda: tasks.has_ended,
        )
        left_s = timeout_s if is_file(stream) else max(0.0, deadline - time.monotonic())
        runner = Runner(left_s, welcome, source, as_json=as_json or not sys.stdout.isatty())
        code = runner.run()
    if has_file and runner.is_complete:
        forget_batch(key)
    return code


def _check_key(key: str, *, is_rerun: bool) -> None:
    if is_rerun and not key:
        raise click.UsageError("--rerun-failed needs the --key of the batch, which its first run has printed")
    if len(key) > MAX_PREFIX:
        raise click.UsageError(f"with --each, --key can have at most {MAX_PREFIX} characters")


def _require_earlier_run(client: Client, tasks: Tasks) -> None:
    checks = key_checks(task for _, task in tasks if isinstance(task, KeyedTask))
    require_known([client.call("check_keys", check) for check in checks])


def _check_whole(tasks: TaskInput) -> bool:
    """Print the lines that cannot be sent, and return whether there are none."""
    if tasks.problems:
        problems = [(number, str(problem)) for number, problem in tasks.problems.items()]
        print_bad_lines(problems, "nothing was sent; correct the file, and run the command again")
    elif all(item.is_ticked for item in tasks.layout.items):
        raise click.UsageError("the file for --each has no open tasks; write one on each line")
    return not tasks.problems


def _requests(template: Send, tasks: Tasks) -> Requests:
    for number, task in tasks:
        yield number, msgspec.structs.replace(template, **task._asdict()) if isinstance(task, KeyedTask) else task


def _earlier_bodies(client: Client, key: str) -> dict[str, bytes]:
    """Return the text of each task that was sent in this batch, by its key. It is empty if it is no longer stored."""
    bodies = {}
    for task in client.call("open_keys", OpenKeys(key, all=True)).tasks:
        bodies[task.key] = b""
        with contextlib.suppress(CallFailed):
            bodies[task.key] = client.call("body", BodyOf(task.short)).body
    return bodies


def _open_tasks(client: Client, key: str) -> list[OpenTask]:
    return list(client.call("open_keys", OpenKeys(key)).tasks)
