"""`fleettrio-bridge purge`: free the space that one destination takes on the rendezvous."""

import contextlib

import click

from fleettrio.bridge.amq.root import Root
from fleettrio.bridge.courier.transfer import connect
from fleettrio.bridge.settings import open_bridge
from fleettrio.cli.admin.setup import confirm
from fleettrio.cli.bridge.common import destination_argument, examples, root_option
from fleettrio.cli.common.options import json_option
from fleettrio.cli.common.output import echo, print_json


@click.command(epilog=examples("purge far/fleettrio", "purge far/claude --yes"))
@destination_argument
@click.option("--yes", is_flag=True, help="Do not prompt for confirmation.")
@root_option
@json_option
def purge(destination: str, yes: bool, root: Root, as_json: bool) -> None:
    """Delete a destination's envelopes on the rendezvous.

    Use it for a destination that no longer polls. It deletes the envelopes of all senders, who can repeat their
    messages with `push --again` while these are still in their `sent` folders.
    """
    with contextlib.closing(connect(open_bridge(root))) as client:
        confirm(f"Delete all undelivered envelopes for {destination} on {client.address}?", yes=yes)
        purged = client.purge(destination)
    if as_json:
        print_json(purged)
    else:
        echo(f"{purged.deleted} deleted for {destination}")
