"""`send` and `reply`: send a message and optionally wait for its reply."""

import contextlib
import math
import os
import select
import shlex
import sys
import time
from typing import Any

import click
from click.core import ParameterSource

from fleettrio.cli.common.body import read_body, split_recipients
from fleettrio.cli.common.connect import connect, try_connect
from fleettrio.cli.common.group import SectionedCommand
from fleettrio.cli.common.ignored import given_options
from fleettrio.cli.common.options import (
    DUE,
    DURATION,
    BodyArgument,
    delivery_options,
    file_option,
    json_option,
    key_option,
    not_blank,
)
from fleettrio.cli.common.times import Reading
from fleettrio.cli.messages.attaching import attach_options, check_attach_options, read_and_upload
from fleettrio.cli.messages.program_reply import reply_with_output
from fleettrio.cli.messages.sending import (
    conclude,
    follow_files,
    report,
    send_fields,
    send_message,
    send_reply,
    submit,
)
from fleettrio.client.connection import CallFailed, Client
from fleettrio.limits import MAX_ATTEMPTS, MAX_BUDGET
from fleettrio.schema import Coord, Retry, SendResult
from fleettrio.send_options import SEND_OPTIONS

_INPUT_WAIT_S = 3.0


@click.command(
    cls=SectionedCommand,
    sections={
        "Everyday options": "--wait --timeout --file --attach --attach-git --any --key --json",
        "Batches and pools": "--each --literal --lines --rerun-failed --attempts --fresh --same-project",
        "Delivery": "--when --priority --after --expires --queue --live",
    },
    epilog="\b\nExamples:\n"
    "  fleettrio send worker@beta 'please review src/core' --wait\n"
    "  git diff | fleettrio send reviewer@beta -\n"
    "  fleettrio send reviewer@beta 'see the log' --attach build.log\n"
    "  fleettrio send role:worker --any --each tasks.txt --key monday\n"
    "  fleettrio send --coord lead-b 'we take src/ui'",
)
@click.argument("arguments", cls=BodyArgument, nargs=-1, metavar="TO... [BODY|-]")
@file_option
@attach_options
@delivery_options
@click.option("--expires", type=DURATION, help="Discard the message if not delivered in this time.")
@click.option(
    "--after",
    type=DUE,
    default="0",
    metavar="WHEN",
    help="Send after a delay (10m) or at a time (14:30, 'tomorrow 9am').",
)
@click.option("--remind", type=DURATION, default="0", help="Remind you if there is no reply within this time.")
@click.option("--any", is_flag=True, help="Deliver only to the first recipient that is free.")
@click.option(
    "--attempts",
    type=click.IntRange(1, MAX_ATTEMPTS),
    metavar="N",
    help="With --any: the task is safe to repeat, so if a member fails, try another, up to N attempts in all.",
)
@click.option(
    "--same-project/--no-same-project",
    default=None,
    help="Limit a role or group to agents in this repository (default: for a pool with members in it).",
)
@click.option("--fresh", is_flag=True, help="Start a new conversation, without earlier tasks.")
@click.option("--queue", is_flag=True, help="If the broker is unreachable, send once it is back.")
@click.option(
    "--budget",
    type=click.IntRange(1, MAX_BUDGET),
    metavar="N",
    help="Allow the conversation N exchanges before it is held (operator only).",
)
@click.option("--no-reply", is_flag=True, help="Do not request a reply.")
@click.option("--live", is_flag=True, help="Fail immediately if the recipient's host is offline.")
@click.option("--supersedes", default="", metavar="ID", help="Replace this earlier message.")
@click.option("--path", "paths", multiple=True, metavar="FILE", help="File that the message refers to (repeatable).")
@click.option(
    "--no-causal", is_flag=True, help="Do not attach the git commit and file hashes used to detect stale messages."
)
@click.option(
    "--on-stale",
    type=click.Choice(["note", "drop"]),
    default="note",
    show_default=True,
    help="If HEAD or a referenced file changes before delivery, add a note or drop the message.",
)
@click.option(
    "--claim",
    callback=not_blank,
    metavar="KEY",
    help="Deliver only to the recipient that wins this claim (see `fleettrio claim`).",
)
@click.option("--coord", default="", metavar="COORDID", help="Send to another fleet's contact through the coordinator.")
@key_option
@click.option(
    "--retry", default="", metavar="ID", help="Resend a failed message. Needs the body only if it was not kept."
)
@click.option(
    "--each",
    type=click.Path(exists=True, dir_okay=False, allow_dash=True),
    help="Send each line or list item of FILE (- for standard input) as a task, and wait for the answers.",
)
@click.option("--literal", is_flag=True, help="With --each: send every non-empty line as it is.")
@click.option("--rerun-failed", is_flag=True, help="Send again what failed or expired under the same key.")
@click.option(
    "--lines", is_flag=True, help='Send a message for each line of standard input, such as {"to": "w1", "text": "hi"}.'
)
@json_option
def send(
    arguments: tuple[str, ...],
    file: str | None,
    attach: tuple[str, ...],
    attach_git: bool,
    base: str,
    wait: str | None,
    timeout: float,
    retry: str,
    coord: str,
    each: str | None,
    literal: bool,
    lines: bool,
    as_json: bool,
    after: Reading,
    **options: Any,
) -> int:
    """Send a message to one or more agents.

    The last argument is the body; `-`, or no body, reads it from standard input. Without --wait, read the reply later
    with `fleettrio wait ID`. Ctrl-C stops waiting, but cancels nothing. A DURATION is seconds, or 30s, 30m, 2h, 1d.

    For tasks that change code, use `fleettrio run`.
    """
    has_files = check_attach_options(attach, attach_git, base, arguments[1:])
    if has_files and (lines or coord or retry):
        mode = "--lines" if lines else "--coord" if coord else "--retry, which resends the original files,"
        raise click.UsageError(f"{mode} cannot be combined with --attach or --attach-git")
    if each:
        return _send_each(each, arguments, wait, timeout, after, options, is_literal=literal, as_json=as_json)
    if lines:
        return _send_lines(wait, timeout, rerun_failed=options["rerun_failed"])
    if after.seconds and retry:
        raise click.UsageError("--after cannot be combined with --retry")
    if options["no_causal"] and (options["paths"] or options["on_stale"] == "drop"):
        raise click.UsageError("--no-causal cannot be combined with --path or --on-stale drop")
    if coord:
        _check_coord_usage(arguments)
        arguments = (coord, *arguments)
    to, argument = _split(arguments, has_file=file is not None, is_retry=bool(retry))
    has_body = not retry or argument is not None or file is not None
    if has_files:
        body, options["files"] = read_and_upload(argument, file, attach, attach_git, base, to=to)
    else:
        body = read_body(argument, file, not (coord or retry)) if has_body else b""
    with connect() as client:
        if not has_body:
            result = _retry_with_kept_body(client, retry)
        elif retry:
            result = submit(client, "retry", Retry(retry, body))
        elif coord:
            coord_request = Coord(coord_id=coord, body=body, expires_s=options["expires"], key=options["key"])
            result = submit(client, "coord", coord_request)
        else:
            after_s = _delay_s(after)
            is_call = wait == "answer" and timeout > 0
            timeout += 0 if "timeout" in _explicit_params() else after_s
            options["wait_s"] = max(0.0, timeout - after_s) if wait else 0.0
            result = send_message(
                client, to, body, has_file=file is not None, is_call=is_call, after_s=after_s, **options
            )
        return conclude(client, result, wait=wait, timeout=timeout, as_json=as_json)


