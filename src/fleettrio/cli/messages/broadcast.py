"""`fleettrio broadcast`: send one message to a group or the whole fleet."""

import click

from fleettrio.cli.common.body import read_body
from fleettrio.cli.common.connect import connect
from fleettrio.cli.common.options import DURATION, BodyArgument, delivery_options, file_option, json_option, key_option
from fleettrio.cli.common.output import note
from fleettrio.cli.common.wait import describe, wait_for
from fleettrio.cli.messages.sending import report, submit
from fleettrio.schema import Broadcast


@click.command(
    epilog="\b\nExamples:\n"
    "  fleettrio broadcast 'main is frozen until 15:00' --intent warning\n"
    "  fleettrio broadcast --group ui 'who has src/core?' --wait --timeout 5m\n"
    "  fleettrio broadcast --group ui --file task.md --wait=delivered",
)
@click.argument("body", cls=BodyArgument, required=False, metavar="[BODY|-]")
@click.option("--group", default="all", show_default=True, help="Group to send to; `all` is the whole fleet.")
@file_option
@delivery_options
@click.option(
    "--expires", type=DURATION, help="Discard the message if not delivered in this time (default 1h, maximum 1d)."
)
@click.option("--reply", is_flag=True, help="Request replies (implied by --wait).")
@key_option
@json_option
def broadcast(
    body: str | None,
    group: str,
    file: str | None,
    wait: str | None,
    timeout: float,
    when: str,
    expires: float | None,
    intent: str,
    priority: int | None,
    reply: bool,
    key: str,
    as_json: bool,
) -> int:
    """Send a message to a group or the whole fleet.

    Push agents receive fleet-wide broadcasts automatically; pull agents receive only broadcasts to their groups (see
    `fleettrio attach --group`). You do not get a copy. An empty group is not an error. Workers cannot broadcast.

    Outcomes are shown as counts, such as "7 of 8 delivered, 1 expired". Use `fleettrio show ID` to see each recipient.
    A full inbox does not affect the other recipients; `fleettrio send --retry ID` resends the message to those that
    missed it.
    """
    request = Broadcast(
        group=group,
        body=read_body(body, file),
        when=when,
        intent=intent,
        priority=priority,
        expires_s=expires,
        wants_reply=reply or wait == "answer",
        key=key,
    )
    with connect() as client:
        result = submit(client, "broadcast", request)
        if wait is None:
            return report(result, as_json=as_json)
        for message in result.messages:
            if message.is_head:
                note(f"{message.short}  {describe(message)}")
        return wait_for(client, result.messages, wait, timeout, as_json=as_json)
