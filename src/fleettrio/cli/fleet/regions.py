"""`fleettrio regions`: show the links and routes between regions, and reload a relay."""

from collections.abc import Sequence

import click

from fleettrio.cli.common.connect import connect
from fleettrio.cli.common.group import Group
from fleettrio.cli.common.options import json_option
from fleettrio.cli.common.output import echo, print_json, print_table
from fleettrio.errors import FAILED
from fleettrio.schema.base import Empty
from fleettrio.schema.regions import RegionLink, RegionRoute, Regions, RegionsReloaded, ShowRegions, ShowRoute

_RELAY = click.option("--relay", metavar="HOST", default="", help="Ask this relay instead of the local region's.")
_EXPLANATIONS = {
    "local": "The host uses the same broker as the relay, so messages cross no link.",
    "tree": "The route follows the tree of `parent` settings. Routing by latency needs `cost_aware` on the relays.",
    "detour": "A link of the tree is down or missing, so the route uses other links.",
    "cheapest": "This route has the lowest round-trip time.",
    "within-margin": "The alternative is faster, but not by the 20% and 5 ms that a change of route requires.",
    "switching": "The alternative is faster. Traffic moves to it once that has held for three probes.",
    "unreachable": "No working links lead to that region. Messages wait until a link is back or they expire. "
    "`fleettrio regions` shows the links.",
    "unknown-host": "The relay has received no heartbeat from the host. Check that it is running, and that "
    "`fleettrio regions` lists its region.",
}


@click.group(
    cls=Group,
    invoke_without_command=True,
    subcommand_metavar="[COMMAND]",
    epilog="\b\nExamples:\n  fleettrio regions\n  fleettrio regions --relay hub --json\n  fleettrio regions route beta",
)
@_RELAY
@json_option
@click.pass_context
def regions(ctx: click.Context, relay: str, as_json: bool) -> int:
    """Show the links and routes between regions.

    Works on any host, by asking the relay of its region. QUEUED counts the messages that a region has not acknowledged
    yet, and CONTROL the receipts and other control messages. COST adds up the route's round-trip times, using the
    higher of the two measurements for each link.
    """
    if ctx.invoked_subcommand == "reload" and relay:
        raise click.UsageError("--relay does not apply to reload; run the command on that relay")
    if ctx.invoked_subcommand:
        ctx.default_map = {ctx.invoked_subcommand: {"relay": relay, "as_json": as_json}}
        return 0
    with connect() as client:
        found: Regions = client.call("regions", ShowRegions(relay))
    if as_json:
        print_json(found)
    else:
        _print_regions(found)
    return 0


@regions.command(epilog="\b\nExamples:\n  fleettrio regions route beta\n  fleettrio regions route alpha --relay hub")
@click.argument("host")
@_RELAY
@json_option
def route(host: str, relay: str, as_json: bool) -> int:
    """Show the route to a host and why it was chosen.

    HOST is a host id or an address such as worker@beta. Exits with 3 if there is no route.
    """
    with connect() as client:
        found: RegionRoute = client.call("regions_route", ShowRoute(host, relay))
    if as_json:
        print_json(found)
    else:
        _print_route(found)
    return FAILED if found.reason in ("unreachable", "unknown-host") else 0


@regions.command(epilog="\b\nExample:\n  fleettrio config check && fleettrio regions reload")
@json_option
def reload(as_json: bool) -> int:
    """Apply changes to [regions] without a restart.

    Run it on the relay, or send its daemon SIGHUP. An invalid file changes nothing. A new region name needs a restart.
    """
    with connect() as client:
        reloaded: RegionsReloaded = client.call("regions_reload", Empty())
    if as_json:
        print_json(reloaded)
    else:
        echo(f"reloaded region {reloaded.region}; links: {', '.join(reloaded.links) or 'none'}")
    return 0


def _print_regions(found: Regions) -> None:
    echo(f"region {found.region}, relay {found.relay}, {'cost-aware' if found.cost_aware else 'tree'} routing")
    print()
    if found.links:
        print_table(("LINK", "RELAY", "STATE", "RTT", "CONNECTIONS"), map(_link_row, found.links))
    else:
        echo("no links; add a [[regions.link]] to the relay's configuration")
    print()
    backlogs = {backlog.region: (str(backlog.messages), str(backlog.control)) for backlog in found.backlogs}
    rows = [
        (
            view.region,
            view.relay or "-",
            str(view.hosts),
            *backlogs.get(view.region, ("-", "-")),
            f"{view.cost_ms} ms" if view.cost_ms else "-",
            "local" if view.region == found.region else " > ".join(view.path) or "unreachable",
        )
        for view in found.regions
    ]
    print_table(("REGION", "RELAY", "HOSTS", "QUEUED", "CONTROL", "COST", "ROUTE"), rows)
    problems = [f"the link to {link.region} is down: {link.detail}" for link in found.links if link.state == "down"]
    problems += [f"{problem.text}: {problem.hint}" for problem in found.problems]
    if problems:
        print()
    for text in problems:
        echo(f"problem: {text}", indent=" " * 9)


def _link_row(link: RegionLink) -> tuple[str, ...]:
    rtt = f"{link.rtt_ms} ms" if link.state == "up" else "-"
    return link.region, link.relay, link.state, rtt, f"{link.connections} {'outbound' if link.dials else 'inbound'}"


def _print_route(found: RegionRoute) -> None:
    echo(f"{found.host} is in region {found.region}" if found.region else f"the region of {found.host} is unknown")
    for name, value in (
        ("route", _format_path(found.path, found.costs_ms)),
        ("alternative", _format_path(found.alternative, found.alternative_costs_ms)),
        ("reason", _EXPLANATIONS[found.reason]),
    ):
        if value:
            echo(f"  {name:<12} {value}", indent=" " * 15)


def _format_path(path: Sequence[str], costs_ms: Sequence[int]) -> str:
    terms = f"{' + '.join(map(str, costs_ms))} = " if len(costs_ms) > 1 else ""
    return " > ".join(path) + (f" ({terms}{sum(costs_ms)} ms)" if costs_ms else "")
