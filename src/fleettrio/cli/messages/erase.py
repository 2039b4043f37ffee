"""`fleettrio erase`: remove the text of a message from this host and from those that received it."""

import click

from fleettrio.cli.common.connect import connect
from fleettrio.cli.common.message_view import erasure_lines
from fleettrio.cli.common.options import json_option
from fleettrio.cli.common.output import echo, print_json
from fleettrio.schema.erasures import Erase, Erased

_BEYOND_REACH = (
    "clients' transcripts and terminals, saved attachments, replies that quote it, notifications, backups, "
    "the commit messages and fetched branches of runs, "
    "and copies in the broker's queues, which are encrypted"
)


@click.command(epilog="\b\nExamples:\n  fleettrio erase 9f31c2d4\n  fleettrio erase @last --json")
@click.argument("message_id", metavar="ID")
@json_option
def erase(message_id: str, as_json: bool) -> int:
    """Erase the text and attachments of a message.

    Recalls the message if it is still queued. If this host sent it, the other hosts erase it too, at the latest when
    they reconnect. The record of who sent it, and when, stays. This cannot be undone.

    An agent can erase what it sent, and the operator any message on this host. @last is the last one that you sent.
    The recorded output of the command and stream agents that had the message is cleared too. If it belongs to a
    run's task, that task loses its title, text, answer and output, and is cancelled if it is unfinished.

    Exits with 0 if every host that was asked has confirmed, 6 if one has not yet (check later with `fleettrio show
    ID`), and 3 if one has failed or cannot be asked.
    """
    with connect() as client:
        erased: Erased = client.call("erase", Erase(message_id))
    if as_json:
        print_json(erased)
        return erased.exit_code
    for line in erasure_lines(erased.hosts):
        echo(f"{erased.short}  {line}", indent=" " * 10)
    echo("Not erased:")
    kept = [f"{path} on {host.host}, which may hold the text" for host in erased.hosts for path in host.kept]
    kept += [f"message {short}, which quotes it: fleettrio erase {short}" for short in erased.copies]
    if erased.sender_host:
        kept.append(f"the sender's copy, and those of other recipients: run this command on {erased.sender_host}")
    for line in (*kept, _BEYOND_REACH):
        echo(f"  - {line}", indent="    ")
    return erased.exit_code
