"""`fleettrio trace`: show a conversation's messages and journal entries from all hosts, in causal order."""

import sys
import time
from collections.abc import Sequence

import click
import msgspec

from fleettrio.cli.common.connect import connect
from fleettrio.cli.common.message_view import print_journal, print_messages
from fleettrio.cli.common.output import echo, note, print_json
from fleettrio.client.connection import Client
from fleettrio.schema import JournalLine, MessageView, Trace, Traced
from fleettrio.transports.text.sanitise import one_line

_POLL_S = 2.0


@click.command(
    epilog="\b\nExamples:\n"
    "  fleettrio trace 9f31c2d4\n"
    "  fleettrio trace @last --follow\n"
    "  fleettrio trace 9f31c2d4 --local --json"
)
@click.argument("trace_id", metavar="ID")
@click.option("--local", is_flag=True, help="Do not query other hosts.")
@click.option("--follow", is_flag=True, help="Keep printing new events until interrupted.")
@click.option("--json", "as_json", is_flag=True, help="Output as JSON; with --follow, one line per update.")
def trace(trace_id: str, local: bool, follow: bool, as_json: bool) -> int:
    """Show the timeline of a conversation across hosts.

    Lists a message, its replies and their delivery events in causal order, with times adjusted to this host's clock.
    Waits up to 2 seconds for other hosts (5 for bridged ones) and names any that do not respond.

    ID is a trace id, a message id, a prefix or suffix of either (at least 4 characters), or @last.
    """
    with connect() as client:
        traced: Traced = client.call("trace", Trace(trace_id, local))
        _print(traced, as_json=as_json)
        if follow:
            _follow(client, traced, local=local, as_json=as_json)
    return 0


def _print(traced: Traced, *, as_json: bool) -> None:
    if as_json:
        print_json(traced)
        return
    echo(f"trace {traced.trace_id}")
    print_messages(_without_members(traced.messages))
    if traced.journal:
        print()
        print_journal(traced.journal)
    if traced.others:
        echo(f"  {traced.others} more between other agents (hidden)")
    _warn_if_incomplete(traced)


def _warn_if_incomplete(traced: Traced) -> None:
    sys.stdout.flush()
    for host in traced.cut:
        note(f"results from {one_line(host, 40)} are truncated; run `fleettrio trace {traced.trace_id} --local` there")
    if traced.silent:
        note(f"no response from {', '.join(one_line(host, 40) for host in traced.silent)}")
    for host in traced.bridged:
        note(f"{one_line(host, 40)} is bridged, so it responds only while `fleettrio-bridge run` runs on both hosts")


def _follow(client: Client, traced: Traced, *, local: bool, as_json: bool) -> None:
    """Poll the trace and print new entries until interrupted."""
    seen, silent = {_entry_key(line) for line in traced.journal}, traced.silent
    try:
        while True:
            time.sleep(_POLL_S)
            latest: Traced = client.call("trace", Trace(traced.trace_id, local))
            new = [line for line in latest.journal if _entry_key(line) not in seen]
            seen.update(map(_entry_key, new))
            if new and as_json:
                print_json(msgspec.structs.replace(latest, journal=new))
            elif new:
                print_journal(new, has_heading=False)
            if latest.silent != silent and not as_json:
                _warn_if_incomplete(latest)
            silent = latest.silent
            sys.stdout.flush()
    except KeyboardInterrupt:
        return


def _entry_key(line: JournalLine) -> tuple[str, ...]:
    """Identify an entry across polls. Its timestamp is excluded because it varies with the estimated clock offset."""
    return line.host, line.what, line.msg_id, line.gid, line.reason, line.detail, str(line.ms)


def _without_members(messages: Sequence[MessageView]) -> list[MessageView]:
    """Represent each broadcast by its parent record; the journal shows each recipient's outcome."""
    broadcasts = {message.msg_id for message in messages if message.is_head}
    return [message for message in messages if message.is_head or message.msg_id not in broadcasts]
