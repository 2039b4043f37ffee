"""`fleettrio notify`: show and test the operator's notification channels."""

import click

from fleettrio.cli.common.connect import connect
from fleettrio.cli.common.options import json_option
from fleettrio.cli.common.output import echo, note, print_json
from fleettrio.errors import FAILED
from fleettrio.schema.operator import Notified, Notify
from fleettrio.transports.text.sanitise import one_line


@click.command(epilog="\b\nExamples:\n  fleettrio notify\n  fleettrio notify --test")
@click.option("--test", is_flag=True, help="Send a test notification on every channel.")
@json_option
def notify(test: bool, as_json: bool) -> int:
    """Show and test your notification channels.

    The [notify] section of fleettrio.toml selects the events (blocked, loop, failed, reply, host) and the channels: a
    command, the terminal bell or a webhook URL. You are notified at most once every 10 minutes (`interval_s`) for each
    agent, trace or host. A notification that this holds back is sent later, if it still applies. The hosts that this
    one manages are covered too.

    Exits with 3 if the last attempt on any channel failed.
    """
    with connect() as client:
        found: Notified = client.call("notify", Notify(test))
    if as_json:
        print_json(found)
    elif not found.ways:
        note("notifications are off: no channel is set under [notify] in fleettrio.toml")
    else:
        echo(f"events: {', '.join(found.on)}")
        for channel in found.ways:
            ok_text = "sent" if test else "no known problems"
            echo(
                f"  {channel.name:<7}  {one_line(channel.problem, 300) if channel.problem else ok_text}",
                indent=" " * 11,
            )
    return FAILED if any(channel.problem for channel in found.ways) else 0
