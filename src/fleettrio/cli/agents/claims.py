"""`claim` and `release`: exclusive leases on work keys, each granted by a single host."""

import click

from fleettrio.cli.common.connect import connect
from fleettrio.cli.common.options import json_option, not_blank
from fleettrio.cli.common.output import echo, format_time, note, print_error, print_json, print_table
from fleettrio.errors import FAILED
from fleettrio.schema.claims import Claim, Claimed, Claims, ListClaims, Release


@click.command(
    epilog="\b\nExamples:\n"
    "  fleettrio claim issue-149\n"
    "  fleettrio claim beta:issue-149\n"
    "  fleettrio claim issue-149 --lapsed\n"
    "  fleettrio claim --list"
)
@click.argument("key", required=False, callback=not_blank)
@click.option("--lapsed", is_flag=True, help="Take over the claim if its holder has not been seen for 10 minutes.")
@click.option("--list", "listed", is_flag=True, help="List the claims on this host, or on another with --list HOST.")
@json_option
def claim(key: str, lapsed: bool, listed: bool, as_json: bool) -> int:
    """Claim a work item so that others do not duplicate it.

    The first caller to claim KEY gets it. This host grants the claim, unless you name another with HOST:KEY. You keep
    the claim while you are online; others may take it over 10 minutes after you were last seen.

    Each claim has a fencing token (fence), a number that increases with every grant. Use it to tell a former holder
    from the current one.

    Exits with 3, and names the holder, if KEY is already claimed.
    """
    if listed:
        return _list(key, as_json=as_json)
    if not key:
        raise click.UsageError("missing KEY; name the work item, for example issue-149")
    with connect() as client:
        claimed: Claimed = client.call("claim", Claim(key, lapsed))
    if as_json:
        print_json(claimed)
    elif claimed.granted:
        echo(f"claimed {claimed.key} (fence {claimed.fence}, granted by {claimed.arbiter})")
    if claimed.granted:
        return 0
    since = f"since {format_time(claimed.at)}, fence {claimed.fence}"
    hint = "wait, or ask the holder to release it"
    if claimed.lapsed:
        hint = f"the holder has not been seen for 10 minutes; take over with `fleettrio claim {key} --lapsed`"
    print_error(f"{claimed.key} is held by {claimed.holder} ({since})", hint)
    return FAILED


@click.command(epilog="\b\nExamples:\n  fleettrio release issue-149\n  fleettrio release beta:issue-149 --fence 12")
@click.argument("key")
@click.option("--fence", type=click.IntRange(1), help="Release only if your claim still has this fencing token.")
def release(key: str, fence: int | None) -> int:
    """Release a claim."""
    with connect() as client:
        done = client.call("release", Release(key, fence))
    echo(done.detail)
    return 0


def _list(host: str, *, as_json: bool) -> int:
    with connect() as client:
        found: Claims = client.call("claims", ListClaims(host))
    if as_json:
        print_json(found)
        return 0
    rows = [(c.key, c.holder, format_time(c.at), str(c.fence), "lapsed" if c.lapsed else "") for c in found.claims]
    if rows:
        print_table(("key", "held by", "since", "fence", ""), rows, keep_whole=("key", "since"))
    else:
        echo(f"no claims on {found.arbiter}")
    if found.cut:
        note("the list is truncated")
    return 0
