"""`fleettrio metrics`: print the daemon's Prometheus metrics."""

import click

from fleettrio.cli.common.connect import connect
from fleettrio.cli.common.options import json_option
from fleettrio.cli.common.output import print_json
from fleettrio.schema import Empty, Metrics


@click.command(epilog="\b\nExamples:\n  fleettrio metrics\n  fleettrio metrics | grep ^fleettrio_inbox")
@json_option
def metrics(as_json: bool) -> None:
    """Print the daemon's metrics in the Prometheus text format.

    This needs no token, so it works from cron. To let Prometheus scrape the daemon, set `listen` in `[metrics]`.
    """
    with connect() as client:
        found: Metrics = client.call("metrics", Empty())
    if as_json:
        print_json(found)
    else:
        print(found.text, end="")
