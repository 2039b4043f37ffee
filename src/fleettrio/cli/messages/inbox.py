"""`inbox`, `show` and `cancel`: list, read, inspect and recall messages."""

import sys
from collections.abc import Sequence

import click

from fleettrio._util.phrases import name_list
from fleettrio.cli.common.body import file_lines, flush, write_body
from fleettrio.cli.common.connect import connect
from fleettrio.cli.common.message_view import format_requests, print_details, print_messages, show_message
from fleettrio.cli.common.on_host import connect_for, connect_to
from fleettrio.cli.common.options import DURATION, json_option, not_blank
from fleettrio.cli.common.output import echo, note, print_error, print_json
from fleettrio.cli.messages.saved_keys import forget_batch
from fleettrio.cli.messages.taking import MAX_TAKE, take_messages
from fleettrio.client.cancelling import cancel_exit_code, why_too_late
from fleettrio.errors import FAILED, WAITING
from fleettrio.schema import (
    Body,
    BodyOf,
    Cancel,
    Framed,
    Inbox,
    InboxRows,
    MessageView,
    Show,
    Shown,
)
from fleettrio.schema.keys import CancelKey, KeyCancelled
from fleettrio.transports.text.sanitise import one_line

_OPEN_QUESTION = frozenset({"waiting", "offered"})


@click.command(
    epilog="\b\nExamples:\n"
    "  fleettrio inbox\n"
    "  fleettrio inbox --take --wait 50\n"
    "  fleettrio inbox --take --from worker@beta\n"
    "  fleettrio inbox --sent",
)
@click.option("--take", is_flag=True, help="Print queued messages and acknowledge them.")
@click.option("--wait", type=DURATION, default="0", help="With --take, wait this long for a message (50, 30s, 5m).")
@click.option("--from", "sender", default="", metavar="AGENT", help="With --take, read only messages from AGENT.")
@click.option(
    "--limit",
    type=click.IntRange(1, 1000),
    help=f"Maximum number of messages (default: 50). With --take: at most {MAX_TAKE} (default: 20).",
)
@click.option("--sent", is_flag=True, help="List sent messages instead of received ones.")
@click.option(
    "--all", "with_final", is_flag=True, help="Include messages that have reached a final state (implied by --sent)."
)
@click.option("--host", default="", metavar="HOST", help="Use your inbox on a host that this one manages.")
@click.option("--json", "as_json", is_flag=True, help="Output as JSON, with bodies in base64.")
def inbox(
    take: bool, wait: float, sender: str, limit: int | None, sent: bool, with_final: bool, host: str, as_json: bool
) -> int:
    """List or read your queued messages.

    Use --take to read and acknowledge them, or --sent to list sent messages. If the command is interrupted before it
    acknowledges a message, the message is delivered again, marked "possible redelivery".
    """
    if take and (sent or with_final):
        raise click.UsageError("--take cannot be combined with --sent or --all")
    if take and limit is not None and limit > MAX_TAKE:
        raise click.UsageError(f"--limit cannot exceed {MAX_TAKE} with --take")
    if not take and (sender or wait):
        raise click.UsageError("--from and --wait require --take")
    if host and wait:
        raise click.UsageError("--wait cannot be combined with --host")
    with connect_to(host) as client:
        if take:
            return take_messages(client, sender=sender, limit=limit, wait=wait, as_json=as_json)
        rows: InboxRows = client.call("inbox", Inbox(sent, with_final, limit or 50))
        unanswered = [one for one in rows.messages if one.state in _OPEN_QUESTION]
        requests = [] if as_json else format_requests(client, unanswered)
    if as_json:
        print_json(rows)
    elif rows.messages:
        _print_questions(rows.messages)
        for request in requests:
            print(request, end="\n\n")
        print_messages(rows.messages, owner=rows.owner)
        if rows.total > len(rows.messages):
            sys.stdout.flush()
            note(f"showing the newest {len(rows.messages)} of {rows.total}; use --limit to show more")
    else:
        summary = "no messages from" if sent else "no messages for"
        note(f"{summary} {rows.owner}" + ("" if with_final or sent else " (use --all to include completed ones)"))
    return 0


def _print_questions(messages: Sequence[MessageView]) -> None:
    """Print open questions, whose askers are waiting, with the command that answers each."""
    for message in messages:
        if message.direction == "in" and message.kind == "ASK" and message.state in _OPEN_QUESTION:
            echo(f"{message.sender} asks: {one_line(message.preview, 200)}")
            print(f"  fleettrio answer {message.short} 'TEXT'")


