"""`fleettrio status`: show the state of the daemon and its broker connection."""

import click
import msgspec

from fleettrio._util.phrases import counted
from fleettrio.cli.admin.status_view import show_status
from fleettrio.cli.common.connect import connect
from fleettrio.cli.common.display import one_line
from fleettrio.cli.common.options import json_option, since_ms
from fleettrio.cli.common.output import echo, print_error, print_json
from fleettrio.client.connection import Client
from fleettrio.errors import FAILED, UNKNOWN
from fleettrio.schema.attention import Dismiss, Dismissed


@click.command(
    epilog="\b\nExamples:\n"
    "  fleettrio status\n"
    "  fleettrio status --since 12h\n"
    "  fleettrio status --dismiss 9f31c2d4@box\n"
    "  fleettrio status --check || fleettrio doctor"
)
@click.option("--check", is_flag=True, help="Exit with 3 if there are problems, or 8 if the broker is unreachable.")
@click.option("--since", metavar="WHEN", callback=since_ms, help="Report every task since then (12h, 9:00, yesterday).")
@click.option("--dismiss", metavar="ID", multiple=True, help="Remove an item, a kind of item, or all. Can be repeated.")
@json_option
def status(check: bool, since: int | None, dismiss: tuple[str, ...], as_json: bool) -> int:
    """Show the daemon's status, and what needs you.

    The list covers this host and the hosts that it manages. An item stays until you resolve or dismiss it. Its kind is
    question, blocked, unavailable, held, stalled, task or message.

    With --since, prints each task of those hosts instead, with its agent, outcome, duration and the start of its
    answer. With --since or --dismiss, exits with 5 if a host did not answer.
    """
    if check + (since is not None) + bool(dismiss) > 1:
        raise click.UsageError("give only one of --check, --since and --dismiss")
    if not dismiss and since is None:
        return show_status(connect, check=check, as_json=as_json)
    with connect(warns=False) as client:
        return _dismiss(client, dismiss, as_json=as_json) if since is None else _report(client, since, as_json=as_json)


def _report(client: Client, since: int, *, as_json: bool) -> int:
    from fleettrio.cli.admin.report import fetch_report, print_report

    report = fetch_report(client, since)
    if as_json:
        print_json(msgspec.to_builtins({"tasks": report.tasks, "unreached": report.unreached}))
    else:
        print_report(report, since, client.welcome.host)
    return UNKNOWN if report.unreached else 0


def _dismiss(client: Client, ids: tuple[str, ...], *, as_json: bool) -> int:
    result: Dismissed = client.call("dismiss", Dismiss([*ids]))
    if as_json:
        print_json(result)
    else:
        echo(f"dismissed {counted(result.count, 'item')}")
    for name in result.unknown:
        print_error(f"no item has the id {one_line(name, 200)}", "`fleettrio status` lists the items, as ID@HOST")
    for item in result.unreached:
        print_error(f"the items of {item.host} may remain: {item.preview}", item.command)
    return FAILED if result.unknown else UNKNOWN if result.unreached else 0
