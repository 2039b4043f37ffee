"""`send` and `drain`: write and read plain AMQ messages."""

import re
import sys

import click
import msgspec

from fleettrio.bridge.amq.names import is_name
from fleettrio.bridge.amq.root import FLEET_HANDLE, Root
from fleettrio.bridge.bot import check_destination, spool_message
from fleettrio.bridge.drain import Drained, drain_inbox
from fleettrio.bridge.settings import open_bridge
from fleettrio.cli.bridge.common import destination_argument, examples, one_name, report_refusals, root_option
from fleettrio.cli.common.body import flush, quote_body, read_body
from fleettrio.cli.common.options import json_option
from fleettrio.cli.common.output import echo, note, print_json
from fleettrio.config.decoding import suggest
from fleettrio.errors import FleetTrioError
from fleettrio.transports.text.sanitise import one_line


class _Spooled(msgspec.Struct):
    id: str
    transfer_id: str
    dest_alias: str
    thread: str


def _short_text(_ctx: click.Context, _param: click.Parameter, value: str) -> str:
    if len(value) > 200 or re.search(r"[\x00-\x1f\ud800-\udfff]", value):
        raise click.BadParameter("must be one line of at most 200 characters, in UTF-8")
    return value


@click.command(epilog=examples("send mac/claude --subject 'Review' < notes.md"))
@destination_argument
@click.option("--subject", default="", callback=_short_text, help="Subject of the message.")
@click.option("--thread", default="", callback=_short_text, help="Thread id. Default: one for each pair of handles.")
@root_option
@json_option
def send(destination: str, subject: str, thread: str, root: Root, as_json: bool) -> None:
    """Spool standard input as a plain AMQ message.

    The peer's bot_may_send must list HANDLE. The next export or push carries the message. To reach a fleet agent, use
    `fleettrio send` instead.
    """
    host, _, handle = destination.partition("/")
    bridge = open_bridge(root)
    check_destination(bridge, host, handle)
    body = b"" if sys.stdin.isatty() else read_body("-", None)
    if not body.strip():
        raise click.UsageError("the message is empty; pipe it to standard input")
    envelope = spool_message(bridge, host, handle, body, subject=subject, thread=thread)
    if as_json:
        print_json(_Spooled(envelope.source_message_id, envelope.transfer_id, destination, envelope.thread_id))
    else:
        print(f"spooled {envelope.source_message_id} for {destination}")


@click.command(epilog=examples("drain bot", "drain bot --json | jq -r '.body | @base64d'"))
@click.argument("handle", callback=one_name)
@root_option
@json_option
def drain(handle: str, root: Root, as_json: bool) -> int:
    """Print the new messages of a local AMQ handle and mark them as read.

    A message is marked only after it has been written out. With --json, each is one object with a base64 body.
    """
    if handle == FLEET_HANDLE:
        raise FleetTrioError(f"the handle {handle} is reserved for the daemon", hint="use `fleettrio inbox`")
    handles = [name for name in open_bridge(root).settings.receive if name != FLEET_HANDLE]
    if handle not in handles and not root.inbox(handle).is_dir():
        raise FleetTrioError(
            f"{handle} has no mailbox{suggest(handle, handles) if handles else ''}",
            hint=f"create it with `fleettrio-bridge init --agents {handle}`",
        )
    count, refusals = drain_inbox(root, handle, print_json if as_json else _print_message)
    if not (count or refusals or as_json):
        note(f"no new messages for {handle}")
    return report_refusals(refusals)


def _print_message(message: Drained) -> None:
    sender = message.sender if is_name(message.sender) else "?"
    echo(f"from: {message.source_host}/{sender}" if message.source_host else f"from: {sender} (local)")
    for label, value in (("id", message.id), ("thread", message.thread), ("subject", message.subject)):
        if value:
            echo(f"{label}: {one_line(value, 200)}", indent="  ")
    print(quote_body(message.body.removesuffix(b"\n")), end="\n\n")
    flush()
