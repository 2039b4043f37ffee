"""`send` and `reply`: send a message and optionally wait for its reply."""

from __future__ import annotations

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

from fleettrio._util.versions import predates
from fleettrio.cli.common.body import read_body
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
    split_recipients,
    submit,
)
from fleettrio.client.connection import CallFailed, Client
from fleettrio.errors import FAILED
from fleettrio.limits import MAX_ATTEMPTS, MAX_BUDGET
from fleettrio.schema import Coord, Retry, SendResult
from fleettrio.send_options import SEND_OPTIONS

__all__ = ("reply", "send")

_INPUT_WAIT_S = 3.0


@click.command(
    cls=SectionedCommand,
    sections={
        "Content": "--file --attach --attach-git --base --intent",
        "Replies": "--wait --timeout --no-reply --remind --budget",
        "Delivery": "--when --priority --after --expires --fresh --queue --live",
        "Choosing the recipient": "--any --attempts --same-project --claim --coord",
        "Batches": "--each --lines --rerun-failed",
        "Sending again": "--key --retry --supersedes",
        "Stale messages": "--path --on-stale --no-causal",
    },
    epilog="\b\nExamples:\n"
    "  fleettrio send worker@beta 'please review src/core' --wait\n"
    "  git diff | fleettrio send reviewer@beta -\n"
    "  fleettrio send reviewer@beta 'see the log' --attach build.log\n"
    "  fleettrio send reviewer@beta 'please finish this' --attach-git\n"
    "  fleettrio send lead worker@beta --file task.md --intent handoff\n"
    "  fleettrio send worker@beta 'rename it' --path src/a.rs --on-stale drop\n"
    "  fleettrio send --coord lead-b 'we take src/ui, you have src/core?'\n"
    "  fleettrio send role:worker --any 'please fix issue 149' --wait\n"
    "  fleettrio send worker@beta --after 14:30 --remind 30m 'run the tests'\n"
    "  fleettrio send --retry 9f31c2d4\n"
    "  fleettrio send role:worker --any --each tasks.txt --attempts 3 --key night\n"
    "  fleettrio send role:worker --any --each tasks.txt --key night --rerun-failed\n"
    "  fleettrio send --lines < messages.ndjson > sent.ndjson\n"
    "  fleettrio send --lines --wait < tasks.ndjson > replies.ndjson",
)
@click.argument("arguments", cls=BodyArgument, nargs=-1, metavar="TO... [BODY|-]")
@file_option
@attach_options
@delivery_options
@click.option("--expires", type=DURATION, help="Discard the message if not delivered in this time (30m, 2h, 1d).")
@click.option(
    "--after",
    type=DUE,
    default="0",
    metavar="WHEN",
    help="Send after a delay (10m) or at a time (14:30, 'tomorrow 9am').",
)
@click.option("--remind", type=DURATION, default="0", help="Remind you if there is no reply within this time (30m).")
@click.option("--any", is_flag=True, help="Deliver to exactly one of the recipients: the first that is free.")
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
@click.option("--fresh", is_flag=True, help="Start a new conversation, so that the model sees no earlier task.")
@click.option("--queue", is_flag=True, help="If the broker is unreachable, send after reconnecting instead of failing.")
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
@click.option("--coord", default="", metavar="COORDID", help="Send to another fleet's lead through the coordinator.")
@key_option
@click.option(
    "--retry", default="", metavar="ID", help="Resend a failed message. Needs the body only if it was not kept."
)
@click.option(
    "--each",
    type=click.Path(exists=True, dir_okay=False, allow_dash=True),
    help="Send one task for each line of text in FILE (- for standard input), and wait for the answers.",
)
@click.option("--rerun-failed", is_flag=True, help="Send again what failed or expired under the same key.")
@click.option("--lines", is_flag=True, help="Send one message for each JSON line on standard input.")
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
    lines: bool,
    as_json: bool,
    after: Reading,
    **options: Any,
) -> int:
    """Send a message to one or more agents.

    Separate recipients with spaces or commas; each gets its own message in a shared trace. The last argument is the
    body. Use `-`, or give a single argument, to read the body from standard input.

    Prints the message's short id once it has been accepted for delivery. Use --wait to wait for the reply, or read it
    later with `fleettrio inbox --take`. Ctrl-C stops waiting but does not cancel the message.

    With --attach or --attach-git, the body is optional, and idle standard input is awaited only for `-`. The files are
    copied at once, so later changes are not sent. The recipient saves them with `fleettrio files`. On a terminal, the
    command shows a long transfer while it makes progress; Ctrl-C only stops watching.

    With --any, the recipients form a pool, usually role:NAME or group:NAME. The task stays queued on this host until a
    member is free, and then goes to that member alone.

    In a git worktree, the message records the current commit and the hashes of the files it refers to (given with
    --path or named in the body). A recipient in the same repository sees what has changed since, and so do you in
    `fleettrio show ID`.

    Use --coord, as this fleet's lead, to coordinate with another lead. It cannot assign tasks.

    With --each, every non-empty line of FILE is a task with the other options, and all arguments are recipients. The
    command waits for the answers, without a time limit unless you set --timeout. A terminal gets readable results, and
    a pipe or --json those of --lines --wait, with the line's text in "task". After Ctrl-C or a closed terminal, the
    same command continues the batch. With --key, it never sends a line twice, even if you edit or reorder the file.

    With --rerun-failed and the same keys, a line is sent again if it was never delivered, or its agent failed it or is
    gone. Answered lines print their stored answers. Lines that may have run, or were cancelled or interrupted, are
    named but not sent. Nothing is sent if no line is known under its key, or a key was used for another text.

    With --lines, each input line is a message such as {"to": "worker@beta", "text": "..."}, and available lines are
    sent as a batch. Other keys are body (base64, instead of text), when, intent, priority, wants_reply, live,
    supersedes, cwd, paths, on_stale, claim, key, rerun_failed, depth, any, attempts, fresh, queue, call, budget,
    same_project, directory and, in seconds, expires_s, after_s and remind_s. The exit code is that of the worst
    outcome. One result is printed per line, in order:

    \b
      {"line": 1, "messages": [{"msg_id", "gid", "state"}]}
      {"line": 2, "error": {"reason", "message", "hint", "exit_code"}}

    With --lines --wait, each result is printed once its line has been answered or has failed, so in any order, and
    has "replies": [{"from", "text"}] too. At most 500 messages are unanswered at a time, and --timeout limits the whole
    batch. It continues after a daemon restart.

    Without --expires, a message lasts at least as long as the command waits, and a pool task in a batch for 14 days.

    A DURATION is a number of seconds (50) or has units: 30s, 30m, 2h, 1d, 1h30m, '90 minutes'.
    """
    has_files = check_attach_options(attach, attach_git, base, arguments[1:])
    if has_files and (lines or coord or retry):
        mode = "--lines" if lines else "--coord" if coord else "--retry, which resends the original files,"
        raise click.UsageError(f"{mode} cannot be combined with --attach or --attach-git")
    if each:
        return _send_each(each, arguments, wait, timeout, after, options, as_json=as_json)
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
            _check_can_wait(client, wait, after_s)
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
    {"--each", "--wait", "--timeout", "--json"} | {option.flag for option in SEND_OPTIONS.values() if option.with_each}
)