_COORD_PARAMS = frozenset({"arguments", "file", "wait", "timeout", "expires", "coord", "key", "as_json"})
_LINES_PARAMS = frozenset({"lines", "wait", "timeout", "rerun_failed", "as_json"})
_EACH_FLAGS = frozenset(
    {"--each", "--literal", "--wait", "--timeout", "--json"}
    | {option.flag for option in SEND_OPTIONS.values() if option.with_each}
)


def _delay_s(after: Reading) -> float:
    return max(0.001, after.seconds - time.time()) if after.is_absolute else after.seconds


def _send_lines(wait: str | None, timeout: float, *, rerun_failed: bool) -> int:
    from fleettrio.cli.messages.batch_summary import Repeat
    from fleettrio.cli.messages.send_lines import check_file, send_lines

    if _explicit_params() - _LINES_PARAMS:
        raise click.UsageError("--lines takes only --wait, --timeout and --rerun-failed; put the rest in the input")
    name = os.path.realpath("/dev/stdin")
    repeat = Repeat(_repeated_options(), f" < {shlex.quote(name) if os.path.isfile(name) else 'FILE'}")
    with contextlib.ExitStack() as files:
        with connect() as client:  # fail before any input is read
            check_file(stream := sys.stdin.buffer)
            if rerun_failed:
                from fleettrio.cli.messages.reruns import checked_rerun

                stream = files.enter_context(checked_rerun(client, stream))
            if not wait:
                return send_lines(client, stream, repeat, rerun_failed=rerun_failed)
        from fleettrio.cli.messages.batch import send_and_wait

        return send_and_wait(client.welcome, stream, wait, timeout, repeat, rerun_failed=rerun_failed)


def _send_each(
    path: str,
    arguments: tuple[str, ...],
    wait: str | None,
    timeout: float,
    after: Reading,
    options: dict[str, Any],
    *,
    is_literal: bool,
    as_json: bool,
) -> int:
    from fleettrio.cli.messages.each import send_each

    given = given_options(click.get_current_context())
    if others := [flag for flag in given if flag not in _EACH_FLAGS]:
        raise click.UsageError(f"--each cannot be combined with {others[0]}")
    to, _ = _split(arguments, has_file=True, is_retry=False)
    del options["no_causal"]  # the tasks of a batch have no snapshot
    fields = send_fields(to=to, after_s=_delay_s(after), **options)
    limit_s, repeated = timeout if "--timeout" in given else math.inf, [*arguments, *_repeated_options()]
    return send_each(
        path,
        fields,
        repeated,
        key=options["key"],
        until=wait or "answer",
        timeout_s=limit_s,
        is_literal=is_literal,
        as_json=as_json,
    )


