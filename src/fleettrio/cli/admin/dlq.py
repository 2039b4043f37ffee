"""`fleettrio dlq`: inspect, retry and delete dead letters."""

import click

from fleettrio.cli.common.body import quote_body, write_body
from fleettrio.cli.common.connect import connect
from fleettrio.cli.common.group import Group
from fleettrio.cli.common.options import json_option
from fleettrio.cli.common.output import echo, format_time, note, print_error, print_json, print_table
from fleettrio.errors import FAILED
from fleettrio.schema.dead_letters import DeadLetters, DropLetters, ListLetters, RetryLetter, ShowLetter, ShownLetter

_COORDINATOR = click.option(
    "--coordinator", is_flag=True, help="Use the coordinator's dead-letter queue instead of the fleet's."
)


@click.group(cls=Group, epilog="\b\nExamples:\n  fleettrio dlq list\n  fleettrio dlq retry 9f31c2d4")
def dlq() -> None:
    """Inspect, retry and delete dead letters.

    Dead letters are messages that the broker could not deliver. They are reported to their senders. These commands need
    a broker login that may read them; see `fleettrio broker permissions HOST --reporter`.
    """


@dlq.command("list", epilog="\b\nExamples:\n  fleettrio dlq list --limit 200\n  fleettrio dlq list --coordinator")
@click.option(
    "--limit", type=click.IntRange(1, 1000), default=50, show_default=True, help="Maximum number of messages to list."
)
@_COORDINATOR
@json_option
def list_letters(limit: int, coordinator: bool, as_json: bool) -> int:
    """List dead letters, oldest first."""
    with connect() as client:
        found: DeadLetters = client.call("dlq_list", ListLetters(limit, coordinator), limit_s=60)
    if as_json:
        print_json(found)
        return 0
    rows = [
        (letter.short, letter.kind, letter.sender, letter.reason, format_time(letter.at), f"{letter.size} B")
        for letter in found.letters
    ]
    if rows:
        print_table(("id", "kind", "from", "reason", "at", "size"), rows, keep_whole=("id", "at"))
    else:
        echo("no dead letters")
    if not found.counted:
        note("there may be more: this broker version does not let a restricted user count dead letters")
    elif found.reported > len(rows):
        note(f"{found.reported} in total; use --limit to show more")
    if found.waiting:
        note(f"{found.waiting} more not yet reported; this needs a running host with the `report` grant")
    return 0


@dlq.command(epilog="\b\nExamples:\n  fleettrio dlq show 9f31c2d4\n  fleettrio dlq show 9f31c2d4 --body > message")
@click.argument("message_id", metavar="ID")
@click.option("--body", "body_only", is_flag=True, help="Print only the body (exact bytes to a pipe or file).")
@_COORDINATOR
@json_option
def show(message_id: str, body_only: bool, coordinator: bool, as_json: bool) -> int:
    """Show a dead letter and why it was not delivered.

    An encrypted body is shown only on a recipient's host. Elsewhere, --body exits with 3.
    """
    with connect() as client:
        shown: ShownLetter = client.call("dlq_show", ShowLetter(message_id, coordinator), limit_s=60)
    if as_json:
        print_json(shown)
    elif body_only and shown.withheld:
        print_error(shown.withheld_text)
        return FAILED
    elif body_only:
        write_body(shown.body)
    else:
        letter = shown.letter
        echo(f"{letter.short} {letter.kind} from {letter.sender}: {shown.sentence}", indent="  ")
        echo(f"message {letter.msg_id}, trace {letter.trace_id}", indent="  ")
        if shown.withheld:
            echo(shown.withheld_text, indent="  ")
        else:
            print(quote_body(shown.text))
    return 0


@dlq.command(epilog="\b\nExample:\n  fleettrio dlq retry 9f31c2d4")
@click.argument("message_id", metavar="ID")
@_COORDINATOR
def retry(message_id: str, coordinator: bool) -> int:
    """Resend a dead letter to its original recipient.

    The message is sent unchanged and must not have expired.
    """
    with connect() as client:
        echo(client.call("dlq_retry", RetryLetter(message_id, coordinator), limit_s=60).detail)
    return 0


@dlq.command(epilog="\b\nExamples:\n  fleettrio dlq drop 9f31c2d4\n  fleettrio dlq drop --all --yes")
@click.argument("message_id", metavar="ID", required=False)
@click.option("--all", "drop_all", is_flag=True, help="Delete all dead letters.")
@_COORDINATOR
@click.option("--yes", is_flag=True, help="Do not prompt for confirmation.")
def drop(message_id: str | None, drop_all: bool, coordinator: bool, yes: bool) -> int:
    """Delete dead letters permanently.

    Their senders have already been notified.
    """
    if bool(message_id) == drop_all:
        raise click.UsageError("specify either an ID or --all")
    realm = "coordinator" if coordinator else "fleet"
    if drop_all and not yes and not click.confirm(f"Delete all of the {realm}'s dead letters?"):
        echo("nothing was deleted")
        return FAILED
    with connect() as client:
        echo(client.call("dlq_drop", DropLetters(message_id or "", coordinator), limit_s=120).detail)
    return 0