def _delay_s(after: Reading) -> float:
    return max(0.001, after.seconds - time.time()) if after.is_absolute else after.seconds


def _send_lines(wait: str | None, timeout: float, *, rerun_failed: bool) -> int:
    from fleettrio.cli.messages.batch_summary import Repeat
    from fleettrio.cli.messages.json_input import read_messages
    from fleettrio.cli.messages.send_lines import check_file, parse_line, send_lines

    if _explicit_params() - _LINES_PARAMS:
        raise click.UsageError("--lines takes only --wait, --timeout and --rerun-failed; put the rest in the input")
    name = os.path.realpath("/dev/stdin")
    repeat = Repeat(_repeated_options(), f" < {shlex.quote(name) if os.path.isfile(name) else 'FILE'}")
    with contextlib.ExitStack() as files:
        with connect() as client:  # fail before any input is read
            check_file(stream := sys.stdin.buffer)
            if rerun_failed:
                from fleettrio.cli.messages.reruns import checked_rerun

                stream = files.enter_context(
                    checked_rerun(client, stream, read_messages, lambda line: parse_line(line, rerun_failed=True))
                )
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
        path, fields, repeated, key=options["key"], until=wait or "answer", timeout_s=limit_s, as_json=as_json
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


def _check_can_wait(client: Client, wait: str | None, after_s: float) -> None:
    """Refuse to schedule a message that the daemon would then report as missing."""
    if wait and after_s and predates(client.welcome.version, "0.4"):
        text = "the running daemon is older than this command, and cannot wait for a scheduled message"
        raise CallFailed(text, hint="run `fleettrio restart`", reason="daemon-outdated", exit_code=FAILED)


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

    ID is the id shown with the message, a unique suffix of it, or @last. Attachments work as for `send`.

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
        fields = {"failed": True} if failed else {}  # the daemon of an earlier release refuses it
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