def _repeated_options() -> list[str]:
    """Return the options with which to run this batch again, without its delay and without `--rerun-failed`."""
    context, words = click.get_current_context(), list[str]()
    for flag, option in given_options(context).items():
        value = context.params[option.name or ""]
        if flag == "--wait":
            words.append(flag if value == "answer" else f"{flag}={value}")
        elif option.name == "same_project":
            words.append(option.opts[0] if value else option.secondary_opts[0])
        elif flag not in ("--after", "--rerun-failed") and value != "":
            text = f"{value:.15g}" if isinstance(value, float) else str(value)
            words += [flag] if option.is_flag else [flag, text]
    return words


def _retry_with_kept_body(client: Client, message_id: str) -> SendResult:
    """Resend a message with the body that the daemon kept. Only if it has none, use what standard input supplies."""
    try:
        return submit(client, "retry", Retry(message_id))
    except CallFailed as problem:
        if problem.reason not in ("no-body", "bad-request") or sys.stdin.isatty():
            raise
        if not select.select([sys.stdin], [], [], _INPUT_WAIT_S)[0] or not (body := read_body("-", None)):
            raise
    return submit(client, "retry", Retry(message_id, body))


def _check_coord_usage(arguments: tuple[str, ...]) -> None:
    """Reject arguments and options that `--coord` does not support."""
    if len(arguments) > 1:
        raise click.UsageError("--coord already names the recipient; pass only the body")
    message = "--coord can be combined only with --file, --expires, --key, --wait=delivered, --timeout and --json"
    if _explicit_params() - _COORD_PARAMS or click.get_current_context().params["wait"] == "answer":
        raise click.UsageError(message)


def _explicit_params() -> set[str]:
    """Return the names of the parameters given on the command line."""
    context = click.get_current_context()
    return {name for name in context.params if context.get_parameter_source(name) is ParameterSource.COMMANDLINE}


def _split(arguments: tuple[str, ...], *, has_file: bool, is_retry: bool) -> tuple[list[str], str | None]:
    """Check the positional arguments, and split them into recipients and body."""
    if is_retry:
        if len(arguments) > 1:
            raise click.UsageError("--retry uses the original recipient; pass only the body")
        return [], arguments[0] if arguments else None
    if not arguments:
        raise click.UsageError("missing recipient; name at least one agent, such as worker@beta")
    return split_recipients(arguments, has_file=has_file)


@click.command(
    epilog="\b\nExamples:\n"
    "  fleettrio reply @last 'done: 3 findings, see below'\n"
    "  fleettrio reply 9f31c2d4 'fixed' --attach-git --attach test.log\n"
    "  fleettrio reply 9f31c2d4 --failed 'the build does not compile'\n"
    "  fleettrio reply 9f31c2d4 --exec './review.sh --quiet'",
)
@click.argument("message_id", metavar="ID", required=False)
@click.argument("body", cls=BodyArgument, required=False, metavar="[BODY|-]")
@file_option
@click.option("--exec", "program", metavar="COMMAND", help="Reply with COMMAND's output, or report its failure.")
@attach_options
@click.option("--failed", is_flag=True, help="Report that the task failed, with BODY as the cause.")
@key_option
@json_option
def reply(
    message_id: str | None,
    body: str | None,
    file: str | None,
    program: str | None,
    attach: tuple[str, ...],
    attach_git: bool,
    base: str,
    failed: bool,
    key: str,
    as_json: bool,
) -> int:
    """Reply to a message.

    ID is the id shown with the message, a unique suffix of it, or @last. Attachments work as for `send`. The
    operator's reply to an agent's answer is a new task in the same trace, so it gets an answer too.

    Use --exec rather than a pipe, which hides a program's exit code, so that its error message would count as the
    answer. ID then defaults to FLEETTRIO_MSG_ID.
    """
    if message_id is None and (program is None or not (message_id := os.environ.get("FLEETTRIO_MSG_ID"))):
        raise click.UsageError("missing argument 'ID'")
    if program is not None:
        if body is not None or file or failed or attach or attach_git or base:
            raise click.UsageError("--exec cannot be combined with BODY, --file, --failed or attachments")
        return reply_with_output(message_id, program, key, as_json=as_json)
    if not check_attach_options(attach, attach_git, base, [body] if body else []):
        fields = {"failed": True} if failed else {}
        return report(send_reply(connect, message_id, read_body(body, file, True), key, **fields), as_json=as_json)
    if failed:
        raise click.UsageError("--failed cannot be combined with attachments; send them in a separate message")
    text, files = read_and_upload(body, file, attach, attach_git, base, re=message_id)
    result = send_reply(connect, message_id, text, key, files=files)
    code = report(result, as_json=as_json)
    if sys.stderr.isatty() and (client := try_connect(warns=False)):
        with client:
            return follow_files(client, result) or code
    return code
