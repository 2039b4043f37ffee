"""`fleettrio status`: show the state of the daemon and its broker connection."""

from __future__ import annotations

import click

from fleettrio.cli.common.connect import connect
from fleettrio.cli.common.fleet_view import (
    format_broker,
    print_agent_hints,
    print_header,
    print_link_hints,
    print_problems,
)
from fleettrio.cli.common.options import json_option
from fleettrio.cli.common.outdated import fetch_status
from fleettrio.cli.common.output import echo, format_time, print_json
from fleettrio.errors import FAILED, NO_BROKER
from fleettrio.schema import Status
from fleettrio.transports.text.sanitise import one_line

__all__ = ("status",)


@click.command(epilog="\b\nExamples:\n  fleettrio status\n  fleettrio status --check || fleettrio doctor")
@click.option("--check", is_flag=True, help="Exit with 3 if there are problems, or 8 if the broker is unreachable.")
@json_option
def status(check: bool, as_json: bool) -> int:
    """Show the status of the daemon and its broker connection."""
    with connect(warns=False) as client:
        found = fetch_status(client)
    if as_json:
        print_json(found)
    else:
        _print_status(found)
    if not check:
        return 0
    if found.broker not in ("standalone", "connected"):
        return NO_BROKER
    return FAILED if found.problems else 0


def _print_status(found: Status) -> None:
    print_header(found)
    refused = ", ".join(f"{one_line(reason, 40)} {count}" for reason, count in sorted(found.refused.items()))
    path = "standard" if found.lane == "stock" else found.lane
    build = f"{found.implementation}, {path} path" if path else found.implementation
    fields = [
        ("daemon", f"version {found.version} ({build}), process {found.pid}"),
        ("started", format_time(found.started_at)),
        ("home", found.home),
        ("broker", format_broker(found)),
        *(("link", one_line(f"{link.host}: {link.state} (ssh {link.ssh})", 400)) for link in found.links),
        ("hosts", f"{len(found.fleet.hosts)}, agents {len(found.fleet.agents)}"),
        ("refused", refused or "none"),
    ]
    for name, value in fields:
        echo(f"  {name:<8} {value}", indent=" " * 11)
    print_link_hints(found.fleet.hosts, found)
    print_agent_hints(found.fleet.agents, found)
    print_problems(found)
