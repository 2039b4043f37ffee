"""`fleettrio connect` and `disconnect`: make a machine that ssh can reach a member of the fleet."""

import contextlib
import os
import sys

import click
import msgspec

from fleettrio.cli.common.connect import connect as connect_to_daemon
from fleettrio.cli.common.names import check_name
from fleettrio.cli.common.operator import require_operator
from fleettrio.cli.common.options import json_option
from fleettrio.cli.common.output import echo, print_json, print_table
from fleettrio.cli.ssh.links import close_link
from fleettrio.config.paths import Paths, resolve_paths
from fleettrio.errors import ConfigError
from fleettrio.schema import Empty, Status
from fleettrio.schema.links import LinkView
from fleettrio.ssh.links import read_links
from fleettrio.ssh.shell import ConnectError, is_destination


class LinkList(msgspec.Struct, omit_defaults=True):
    """The output of `connect --json`. If connecting failed, `reason` and `detail` say why, and `links` is empty."""

    links: list[LinkView]
    reason: str = ""
    detail: str = ""


@click.command(
    epilog="\b\nExamples:\n  fleettrio connect box\n  fleettrio connect me@192.0.2.7 --name box --own\n"
    "  fleettrio connect --json"
)
@click.argument("destination", metavar="[DEST]", required=False)
@click.option("--name", metavar="ID", help="The id of the other host (default: DEST's first label, or its host name).")
@click.option("--host", "host_id", metavar="ID", help="The id of this host, if it is not in a fleet yet.")
@click.option(
    "--own/--one-way",
    default=None,
    help="Whether the other host may also spawn, watch, approve and stop agents here (default: as before, or one-way).",
)
@click.option(
    "--replace", is_flag=True, help="Give the id and grants of a lost or rebuilt machine to the one that joins."
)
@json_option
def connect(
    destination: str | None, name: str | None, host_id: str | None, own: bool | None, replace: bool, as_json: bool
) -> None:
    """Add a machine that you can reach with ssh.

    DEST is any ssh destination. Installs fleettrio there if it has none, founds a fleet with a private broker here if
    neither machine has one, and keeps a link open through ssh. Needs no root and no open port. Run it again to resume,
    repair, log in or upgrade.

    Without DEST, lists the links of this host.
    """
    paths = resolve_paths(os.environ)
    if destination is None:
        if name or host_id or own is not None or replace:
            raise click.UsageError("--name, --host, --own, --one-way and --replace require DEST")
        _list_links(paths, as_json=as_json)
        return
    if not is_destination(destination):
        raise click.UsageError(
            f"invalid ssh destination {destination!r}: use [USER@]HOST, and options in ~/.ssh/config"
        )
    check_name(name, "host id", "--name")
    check_name(host_id, "host id", "--host")
    require_operator(paths)
    from fleettrio.cli.ssh.steps import connect_to
    from fleettrio.ssh.plan import Request

    request = Request(destination=destination, name=name or "", host=host_id or "", own=own, replace=replace)
    try:
        with contextlib.redirect_stdout(sys.stderr if as_json else sys.stdout):
            connect_to(paths, request)
    except ConnectError as error:
        if as_json:
            print_json(LinkList([], error.reason, str(error)))
        raise
    if as_json:
        _list_links(paths, as_json=True)


def _list_links(paths: Paths, *, as_json: bool) -> None:
    links: list[LinkView] = []
    if read_links(paths):
        with connect_to_daemon() as client:
            status: Status = client.call("status", Empty())
        links = status.links
    if as_json:
        print_json(LinkList(links))
    elif links:
        print_table(("HOST", "SSH", "STATE", "DETAIL"), [(one.host, one.ssh, one.state, one.detail) for one in links])
    else:
        echo("this host opens no links; to add a machine, run `fleettrio connect DEST`")


@click.command(epilog="\b\nExample:\n  fleettrio disconnect box")
@click.argument("host")
def disconnect(host: str) -> None:
    """Close the ssh link to a host.

    The link stays closed until the next `fleettrio connect`. HOST remains a member, its agents keep running, and
    messages wait. To remove it from the fleet, use `fleettrio host remove`.
    """
    paths = resolve_paths(os.environ)
    require_operator(paths)
    links = read_links(paths)
    host = host if host in links else next((name for name, link in links.items() if link.ssh == host), host)
    if not close_link(paths, host):
        hint = f"this host has links to {', '.join(links)}" if links else "run this on the host that ran `connect`"
        raise ConfigError([f"this host has no link to {host!r}"], hint=hint)
    echo(f"disconnected from {host}; to connect again, run `fleettrio connect {links[host].ssh}`")
