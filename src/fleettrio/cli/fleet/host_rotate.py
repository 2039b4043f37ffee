"""`fleettrio host rotate`: replace this host's signing key. The daemon does the work (`fleet.rotation`)."""

import datetime as dt
import os
import time

import click
import msgspec

from fleettrio._util.wallclock import WallClock
from fleettrio.cli.common.connect import connect
from fleettrio.cli.common.operator import require_operator
from fleettrio.cli.common.options import json_option
from fleettrio.cli.common.output import echo
from fleettrio.cli.fleet.host_updates import distribute
from fleettrio.client.connection import Client
from fleettrio.config.paths import resolve_paths
from fleettrio.config.settings import Config, load_config
from fleettrio.errors import FAILED, WAITING
from fleettrio.identity.rotation import accept_request
from fleettrio.schema.rotation import Rotate, RotationStatus
from fleettrio.wire.fingerprint import words
from fleettrio.wire.rotation import from_line, read_request

WAIT_S = 15.0
RETIRE_GRACE_S = 7.0
"""How long `--retire` waits for other hosts: a little over one heartbeat interval."""
POLL_S = 0.2
_FINISHED = ("overlap", "idle")


@click.command(
    epilog="\b\nExamples:\n  fleettrio host rotate\n  fleettrio host rotate --status\n  fleettrio host rotate --retire"
)
@click.option("--status", "status_only", is_flag=True, help="Show the progress of a rotation; start none.")
@click.option("--force", is_flag=True, help="Switch to the new key even if some hosts have not reported having it.")
@click.option(
    "--retire",
    is_flag=True,
    help="Revoke the old key at once, because it leaked. Messages in transit fail: send those from this host again, "
    "and have the senders of those to it use `send --retry`.",
)
@click.option("--accept", metavar="LINE", help="On the owner's host: grant a request that another host printed.")
@json_option
def rotate(status_only: bool, force: bool, retire: bool, accept: str | None, as_json: bool) -> int:
    """Replace this host's key, which signs and decrypts.

    The fleet's owner adds the new key, and the daemon switches to it once every host has it. The old key is revoked 14
    days later, when all its messages have expired. Exits with 6 if the rotation is still waiting; the daemon then
    continues it in the background.
    """
    if accept is not None and (status_only or force or retire or as_json):
        raise click.UsageError("--accept cannot be combined with other options")
    if status_only and (force or retire):
        raise click.UsageError("--status cannot be combined with --force or --retire")
    paths = resolve_paths(os.environ)
    require_operator(paths)
    if accept is not None:
        _accept(load_config(os.environ), accept)
        return 0
    with connect() as client:
        before: RotationStatus = client.call("rotate", Rotate())
        status = before if status_only else _run(client, force=force, retire=retire)
    if as_json:
        click.echo(msgspec.json.encode(status))
    else:
        _show(status)
        if not status_only and status.generation == before.generation and not status.next_generation:
            echo(f"note: generation {status.generation} was not replaced; if it leaked too, run this command again")
        if retire and status.state == "idle":
            echo("note: messages in transit to this host fail as `undecryptable`; their senders can use `send --retry`")
    if status_only or status.state in _FINISHED:
        return 0
    return FAILED if status.problem else WAITING


def _run(client: Client, *, force: bool, retire: bool) -> RotationStatus:
    """Start or continue a rotation, and wait a short time for it."""
    began = time.monotonic()
    status: RotationStatus = client.call("rotate", Rotate(start=True, force=force, retire=retire))
    while status.state not in _FINISHED and (waited := time.monotonic() - began) < WAIT_S:
        needs_operator = status.owner_unreachable or (status.coordinator_request and not status.request)
        if status.problem or needs_operator:
            break
        time.sleep(POLL_S)
        status = client.call("rotate", Rotate(force=retire and waited > RETIRE_GRACE_S))
    if retire and status.next_generation:
        status = client.call("rotate", Rotate(force=True))
    return status


def _accept(config: Config, line: str) -> None:
    request = read_request(from_line(line))
    fleet, is_new = accept_request(config.paths, request, WallClock().wall())
    key = request.key
    if not is_new:
        click.echo(f"fleet {fleet.fleet_id}, revision {fleet.rev}, already has this change")
        return
    change = f"revoked generations up to {request.retire}" if request.retire else f"added generation {key.gen}"
    click.echo(f"host {key.host}: {change} in fleet {fleet.fleet_id}, revision {fleet.rev}")
    click.echo(f"  {words(key.key)}")
    distribute(config, fleet)


def _show(status: RotationStatus) -> None:
    click.echo(f"signing with key generation {status.generation}")
    change = f"add generation {status.next_generation}" if status.next_generation else "sign the change"
    if status.state == "overlap":
        date = dt.datetime.fromtimestamp(status.retire_at / 1000, dt.UTC).strftime("%d %B %Y")
        click.echo(f"the old key stays valid for messages in transit, and is revoked by {date}")
    elif status.state == "idle" and status.generation > 1:
        click.echo("all older generations are revoked")
    if status.problem:
        echo(f"problem: {status.problem}")
    if status.request:
        cause = "; its daemon is offline, older, or not on this broker" if status.owner_unreachable else ""
        echo(f"waiting for the fleet's owner to {change}{cause}. To deliver the request by hand, run this there:")
        click.echo(f"  fleettrio host rotate --accept {status.request}")
    if status.coordinator_request:
        echo(f"waiting for the coordinator's owner to {change}. Run this on that owner's host:")
        click.echo(f"  fleettrio host rotate --accept {status.coordinator_request}")
        echo("then run `fleettrio host import --coordinator FILE` on the other contacts' hosts, and last on this one")
    if status.waiting_for:
        echo(f"waiting for these hosts to report generation {status.next_generation}: {' '.join(status.waiting_for)}")
        echo(
            "hint: start them, or import the fleet file there. Bridged hosts never report it: after importing, "
            "run `fleettrio host rotate --force`"
        )
    if status.state not in _FINISHED and not status.problem:
        click.echo("the daemon continues in the background; see `fleettrio host rotate --status`")