@click.command(
    epilog="\b\nExamples:\n"
    "  fleettrio show 9f31c2d4\n"
    "  fleettrio show 9f31c2d4 --framed\n"
    "  fleettrio show @last --body > answer.md"
)
@click.argument("message_id", metavar="ID")
@click.option("--framed", is_flag=True, help="Print the full message, sanitised and framed for an agent to read.")
@click.option("--body", is_flag=True, help="Print only the body: exact bytes to a pipe, sanitised text to a terminal.")
@json_option
def show(message_id: str, framed: bool, body: bool, as_json: bool) -> int:
    """Show the delivery status or content of a message.

    ID is a full message id, a unique prefix or suffix of at least 4 characters, or @last. ID@HOST names a message
    on a host that this one manages, here and for `answer`, `reply`, `cancel`, `wait` and `files`.
    """
    if framed and body:
        raise click.UsageError("--framed cannot be combined with --body")
    client, message_id = connect_for(message_id)
    if not (framed or body):
        return show_message(lambda: client, message_id, as_json=as_json)
    with client:
        if framed:
            return _print_framed(client.call("framed", BodyOf(message_id)), as_json=as_json)
        found: Body = client.call("body", BodyOf(message_id))
        if as_json:
            print_json(found)
        else:
            view: MessageView = client.call("show", Show(found.msg_id)).messages[0]
            for line in file_lines(view.files, view.short):
                note(line)
            write_body(found.body)
    return 0


def _print_framed(message: Framed, *, as_json: bool) -> int:
    if as_json:
        print_json(message)
    else:
        print(message.text)
        flush()
    return 0


@click.command(epilog="\b\nExamples:\n  fleettrio cancel 9f31c2d4\n  fleettrio cancel --key night --interrupt")
@click.argument("message_id", metavar="[ID]", required=False)
@click.option("--key", callback=not_blank, help="Cancel every unfinished task of the batch with this key instead.")
@click.option("--interrupt", is_flag=True, help="If it was delivered, interrupt the turn that received it.")
@json_option
def cancel(message_id: str | None, key: str, interrupt: bool, as_json: bool) -> int:
    """Cancel a queued message, or interrupt the work on it.

    The recipient's host decides whether the message can still be recalled. --interrupt needs no grant, and never
    affects a later turn.

    Exits with 0 if the message will not be delivered or its turn was interrupted, 3 if it is too late, and 6 if the
    recipient's host has not decided yet (check later with `fleettrio show ID`).
    """
    if (message_id is None) != bool(key):
        raise click.UsageError("give either a message's ID or a batch's --key")
    if message_id is None:
        return _cancel_batch(CancelKey(key, interrupt), as_json=as_json)
    client, message_id = connect_for(message_id)
    with client:
        shown: Shown = client.call("cancel", Cancel(message_id, interrupt))
    print_details(shown, as_json=as_json)
    sys.stdout.flush()
    if shown.interrupted and not as_json:
        note(f"interrupted {', '.join(shown.interrupted)}")
    code = cancel_exit_code(shown)
    if code == FAILED:
        short = shown.messages[0].short
        text, can_interrupt = why_too_late(shown)
        hint = (
            f"to stop the work on it: fleettrio cancel {short} --interrupt" if can_interrupt and not interrupt else ""
        )
        print_error(text, hint)
    elif code and not as_json:
        why = "its recipient has already fetched it, or that host has not responded"
        note(f"not cancelled yet: {why}; check later with `fleettrio show {shown.messages[0].short}`")
    return code


def _cancel_batch(request: CancelKey, *, as_json: bool) -> int:
    with connect() as client:
        result: KeyCancelled = client.call("cancel_key", request, 300.0)
    forget_batch(request.key)
    if as_json:
        print_json(result)
    else:
        echo(f"{len(result.cancelled)} cancelled")
    if result.pending:
        note(f"not cancelled yet: {name_list(result.pending)}; run this command again to check")
    if result.started:
        hint = one_line(result.problem, 400) if request.interrupt else "to stop the work on them, add --interrupt"
        print_error(f"too late to cancel {name_list(result.started)}: already delivered", hint)
    return FAILED if result.started else WAITING if result.pending else 0
