"""`list` and `ping`: show the fleet's agents and hosts, and test connectivity."""

import click

from fleettrio.cli.agents.roster_view import show_roster
from fleettrio.cli.common.connect import connect
from fleettrio.cli.common.display import one_line
from fleettrio.cli.common.options import json_option
from fleettrio.cli.common.output import echo, print_json
from fleettrio.schema import Ping, Pong


@click.command("list", epilog="\b\nExamples:\n  fleettrio list\n  fleettrio list --json")
@json_option
def list_agents(as_json: bool) -> int:
    """List the agents and hosts in the fleet."""
    return show_roster(connect, as_json=as_json)


@click.command(epilog="\b\nExamples:\n  fleettrio ping beta\n  fleettrio ping worker@beta --json")
@click.argument("target")
@json_option
def ping(target: str, as_json: bool) -> int:
    """Test the connection to a host or agent.

    Shows the round-trip time, the remote version and clock offset, and whether the remote host trusts this one.
    """
    with connect() as client:
        pong: Pong = client.call("ping", Ping(target))
    if as_json:
        print_json(pong)
        return 0
    trust = (
        "trusts this host" if pong.trusts_us else "does not trust this host (run `fleettrio host import FILE` there)"
    )
    parts = [f"{pong.rtt_ms:.1f} ms", f"version {pong.version}", f"clock {pong.offset_ms / 1000:+z.1f} s", trust]
    echo(one_line(f"{pong.host}: {', '.join(parts)}", 200), indent="  ")
    if pong.agent:
        echo(one_line(f"{pong.agent} is {pong.agent_status}", 200), indent="  ")
    return 0
